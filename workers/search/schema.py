"""The declaration of an index, as FT.CREATE takes it, and as all workers of the cluster share it. Pure.

Invariant: a schema never changes; an altered index is another one, with a number of its own.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Self

from msgspec import Struct, structs

from nodedb_node._native import lib
from nodedb_node.native.index import FIELDS_MAX, TEXTS_MAX, FieldSpec
from workers.search.lexicon import Lexicon

HASH, JSON = 3, 9  # row types: csrc/store/store.h
KINDS = {"TEXT": 1, "TAG": 2, "NUMERIC": 3, "GEO": 4, "VECTOR": 5, "GEOSHAPE": 6}
METRICS = {"L2": 0, "IP": 1, "COSINE": 2}
WIDTHS = {"FLOAT32": 4, "FLOAT64": 8, "FLOAT16": 2}
DIMENSIONS_MAX = 32_768
LINKS, TRIES, REACH = 16, 200, 200  # M, EF_CONSTRUCTION and EF_RUNTIME of those who name none
LINKS_MAX, TRIES_MAX = 128, 1000  # more is not worth its time, and counts as this
REACH_MAX = 1_000_000
INDEXES_MAX = 50
FENCES_MAX = 1000
NAME_BYTES_MAX = 65_535
WORDS_MAX = 100_000  # of all synonyms and dictionaries together
CHINESE = "chinese"  # whose words no space parts
LANGUAGES = (  # whose stems are known
    *("arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "estonian", "finnish", "french"),
    *("german", "greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian"),
    CHINESE,
    *("portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish"),
)
STOPWORDS = (
    "a an and are as at be but by for if in into is it no not of on or such that the their then there these they this "
    "to was will with"
)


class SchemaError(ValueError):
    """The reply to a declaration that cannot be."""


class Field(Struct, frozen=True, omit_defaults=True):
    """One field of an index."""

    path: str  # a hash's field, or a JSONPath
    name: str  # by which queries know it
    kind: str
    sortable: bool = False
    exact: bool = False  # CASESENSITIVE
    silent: bool = False  # NOINDEX
    nostem: bool = False
    weight: float = 1.0
    separator: str = ","
    algorithm: str = "FLAT"
    data_type: str = "FLOAT32"
    dimension: int = 0
    metric: str = "L2"
    links: int = LINKS  # of vectors by HNSW: M
    tries: int = TRIES  # EF_CONSTRUCTION
    reach: int = REACH  # EF_RUNTIME
    flat: bool = False  # of shapes: they lie in a plane

    @property
    def earth(self) -> bool:
        """Its places are longitudes and latitudes."""
        return not self.flat

    @property
    def graphed(self) -> bool:
        """Its vectors get a graph once there are many."""
        return self.kind == "VECTOR" and self.algorithm == "HNSW"

    def spec(self, schema: Schema) -> FieldSpec:
        """For C."""
        json = schema.json
        flags = self.silent * lib.ND_INDEX_SILENT | (self.exact and self.kind == "TAG") * lib.ND_INDEX_EXACT
        if self.kind == "TAG" or (self.kind == "TEXT" and self.sortable):
            flags |= lib.ND_INDEX_KEPT
        flags |= (schema.language == CHINESE) * lib.ND_INDEX_SIGNS
        separator = 0 if json and self.separator == "," else ord(self.separator)
        return FieldSpec(
            KINDS[self.kind],
            flags,
            separator,
            WIDTHS[self.data_type],
            self.dimension,
            METRICS[self.metric],
            self.weight,
            min(self.links, LINKS_MAX) if self.graphed else 0,
            min(self.tries, TRIES_MAX),
        )


class Schema(Struct, frozen=True, omit_defaults=True):
    """One index."""

    name: str
    number: int
    kind: str  # HASH, JSON
    prefixes: list[str]
    fields: list[Field]
    stopwords: list[str]
    language: str = "english"

    @property
    def json(self) -> bool:
        return self.kind == "JSON"

    def number_of(self, name: str) -> int:
        """The number of the field; KeyError when there is none of this name."""
        for number, field in enumerate(self.fields):
            if field.name == name:
                return number
        raise KeyError(name)

    def texts(self) -> dict[str, int]:
        """The text fields' numbers among themselves, which words remember as bits."""
        return {name: bit for bit, name in enumerate(field.name for field in self.fields if field.kind == "TEXT")}

    def feed(self) -> bytes:
        """The rows and fields that the worker follows: nd_engine_feed_open (csrc/groups/feed.h)."""
        texts = [field.path for field in self.fields] + self.prefixes
        parts = [len(name).to_bytes(2, "little") + name for name in map(raw, texts)]
        return struct.pack("<BBH", JSON if self.json else HASH, len(self.fields), len(self.prefixes)) + b"".join(parts)


