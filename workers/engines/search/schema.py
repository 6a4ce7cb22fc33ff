"""The declaration of an index, as FT.CREATE takes it, and as all workers of the cluster share it. Pure.

Invariant: a schema never changes; an altered index is another one, with a number of its own.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Collection, Container, Iterable, Sequence
from typing import Self

from msgspec import Struct, structs

from nodedb_node._native import lib
from nodedb_node.native.index import FIELDS_MAX, TEXTS_MAX, FieldSpec, normalize_term
from workers.engines.search.lexicon import Lexicon
from workers.resp import ReplyError

HASH, JSON = 3, 9  # row types: csrc/store/store.h
KINDS = {"TEXT": 1, "TAG": 2, "NUMERIC": 3, "GEO": 4, "VECTOR": 5, "GEOSHAPE": 6}
METRICS = {"L2": 0, "IP": 1, "COSINE": 2}
VECTOR_TYPES: dict[str, int] = {
    name: getattr(lib, f"ND_VECTOR_{name}") for name in ("FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8")
}
DIMENSIONS_MAX = 32_768
LINKS, TRIES, REACH = 16, 200, 200  # the defaults of M, EF_CONSTRUCTION and EF_RUNTIME
LINKS_MAX, TRIES_MAX = 128, 1000  # larger values are capped, since they are not worth their time
REACH_MAX = 1_000_000
FENCES_MAX = 1000
NAME_BYTES_MAX = 65_535
WORDS_MAX = 100_000  # the limit on words in all synonym groups and dictionaries
CHINESE = "chinese"  # has no spaces between words
LANGUAGES = (  # the languages that support stemming
    *("arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "estonian", "finnish", "french"),
    *("german", "greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian"),
    CHINESE,
    *("portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish"),
)
STOPWORDS = (
    "a an and are as at be but by for if in into is it no not of on or such that the their then there these they this "
    "to was will with"
)
HINTS = ("MAXTEXTFIELDS", "NOOFFSETS", "NOHL", "NOFIELDS", "NOFREQS")  # they save memory in Redis
SKIP_EXISTING = "SKIPINITIALSCAN"
FIELD_OPTIONS = {  # each option, with the field types that accept it
    "WEIGHT": ("TEXT",),
    "NOSTEM": ("TEXT",),
    "PHONETIC": ("TEXT",),
    "SEPARATOR": ("TAG",),
    "CASESENSITIVE": ("TAG",),
    "PARTITIONKEY": ("TAG",),
    **dict.fromkeys(("WITHSUFFIXTRIE", "INDEXEMPTY"), ("TEXT", "TAG")),
    **dict.fromkeys(("SORTABLE", "UNF", "NOINDEX", "INDEXMISSING"), tuple(KINDS)),
}
VECTOR_TUNING = {  # attributes besides TYPE, DIM and DISTANCE_METRIC
    "FLAT": ("INITIAL_CAP", "BLOCK_SIZE"),
    "HNSW": ("INITIAL_CAP", "BLOCK_SIZE", "M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON"),
}


class SchemaError(ReplyError):
    """An invalid declaration or option. Its text is the reply."""


class Field(Struct, frozen=True, omit_defaults=True):
    """One field of an index."""

    path: str  # a hash's field, or a JSONPath
    name: str  # the field's name in queries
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
    links: int = LINKS  # the HNSW parameter M
    tries: int = TRIES  # EF_CONSTRUCTION
    reach: int = REACH  # EF_RUNTIME
    flat: bool = False  # GEOSHAPE coordinates are planar, not spherical
    caseless: bool = False  # SORTABLE without UNF: it sorts without regard to case
    splits: bool = False  # SEPARATOR was named, so it also splits the strings of JSON documents
    hints: tuple[str, ...] = ()  # accepted options that have no effect here; FT.INFO reports them
    tuning: dict[str, str] = {}  # the optional vector attributes that were given, for FT.INFO
    partitions: bool = False  # PARTITIONKEY: the value is the hash tag of the document's key

    @property
    def is_spherical(self) -> bool:
        """Whether the field's coordinates are longitudes and latitudes."""
        return not self.flat

    @property
    def uses_hnsw(self) -> bool:
        """Whether this is an HNSW field, whose vectors get a graph once there are many."""
        return self.kind == "VECTOR" and self.algorithm == "HNSW"

    def native_spec(self, schema: Schema) -> FieldSpec:
        """Returns the field's definition for the C index."""
        json = schema.is_json
        flags = schema.tokenizer_flags | self.silent * lib.ND_INDEX_SILENT | self.caseless * lib.ND_INDEX_CASELESS
        flags |= (self.exact and self.kind == "TAG") * lib.ND_TEXT_EXACT | self.partitions * lib.ND_INDEX_PARTITIONS
        if self.kind == "TAG" or (self.kind == "TEXT" and self.sortable):
            flags |= lib.ND_INDEX_KEPT
        if json and self.kind in ("VECTOR", "NUMERIC", "GEO"):
            flags |= lib.ND_INDEX_MULTI
        is_one_tag = self.partitions or (json and self.separator == "," and not self.splits)
        separator = 0 if is_one_tag else ord(self.separator)
        return FieldSpec(
            KINDS[self.kind],
            flags,
            separator,
            VECTOR_TYPES[self.data_type],
            self.dimension,
            METRICS[self.metric],
            self.weight,
            min(self.links, LINKS_MAX) if self.uses_hnsw else 0,
            min(self.tries, TRIES_MAX),
        )


