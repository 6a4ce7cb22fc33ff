"""The rules for types that the binder and the plans share: common types, and the signature that a call means. Pure."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Iterable
from typing import NamedTuple

from workers.engines.sql.rewrite.signature_table import SIGNATURES
from workers.engines.sql.schema.table import INTEGERS, PLAIN_NUMERIC
from workers.engines.sql.values.result_types import VARCHARS
from workers.engines.sql.values.scalars import ZONED

UNKNOWN = "unknown"  # the type of a string, a parameter and NULL, which take another from their context
NUMBERS = (*INTEGERS, "DECIMAL", "DOUBLE")  # each can be converted to the later ones
# The type that a family gives to a string or a result.
FAMILY_TYPES = {"int": "BIGINT", "int4": "INTEGER", "numeric": "DECIMAL", "float": "DOUBLE", "float4": "FLOAT"}
FAMILY_TYPES |= {"text": "VARCHAR", "texts": "VARCHAR[]", "bool": "BOOLEAN", "bytea": "BLOB", "timestamptz": ZONED}
FAMILY_TYPES |= {name: name.upper() for name in ("date", "time", "timestamp", "interval", "uuid", "json", "jsonb")}
FAMILY_TYPES |= {"inet": "INET"}
PATTERNS = ("regex", "similar", "replacement", "fields", "zone")  # texts that functions.py translates for duckdb
# These take any type: as it is, as that of an array or of the other arguments, cast to text, or as a client gets it.
GENERIC = {"any", "element", "same", "printed", "output"}
FAMILIES: dict[str, tuple[str, ...]] = {kind: (name,) for name, kind in FAMILY_TYPES.items()}
FAMILIES |= dict.fromkeys(("TINYINT", "SMALLINT", "INTEGER"), ("int", "int4")) | {"HUGEINT": ("int",)}
FAMILIES |= dict.fromkeys(("VARCHAR", "BPCHAR", "ENUM"), ("text", "flags", *PATTERNS)) | {"JSONB": ("jsonb", "json")}
FAMILIES |= {"FLOAT": ("float", "float4"), PLAIN_NUMERIC: ("numeric", "unscaled"), "VARCHAR[]": ("array", "texts")}
FAMILIES |= dict.fromkeys(("ROW", "TUPLE"), ("row",)) | {VARCHARS: ("array", "texts")}
IMPLICIT = {"int": {"int4", "numeric", "float"}, "numeric": {"float"}, "date": {"timestamp", "timestamptz"}}
IMPLICIT |= {"timestamp": {"timestamptz"}, "array": {"texts"}}
LINE = re.compile(r"^([^(\n]+)\((.*?)\) ?(\w*)(?: ?= (.*))?$", re.MULTILINE)


class Signature(NamedTuple):
    """A line of the table, for one name."""

    name: str
    parameters: list[str]
    result: str
    implementation: str

    def families(self, count: int) -> list[list[str]] | None:
        """What each of so many arguments may be, or None if the number is wrong."""
        given = self.parameters + [one for one in self.parameters if one.endswith("...")] * count
        fits = sum("?" not in one for one in self.parameters) <= count <= len(given)
        return [one.rstrip("?.").split("|") for one in given[:count]] if fits else None


ALL_SIGNATURES = [
    Signature(name, parameters.replace(",", "").split(), FAMILY_TYPES.get(result, ""), implementation)
    for names, parameters, result, implementation in LINE.findall(SIGNATURES.replace("\n    ", " "))
    for name in names.split()
]


def common_type(kinds: Iterable[str]) -> str:
    """The type to which values of these types are converted. It is empty if only duckdb can tell."""
    known = {*kinds} - {UNKNOWN} or {UNKNOWN}
    if len(known) == 1:
        return known.pop()
    return max(known, key=NUMBERS.index) if known <= {*NUMBERS} else ""


def families_of(kind: str) -> tuple[str, ...]:
    """The families that a type belongs to, the main one first."""
    base = kind.partition("(")[0].rstrip("0123456789")
    return FAMILIES.get(kind) or (("array",) if kind.endswith("]") else FAMILIES.get(base, ("",)))


@functools.lru_cache(1_024)
def resolve(name: str, kinds: tuple[str, ...]) -> tuple[Signature, list[str]] | None:
    """The first line that needs the fewest conversions, and the family that it takes each argument as."""
    lines = [(one, own) for one in ALL_SIGNATURES if one.name == name and (own := one.families(len(kinds))) is not None]

    def choose(kind: str, families: list[str]) -> tuple[float, str]:
        own = families_of(kind)
        if exact := [one for one in families if kind == UNKNOWN or one in own or (kind and one in GENERIC)]:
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