class Fence(Struct, frozen=True):
    """A fence around places: subscribers hear which documents cross it."""

    name: str
    index: str
    field: str
    shape: str  # WKT


class IndexCatalog(Struct, frozen=True, omit_defaults=True):
    """The search engine's part of the catalog (workers/engines.py): indexes, aliases, fences, synonyms, dictionaries
    and settings. Declarations of all engines take their number from next_number."""

    indexes: list[Schema] = []
    next_number: int = 1
    aliases: dict[str, str] = {}
    fences: list[Fence] = []
    lexicon: Lexicon = Lexicon()
    settings: dict[str, str] = {}  # of FT.CONFIG, by their names

    def find(self, name: str) -> Schema | None:
        name = self.aliases.get(name, name)
        return next((index for index in self.indexes if index.name == name), None)

    def added(self, schema: Schema) -> Self:
        if self.find(schema.name):
            raise SchemaError("Index already exists")
        if len(self.indexes) >= INDEXES_MAX:
            raise SchemaError(f"ERR there are {INDEXES_MAX} indexes, and there may be no more: drop one")
        numbered = structs.replace(schema, number=self.next_number)
        return structs.replace(self, indexes=[*self.indexes, numbered], next_number=self.next_number + 1)

    def altered(self, schema: Schema, fields: list[Field]) -> Self:
        """The index with more fields is another one, which is filled anew."""
        check([*schema.fields, *fields])
        more = structs.replace(schema, fields=[*schema.fields, *fields], number=self.next_number)
        indexes = [more if index.name == schema.name else index for index in self.indexes]
        return structs.replace(self, indexes=indexes, next_number=self.next_number + 1)

    def named(self, alias: str, name: str | None) -> Self:
        """The index has another name too; None: the alias stands for nothing any more."""
        left = {other: of for other, of in self.aliases.items() if other != alias}
        return structs.replace(self, aliases=left if name is None else left | {alias: name})

    def fenced(self, fence: Fence) -> Self:
        """The schemas with this fence, instead of another one of its name."""
        left = self.unfenced(fence.name)
        if len(left.fences) >= FENCES_MAX:
            raise SchemaError(f"ERR there are {FENCES_MAX} fences, and there may be no more: delete one")
        return structs.replace(left, fences=[*left.fences, fence])

    def unfenced(self, name: str) -> Self:
        return structs.replace(self, fences=[fence for fence in self.fences if fence.name != name])

    def without(self, schema: Schema) -> Self:
        left = {alias: name for alias, name in self.aliases.items() if name != schema.name}
        indexes = [index for index in self.indexes if index.name != schema.name]
        fences = [fence for fence in self.fences if fence.index != schema.name]
        lexicon = self.lexicon.without(schema.name)
        return structs.replace(self, indexes=indexes, aliases=left, fences=fences, lexicon=lexicon)

    def knowing(self, lexicon: Lexicon) -> Self:
        """The schemas with these synonyms and dictionaries."""
        if lexicon.size > max(WORDS_MAX, self.lexicon.size):
            raise SchemaError(f"ERR synonyms and dictionaries have at most {WORDS_MAX} words together")
        return structs.replace(self, lexicon=lexicon)


def raw(text: str) -> bytes:
    """The bytes that a text of a command came as."""
    return text.encode("utf-8", "surrogateescape")


def packed(parts: Iterable[bytes]) -> bytes:
    """One behind the other, as C has them."""
    return b"".join([len(part).to_bytes(4, "little") + part for part in parts])