class Schema(Struct, frozen=True, omit_defaults=True):
    """The definition of one search index."""

    name: str
    number: int
    kind: str  # HASH, JSON
    prefixes: list[str]
    fields: list[Field]
    stopwords: list[str]
    language: str = "english"
    hints: tuple[str, ...] = ()  # options of HINTS, which FT.INFO reports; 0.10.0 also stored SKIP_EXISTING

    @property
    def is_json(self) -> bool:
        return self.kind == "JSON"

    @property
    def tokenizer_flags(self) -> int:
        """The tokenizer's ND_TEXT_* flags for this index (csrc/search/text.h)."""
        return int((self.language == CHINESE) * lib.ND_TEXT_IDEOGRAPHS)

    @property
    def has_locations(self) -> bool:
        return any(field.kind in ("GEO", "GEOSHAPE") for field in self.fields)

    def extends(self, old: Schema) -> bool:
        """Whether this is `old` with added fields."""
        shortened = structs.replace(self, number=old.number, fields=self.fields[: len(old.fields)])
        return len(self.fields) > len(old.fields) and shortened == old

    def fold_word(self, word: str) -> bytes:
        """The word as the index stores it."""
        return normalize_term(word, self.tokenizer_flags)

    def field_number(self, name: str) -> int:
        """The number of the field; KeyError when there is none of this name."""
        for number, field in enumerate(self.fields):
            if field.name == name:
                return number
        raise KeyError(name)

    def text_field_bits(self) -> dict[str, int]:
        """Returns each TEXT field's bit position in a word's field mask."""
        return {name: bit for bit, name in enumerate(field.name for field in self.fields if field.kind == "TEXT")}

    def feed(self) -> bytes:
        """Encodes the row type, fields and key prefixes for nd_engine_feed_open (csrc/groups/engines/feed.h)."""
        texts = [field.path for field in self.fields] + self.prefixes
        parts = [len(name).to_bytes(2, "little") + name for name in map(to_bytes, texts)]
        kind = (JSON if self.is_json else HASH) | lib.ND_FEED_EMPTY
        return struct.pack("<BBH", kind, len(self.fields), len(self.prefixes)) + b"".join(parts)


class Fence(Struct, frozen=True):
    """A geofence: subscribers are notified when a document enters or leaves its shape."""

    name: str
    index: str
    field: str
    shape: str  # WKT


