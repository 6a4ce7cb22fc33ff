"""The rules for types that the binder and the plans share: common types, and the signature that a call means. Pure."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Iterable
from typing import NamedTuple

from msgspec import structs

from workers.engines.sql.rewrite.signature_table import DUCKDB_ONLY, SIGNATURES
from workers.engines.sql.rewrite.sql_type import (
    BIGINT,
    BOOLEAN,
    BPCHAR,
    BYTEA,
    DOUBLE,
    INTEGER,
    JSON,
    JSONB,
    REAL,
    SMALLINT,
    TEXT,
    UNRESOLVED,
    UNSCALED,
    UNTYPED,
    Family,
    SqlType,
    parse_type,
)
from workers.engines.sql.values.result_types import VARCHARS
from workers.engines.sql.values.scalars import ZONED

NUMBERS = (SMALLINT, INTEGER, BIGINT, SqlType("DECIMAL"), DOUBLE)  # each can be converted to the later ones
# The type that a family gives to a string or a result.
FAMILY_TYPES = {"int": BIGINT, "int4": INTEGER, "numeric": SqlType("DECIMAL"), "float": DOUBLE, "float4": REAL}
FAMILY_TYPES |= {"text": TEXT, "texts": TEXT.array, "bool": BOOLEAN, "bytea": BYTEA, "json": JSON, "jsonb": JSONB}
FAMILY_TYPES |= {name: SqlType(name.upper()) for name in ("date", "time", "timestamp", "interval", "uuid", "inet")}
FAMILY_TYPES |= {"timestamptz": SqlType(ZONED)}
PATTERNS = ("regex", "similar", "replacement", "fields", "zone")  # texts that functions.py translates for duckdb
# These take any type: as it is, as that of an array or of the other arguments, cast to text, or as a client gets it.
GENERIC = {"any", "element", "same", "printed", "output"}
# The table's words for single types, which also belong to their families.
SUBFAMILIES = {REAL: "float4", UNSCALED: "unscaled", JSONB: "json", TEXT.array: "texts", parse_type(VARCHARS): "texts"}
SUBFAMILIES |= dict.fromkeys((SqlType("TINYINT"), SMALLINT, INTEGER), "int4")
IMPLICIT = {"int": {"int4", "numeric", "float"}, "numeric": {"float"}, "date": {"timestamp", "timestamptz"}}
IMPLICIT |= {"timestamp": {"timestamptz"}, "array": {"texts"}}
LINE = re.compile(r"^([^(\n]+)\((.*?)\) ?(\w*)(?: ?= (.*))?$", re.MULTILINE)


class Signature(NamedTuple):
    """A line of the table, for one name."""

    name: str
    parameters: list[str]
    result: SqlType
    implementation: str

    def families(self, count: int) -> list[list[str]] | None:
        """What each of so many arguments may be, or None if the number is wrong."""
        given = self.parameters + [one for one in self.parameters if one.endswith("...")] * count
        fits = sum("?" not in one for one in self.parameters) <= count <= len(given)
        return [one.rstrip("?.").split("|") for one in given[:count]] if fits else None


Resolved = tuple[Signature, list[str]]  # a line, and the family that it takes each argument as


def parse_signatures(table: str) -> list[Signature]:
    return [
        Signature(name, parameters.replace(",", "").split(), FAMILY_TYPES.get(result, UNRESOLVED), implementation)
        for names, parameters, result, implementation in LINE.findall(table.replace("\n    ", " "))
        for name in names.split()
    ]


ALL_SIGNATURES = parse_signatures(SIGNATURES)
DUCKDB_SIGNATURES = parse_signatures(DUCKDB_ONLY)
SHARED_NAMES = frozenset(line.name for line in ALL_SIGNATURES)  # other calls are duckdb's own, or have no overloads


def common_type(kinds: Iterable[SqlType]) -> SqlType:
    """The type to which values of these types are converted. It is UNRESOLVED if only duckdb can tell."""
    known = {*kinds} - {UNTYPED} or {UNTYPED}
    if len(known) == 1:
        return known.pop()
    if len({(kind.base, kind.modifiers, kind.bounds) for kind in known}) == 1:
        constants = sorted({text for kind in known for text in kind.constants})
        return structs.replace(known.pop(), constants=tuple(constants))
    if all(kind.is_padded and not kind.dimensions for kind in known):
        return BPCHAR
    return max(known, key=NUMBERS.index) if known <= {*NUMBERS} else UNRESOLVED


def families_of(kind: SqlType) -> tuple[str, ...]:
    """The families that a type belongs to, the main one first."""
    if kind.family is Family.TEXT:
        return kind.family, "flags", *PATTERNS
    return (kind.family, SUBFAMILIES[kind]) if kind in SUBFAMILIES else (kind.family,)


@functools.lru_cache(1_024)
def resolve(name: str, kinds: tuple[SqlType, ...]) -> Resolved | None:
    return resolve_among(ALL_SIGNATURES, name, kinds)


def is_unverified(name: str, kinds: tuple[SqlType, ...], has_line: bool) -> bool:
    """Whether a call may have another meaning in PostgreSQL than the one that duckdb gives it."""
    if name not in SHARED_NAMES:
        return False
    return not all(kinds) or not (has_line or resolve_among(DUCKDB_SIGNATURES, name, kinds))


def resolve_among(signatures: list[Signature], name: str, kinds: tuple[SqlType, ...]) -> Resolved | None:
    """The first line that needs the fewest conversions."""
    lines = [(one, own) for one in signatures if one.name == name and (own := one.families(len(kinds))) is not None]

    def choose(kind: SqlType, families: list[str]) -> tuple[float, str]:
        own = families_of(kind)
        if exact := [one for one in families if kind == UNTYPED or one in own or (kind and one in GENERIC)]:
            return 0, exact[0]
        implicit = set() if name.startswith("::") else IMPLICIT.get(own[0], set())
        if len(lines) == 1 and (not kind or (own[0], families) == ("text", ["json"])):
            return 1, "any"  # the type is not known, or a table over a prefix holds JSON as text
        return next(((1, one) for one in families if one in implicit), (math.inf, ""))

    choices = [(one, [*map(choose, kinds, families)]) for one, families in lines]
    costs = [sum(cost for cost, _ in chosen) for _, chosen in choices]
    if (least := min(costs, default=math.inf)) == math.inf:
        return None
    signature, chosen = choices[costs.index(least)]
    return signature, [family for _, family in chosen]