def text(argument: bytes) -> str:
    """An argument that may be no UTF-8."""
    return argument.decode("utf-8", "surrogateescape")


class Words:
    """Arguments of a command, taken one after the other."""

    def __init__(self, words: Iterable[str]) -> None:
        self._left = [*words][::-1]

    def __bool__(self) -> bool:
        return bool(self._left)

    def peek(self) -> str:
        """The next one in capitals; nothing at the end."""
        return self._left[-1].upper() if self._left else ""

    def take(self, what: str) -> str:
        if not self._left:
            raise SchemaError(f"ERR {what} is missing")
        return self._left.pop()

    def rest(self) -> list[str]:
        """All that are left."""
        left, self._left = self._left[::-1], []
        return left

    def word(self, *words: str) -> str:
        """The next one, if it is one of these words; else nothing is taken."""
        return self._left.pop().upper() if self.peek() in words else ""

    def integer(self, what: str, least: int, most: int) -> int:
        text = self.take(what)
        if not text.isdecimal() or len(text) > 19 or not least <= int(text) <= most:
            raise SchemaError(f"ERR {what} must be a number from {least} to {most}, not {text[:64]}")
        return int(text)

    def number(self, what: str) -> float:
        text = self.take(what)
        try:
            return float(text)
        except ValueError:
            raise SchemaError(f"ERR {what} must be a number, not {text[:64]}") from None

    def several(self, what: str, most: int = 1000) -> list[str]:
        """A count, and as many."""
        return [self.take(what) for _ in range(self.integer(f"the number of {what}", 0, most))]


def parse_create(argv: list[bytes]) -> Schema:
    """FT.CREATE; raises SchemaError."""
    words = Words(map(text, argv[1:]))
    name, kind, prefixes, stopwords, language = (
        words.take("the index's name"),
        "HASH",
        [""],
        STOPWORDS.split(),
        "english",
    )
    while (option := words.take("SCHEMA").upper()) != "SCHEMA":
        match option:
            case "ON":
                kind = words.word("HASH", "JSON")
                if not kind:
                    raise SchemaError("ERR an index is ON HASH or ON JSON")
            case "PREFIX":
                prefixes = words.several("prefixes")
            case "STOPWORDS":
                stopwords = words.several("stopwords", 10_000)
            case "LANGUAGE":
                language = known_language(words)
            case "SCORE":
                if words.number("SCORE") != 1:
                    raise SchemaError("ERR SCORE other than 1 is not known yet")
            case "SKIPINITIALSCAN":
                pass  # an index is always whole
            case "MAXTEXTFIELDS" | "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS":
                pass  # they save what the index does not spend
            case "INDEXALL":
                words.take("ENABLE or DISABLE")
            case _:
                raise SchemaError(f"ERR FT.CREATE does not know {option[:64]} yet")
    fields = []
    while words:
        fields.append(parse_field(words, kind == "JSON"))
    check(fields, [name, *prefixes, *stopwords])
    return Schema(name, 0, kind, prefixes or [""], fields, stopwords, language)


def known_language(words: Words) -> str:
    """Behind LANGUAGE."""
    language = words.take("the language").lower()
    if language not in LANGUAGES:
        raise SchemaError(f"ERR LANGUAGE {language[:64]} is not known: there are {', '.join(LANGUAGES)}")
    return language


def is_name(text: str) -> bool:
    """Whether the document that nodes share, and the worker's feed, can have it."""
    try:
        return len(text.encode()) <= NAME_BYTES_MAX
    except UnicodeEncodeError:
        return False


def check(fields: list[Field], others: Sequence[str] = ()) -> None:
    """Raises SchemaError for what no index can have; others: texts beside the fields' names."""
    if len(fields) > FIELDS_MAX or sum(field.kind == "TEXT" for field in fields) > TEXTS_MAX:
        raise SchemaError(f"ERR an index has at most {FIELDS_MAX} fields, {TEXTS_MAX} of them TEXT")
    names = [field.name for field in fields]
    if not all(map(is_name, [*others, *names, *(field.path for field in fields)])):
        raise SchemaError(f"ERR names and prefixes of an index are UTF-8 of at most {NAME_BYTES_MAX} bytes")
    twice = next((name for name in names if names.count(name) > 1), None)
    if twice is not None:
        raise SchemaError(f"Duplicate field in schema - {twice}")
    if not fields:
        raise SchemaError("Fields arguments are missing")