class IndexCatalog(Struct, frozen=True, omit_defaults=True):
    """The search engine's part of the catalog (workers/engines/registry.py): indexes, aliases, fences, synonyms,
    dictionaries and settings. Declarations of all engines take their number from next_number."""

    indexes: list[Schema] = []
    next_number: int = 1
    aliases: dict[str, str] = {}
    fences: list[Fence] = []
    lexicon: Lexicon = Lexicon()
    settings: dict[str, str] = {}  # the values set by FT.CONFIG SET

    def find(self, name: str) -> Schema | None:
        name = self.aliases.get(name, name)
        return next((index for index in self.indexes if index.name == name), None)

    def with_index(self, schema: Schema, most: int) -> Self:
        if self.find(schema.name):
            raise SchemaError("Index already exists")
        if len(self.indexes) >= most:
            raise SchemaError(f"ERR the limit of {most} indexes is reached: drop one")
        numbered = structs.replace(schema, number=self.next_number)
        return structs.replace(self, indexes=[*self.indexes, numbered], next_number=self.next_number + 1)

    def with_added_fields(self, schema: Schema, fields: list[Field]) -> Self:
        """Returns a copy in which the index has more fields and a new number, so that it is rebuilt."""
        check_fields([*schema.fields, *fields])
        more = structs.replace(schema, fields=[*schema.fields, *fields], number=self.next_number)
        indexes = [more if index.name == schema.name else index for index in self.indexes]
        return structs.replace(self, indexes=indexes, next_number=self.next_number + 1)

    def with_alias(self, alias: str, name: str | None) -> Self:
        """Returns a copy in which the alias refers to index `name`, or is removed if that is None."""
        left = {other: of for other, of in self.aliases.items() if other != alias}
        return structs.replace(self, aliases=left if name is None else left | {alias: name})

    def with_fence(self, fence: Fence) -> Self:
        """Returns a copy with this geofence, which replaces any of the same name."""
        left = self.without_fence(fence.name)
        if len(left.fences) >= FENCES_MAX:
            raise SchemaError(f"ERR the limit of {FENCES_MAX} fences is reached: delete one")
        return structs.replace(left, fences=[*left.fences, fence])

    def without_fence(self, name: str) -> Self:
        return structs.replace(self, fences=[fence for fence in self.fences if fence.name != name])

    def without_index(self, schema: Schema) -> Self:
        left = {alias: name for alias, name in self.aliases.items() if name != schema.name}
        indexes = [index for index in self.indexes if index.name != schema.name]
        fences = [fence for fence in self.fences if fence.index != schema.name]
        lexicon = self.lexicon.without_index(schema.name)
        return structs.replace(self, indexes=indexes, aliases=left, fences=fences, lexicon=lexicon)

    def with_lexicon(self, lexicon: Lexicon) -> Self:
        """Returns a copy with these synonyms and dictionaries."""
        if lexicon.size > max(WORDS_MAX, self.lexicon.size):
            raise SchemaError(f"ERR synonyms and dictionaries may have at most {WORDS_MAX} words in total")
        return structs.replace(self, lexicon=lexicon)


def to_bytes(text: str) -> bytes:
    """Returns the original bytes of an argument that `text` has decoded."""
    return text.encode("utf-8", "surrogateescape")


def length_prefixed(parts: Iterable[bytes]) -> bytes:
    """Concatenates byte strings for C, each prefixed with its u32 length."""
    return b"".join([len(part).to_bytes(4, "little") + part for part in parts])


def to_str(argument: bytes) -> str:
    """Decodes an argument, preserving bytes that are not UTF-8."""
    return argument.decode("utf-8", "surrogateescape")


class ArgumentReader:
    """Arguments of a command, taken one after the other."""

    def __init__(self, words: Iterable[str]) -> None:
        self._left = [*words][::-1]

    def __bool__(self) -> bool:
        return bool(self._left)

    def peek(self) -> str:
        """Returns the next argument in upper case without consuming it, or "" at the end."""
        return self._left[-1].upper() if self._left else ""

    def take(self, what: str) -> str:
        if not self._left:
            raise SchemaError(f"ERR {what} is missing")
        return self._left.pop()

    def take_rest(self) -> list[str]:
        """Consumes and returns all remaining arguments."""
        left, self._left = self._left[::-1], []
        return left

    def accept_keyword(self, *words: str) -> str:
        """Consumes and returns the next argument if it is one of these keywords. Otherwise returns ""."""
        return self._left.pop().upper() if self.peek() in words else ""

    def take_integer(self, what: str, least: int, most: int) -> int:
        text = self.take(what)
        if not text.isdecimal() or len(text) > 19 or not least <= int(text) <= most:
            raise SchemaError(f"ERR {what} must be a number from {least} to {most}, not {text[:64]}")
        return int(text)

    def take_number(self, what: str, least: float = -math.inf, most: float = math.inf) -> float:
        """Consumes a finite number within the bounds."""
        text = self.take(what)
        try:
            number = float(text)
        except ValueError:
            number = math.nan
        if not (math.isfinite(number) and least <= number <= most):
            bounds = f" from {least:g} to {most:g}" if most < math.inf else f" of at least {least:g}"
            raise SchemaError(f"ERR {what} must be a number{bounds * (least > -math.inf)}, not {text[:64]}")
        return number

    def take_pairs(self, what: str, known: Container[str]) -> dict[str, str]:
        """Consumes a count and that many arguments, as name-value pairs. Names are upper-cased and must be in
        `known`."""
        given = self.take_counted_list(f"arguments of {what}")
        if len(given) % 2:
            raise SchemaError(f"ERR the arguments of {what} must be pairs of a name and a value")
        for name in given[::2]:
            if name.upper() not in known:
                raise SchemaError(f"ERR {what} does not support {name[:64]}")
        return {name.upper(): value for name, value in zip(given[::2], given[1::2], strict=True)}

    def take_counted_list(self, what: str, most: int = 1000) -> list[str]:
        """Consumes a count and that many arguments, and returns the arguments."""
        return [self.take(what) for _ in range(self.take_integer(f"the number of {what}", 0, most))]