def parse_alter(argv: list[bytes], schema: Schema) -> list[Field]:
    """The new fields in the words behind FT.ALTER's index name."""
    words, fields = Words(map(text, argv)), list[Field]()
    words.word("SKIPINITIALSCAN")  # an index is always whole
    if words.take("SCHEMA").upper() != "SCHEMA" or words.take("ADD").upper() != "ADD":
        raise SchemaError("ERR FT.ALTER wants SCHEMA ADD, and fields")
    while words:
        fields.append(parse_field(words, schema.json))
    return fields


def parse_field(words: Words, json: bool) -> Field:
    path = words.take("a field's name")
    name = words.take("the name behind AS") if words.word("AS") else path
    kind = words.take(f"the type of the field {name}").upper()
    if kind not in KINDS:
        raise SchemaError(f"Invalid field type for field `{name}`")
    found = Field(path, name, kind)
    if kind == "VECTOR":
        return parse_vector(words, found)
    if kind == "GEOSHAPE":
        found = structs.replace(found, flat=words.word("FLAT", "SPHERICAL") == "FLAT")
    return parse_options(words, found, json)


def parse_vector(words: Words, found: Field) -> Field:
    algorithm = words.take("the algorithm").upper()
    if algorithm not in ("FLAT", "HNSW"):
        raise SchemaError(f"ERR a vector field is FLAT or HNSW, not {algorithm[:64]}")
    pairs = words.several("attributes of a vector field")
    given = {name.upper(): value for name, value in zip(pairs[::2], pairs[1::2], strict=False)}
    data_type, metric = given.get("TYPE", "").upper(), given.get("DISTANCE_METRIC", "").upper()
    dimension = given.get("DIM", "")
    if data_type not in WIDTHS or metric not in METRICS or not dimension.isdecimal():
        raise SchemaError(
            f"ERR the vector field {found.name} needs TYPE ({', '.join(WIDTHS)}), DIM and DISTANCE_METRIC "
            f"({', '.join(METRICS)})"
        )
    if len(dimension) > 9 or not 0 < int(dimension) <= DIMENSIONS_MAX:
        raise SchemaError(f"ERR vectors have 1 to {DIMENSIONS_MAX} dimensions")
    found = structs.replace(found, algorithm=algorithm, data_type=data_type, metric=metric, dimension=int(dimension))
    if not found.graphed:
        return found
    sizes = {"M": (LINKS, 2), "EF_CONSTRUCTION": (TRIES, 1), "EF_RUNTIME": (REACH, 1)}
    links, tries, reach = (
        Words([given.get(name, str(usual))]).integer(name, least, REACH_MAX) for name, (usual, least) in sizes.items()
    )
    return structs.replace(found, links=links, tries=tries, reach=reach)


def parse_options(words: Words, found: Field, json: bool) -> Field:
    changed = dict[str, object]()
    while option := words.word(
        "SORTABLE", "UNF", "NOINDEX", "NOSTEM", "WEIGHT", "SEPARATOR", "CASESENSITIVE", "WITHSUFFIXTRIE", "PHONETIC",
        "INDEXEMPTY", "INDEXMISSING",
    ):  # fmt: skip
        match option:
            case "SORTABLE":
                changed["sortable"] = True
            case "CASESENSITIVE":
                changed["exact"] = True
            case "NOINDEX":
                changed["silent"] = True
            case "NOSTEM":
                changed["nostem"] = True
            case "WEIGHT":
                changed["weight"] = words.number("WEIGHT")
            case "SEPARATOR":
                changed["separator"] = separator = words.take("the separator")
                if len(separator) != 1 or not separator.isascii():
                    raise SchemaError("ERR a tag separator is one character of ASCII")
            case "PHONETIC":
                raise SchemaError("ERR PHONETIC is not known yet")
            case _:  # values are sorted by as UNF has it, and empty and missing ones found, without a word, too
                pass  # WITHSUFFIXTRIE saves time that is not spent
    return structs.replace(found, **changed)