def parse_create(argv: list[bytes]) -> Schema:
    """Parses the arguments of FT.CREATE. Raises SchemaError."""
    words = ArgumentReader(map(to_str, argv[1:]))
    name, kind, prefixes, stopwords, language = (
        words.take("the index's name"),
        "HASH",
        [""],
        STOPWORDS.split(),
        "english",
    )
    hints = dict[str, None]()
    while (option := words.take("SCHEMA").upper()) != "SCHEMA":
        match option:
            case "ON":
                kind = words.accept_keyword("HASH", "JSON")
                if not kind:
                    raise SchemaError("ERR ON must be followed by HASH or JSON")
            case "PREFIX":
                prefixes = words.take_counted_list("prefixes")
            case "STOPWORDS":
                stopwords = words.take_counted_list("stopwords", 10_000)
            case "LANGUAGE":
                language = parse_language(words)
            case "SCORE":
                if words.take_number("SCORE") != 1:
                    raise SchemaError("ERR a SCORE other than 1 is not supported")
            case _ if option in (*HINTS, SKIP_EXISTING):
                hints[option] = None
            case "INDEXALL":  # every index lists all of its documents
                if not words.accept_keyword("ENABLE", "DISABLE"):
                    raise SchemaError("ERR INDEXALL must be followed by ENABLE or DISABLE")
            case _:
                raise SchemaError(f"ERR FT.CREATE does not support {option[:64]}")
    fields = parse_fields(words.take_rest())
    check_fields(fields, [name, *prefixes, *stopwords])
    return Schema(name, 0, kind, prefixes or [""], fields, stopwords, language, tuple(hints))


def parse_language(words: ArgumentReader) -> str:
    """Parses the argument of LANGUAGE."""
    language = words.take("the language").lower()
    if language not in LANGUAGES:
        raise SchemaError(f"ERR LANGUAGE {language[:64]} is not supported: use one of {', '.join(LANGUAGES)}")
    return language


def is_valid_name(text: str) -> bool:
    """Whether the text is valid UTF-8 and short enough for the catalog and the worker's feed."""
    try:
        return len(text.encode()) <= NAME_BYTES_MAX
    except UnicodeEncodeError:
        return False


def check_fields(fields: list[Field], others: Sequence[str] = ()) -> None:
    """Raises SchemaError if the fields are invalid for an index. others: further names to validate."""
    if len(fields) > FIELDS_MAX or sum(field.kind == "TEXT" for field in fields) > TEXTS_MAX:
        raise SchemaError(f"ERR an index may have at most {FIELDS_MAX} fields, {TEXTS_MAX} of them TEXT")
    names = [field.name for field in fields]
    if not all(map(is_valid_name, [*others, *names, *(field.path for field in fields)])):
        raise SchemaError(f"ERR names and prefixes of an index must be valid UTF-8 of at most {NAME_BYTES_MAX} bytes")
    twice = next((name for name in names if names.count(name) > 1), None)
    if twice is not None:
        raise SchemaError(f"Duplicate field in schema - {twice}")
    if not fields:
        raise SchemaError("Fields arguments are missing")


def parse_alter(argv: list[bytes]) -> tuple[list[Field], bool]:
    """Parses the arguments after FT.ALTER's index name: the new fields, and whether SKIP_EXISTING is given."""
    words = ArgumentReader(map(to_str, argv))
    skips_existing = bool(words.accept_keyword(SKIP_EXISTING))
    if words.take("SCHEMA").upper() != "SCHEMA" or words.take("ADD").upper() != "ADD":
        raise SchemaError("ERR FT.ALTER expects SCHEMA ADD, followed by fields")
    return parse_fields(words.take_rest()), skips_existing


def parse_fields(arguments: list[str]) -> list[Field]:
    """Redis does not reserve the word PARTITIONKEY, so it is a field's name if the arguments can be read that way."""

    def parse(options: Collection[str]) -> list[Field]:
        words, fields = ArgumentReader(arguments), list[Field]()
        while words:
            fields.append(parse_field(words, options))
        return fields

    try:
        return parse(FIELD_OPTIONS.keys() - {"PARTITIONKEY"})
    except SchemaError:
        return parse(FIELD_OPTIONS)


def parse_field(words: ArgumentReader, options: Collection[str]) -> Field:
    path = words.take("a field's name")
    name = words.take("the name after AS") if words.accept_keyword("AS") else path
    kind = words.take(f"the type of the field {name}").upper()
    if kind not in KINDS:
        raise SchemaError(f"Invalid field type for field `{name}`")
    found = Field(path, name, kind)
    if kind == "VECTOR":
        found = parse_vector(words, found)
    if kind == "GEOSHAPE":
        found = structs.replace(found, flat=words.accept_keyword("FLAT", "SPHERICAL") == "FLAT")
    return parse_options(words, found, options)


def parse_vector(words: ArgumentReader, found: Field) -> Field:
    algorithm = words.take("the algorithm").upper()
    if algorithm not in ("FLAT", "HNSW"):
        raise SchemaError(f"ERR a vector field must be FLAT or HNSW, not {algorithm[:64]}")
    given = words.take_pairs(f"VECTOR {algorithm}", ("TYPE", "DIM", "DISTANCE_METRIC", *VECTOR_TUNING[algorithm]))
    tuning = {name: value for name, value in given.items() if name in VECTOR_TUNING[algorithm]}
    for name, value in tuning.items():
        ArgumentReader([value]).take_number(name, 0)
    found = structs.replace(found, tuning=tuning)
    data_type, metric = given.get("TYPE", "").upper(), given.get("DISTANCE_METRIC", "").upper()
    dimension = given.get("DIM", "")
    if data_type not in VECTOR_TYPES or metric not in METRICS or not dimension.isdecimal():
        raise SchemaError(
            f"ERR the vector field {found.name} needs TYPE ({', '.join(VECTOR_TYPES)}), DIM and DISTANCE_METRIC "
            f"({', '.join(METRICS)})"
        )
    if len(dimension) > 9 or not 0 < int(dimension) <= DIMENSIONS_MAX:
        raise SchemaError(f"ERR vectors must have 1 to {DIMENSIONS_MAX} dimensions")
    found = structs.replace(found, algorithm=algorithm, data_type=data_type, metric=metric, dimension=int(dimension))
    if not found.uses_hnsw:
        return found
    sizes = {"M": (LINKS, 2), "EF_CONSTRUCTION": (TRIES, 1), "EF_RUNTIME": (REACH, 1)}
    links, tries, reach = (
        ArgumentReader([given.get(name, str(usual))]).take_integer(name, least, REACH_MAX)
        for name, (usual, least) in sizes.items()
    )
    return structs.replace(found, links=links, tries=tries, reach=reach)


def parse_options(words: ArgumentReader, found: Field, options: Collection[str]) -> Field:
    changed, hints = dict[str, object](), dict[str, None]()
    while option := words.accept_keyword(*options):
        if found.kind not in FIELD_OPTIONS[option]:
            raise SchemaError(f"ERR {option} does not apply to the {found.kind} field {found.name[:64]}")
        match option:
            case "SORTABLE":
                changed["sortable"] = True
            case "CASESENSITIVE":
                changed["exact"] = True
            case "PARTITIONKEY":
                changed |= {"partitions": True, "exact": True}
            case "NOINDEX":
                changed["silent"] = True
            case "NOSTEM":
                changed["nostem"] = True
            case "WEIGHT":
                changed["weight"] = words.take_number("WEIGHT", 0)
            case "SEPARATOR":
                separator = words.take("the separator")
                if len(separator) != 1 or not separator.isascii():
                    raise SchemaError("ERR a tag separator must be one ASCII character")
                changed |= {"separator": separator, "splits": True}
            case "PHONETIC":
                raise SchemaError("ERR PHONETIC is not supported")
            case _:
                hints[option] = None
    found = structs.replace(found, **changed, hints=tuple(hints))
    if found.partitions and (found.splits or found.silent):
        raise SchemaError("ERR a PARTITIONKEY has one indexed value, so it takes neither SEPARATOR nor NOINDEX")
    caseless = found.sortable and found.kind in ("TEXT", "TAG") and not found.exact and "UNF" not in hints
    return structs.replace(found, caseless=caseless)
