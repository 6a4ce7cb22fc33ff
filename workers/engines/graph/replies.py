"""The replies to queries, in the two formats of FalkorDB. Pure.

The compact format gives each value with its type, and names as numbers. The plain one is for people: it spells names
out, and shows lists, maps and paths as text.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np
from msgspec.structs import astuple

from nodedb_node.errors import NOT_APPLIED
from workers.engines.graph import temporal
from workers.engines.graph.model import Edge, Entity, GraphError, Node, Path, Result, Statistics, Value, Vector
from workers.engines.graph.storage.reading import GraphReader
from workers.engines.graph.storage.values import Record
from workers.resp import array, encode_array_header

ROWS_AT_ONCE = 1024
CODES = {*NOT_APPLIED, "ERR", "UNKNOWN", "WRONGTYPE", "OOM", "NOSPACE", "NOPERM", "READONLY", "LOADING"}
ERROR_CHARACTERS_MAX = 2000
STATISTICS = [name.replace("_", " ").capitalize() for name in Statistics.__struct_fields__]
TOO_LONG = "ERR the result exceeds output_bytes_max: return fewer rows or properties"
_SCALARS = frozenset({type(None), bool, int, float, str, Vector, *temporal.TYPES})


def error(text: str) -> bytes:
    line = " ".join(text[:ERROR_CHARACTERS_MAX].split())
    return b"-%b\r\n" % (line if line.partition(" ")[0] in CODES else f"ERR {line}").encode(errors="replace")


def bulk(text: str) -> bytes:
    data = text.encode(errors="replace")
    return b"$%d\r\n%b\r\n" % (len(data), data)


def _collect_entities(values: Iterable[Value], found: dict[Entity, None]) -> None:
    """Adds the nodes and edges that the values hold, however deep."""
    for value in values:
        kind = type(value)
        if kind in _SCALARS:
            continue
        if kind is Node or kind is Edge:
            found[value] = None
        else:
            _collect_entities(
                value.values() if kind is dict else (*value.nodes, *value.edges) if kind is Path else value, found
            )


def _vector_floats(vector: Vector) -> list[float]:
    return list(np.frombuffer(vector, "<f4").tolist())


class _ResultEncoder:
    """The encoder of one reply. It counts bytes as it goes, since a small result can repeat a large value often."""

    def __init__(self, graph: GraphReader, protocol: int, bytes_max: int, check_deadline: Callable[[], None]) -> None:
        self._graph, self._room, self._check_deadline = graph, bytes_max, check_deadline
        self._null = b"_\r\n" if protocol == 3 else b"$-1\r\n"
        self._records: dict[Entity, Record] = {}

    def encode_column(self, name: str) -> bytes:
        raise NotImplementedError

    def encode_value(self, value: Value) -> bytes:
        raise NotImplementedError

    def _encode_within_limit(self, values: Iterable[Value], encode: Callable[[Value], Any]) -> list[Any]:
        items, size = [], 0
        for value in values:
            items.append(item := encode(value))
            size += len(item)
            if size > self._room:
                raise GraphError(TOO_LONG)
        return items

    def encode_rows(self, rows: Sequence[tuple[Value, ...]]) -> bytes:
        encoded = []
        for first in range(0, len(rows), ROWS_AT_ONCE):
            self._check_deadline()
            some, entities = rows[first : first + ROWS_AT_ONCE], dict[Entity, None]()
            _collect_entities([value for row in some for value in row], entities)
            self._records = (
                dict(zip(entities, self._graph.records_for_reply(list(entities)), strict=True)) if entities else {}
            )
            encoded.append(
                b"".join(self._encode_within_limit(some, lambda row: array(list(map(self.encode_value, row)))))
            )
            self._room -= len(encoded[-1])
        return b"".join([encode_array_header(len(rows)), *encoded])


class _CompactEncoder(_ResultEncoder):
    def encode_column(self, name: str) -> bytes:
        return b"*2\r\n:1\r\n" + bulk(name)

    def encode_value(self, value: Value) -> bytes:
        return b"*2\r\n" + self._encode_typed(value)

    def _encode_typed(self, value: Value) -> bytes:
        """Encodes a value as two RESP elements: its type code and its content."""
        kind = type(value)
        if kind is str:
            return b":2\r\n" + bulk(value)
        if kind is int:
            return b":3\r\n:%d\r\n" % value
        if kind is float:
            return b":5\r\n" + bulk(repr(value))
        if kind is bool:
            return b":4\r\n" + bulk("true" if value else "false")
        if value is None:
            return b":1\r\n" + self._null
        if kind is Node:
            labels = array([b":%d\r\n" % label for label in self._records[value][0]])
            return b":8\r\n*3\r\n:%d\r\n%b%b" % (value, labels, self._encode_properties(value))
        if kind is Edge:
            return b":7\r\n*5\r\n:%d\r\n:%d\r\n:%d\r\n:%d\r\n" % value + self._encode_properties(value)
        if kind is Path:
            return b":9\r\n*2\r\n" + self.encode_value(list(value.nodes)) + self.encode_value(list(value.edges))
        if kind is dict:
            pairs = self._encode_within_limit(value.items(), lambda pair: bulk(pair[0]) + self.encode_value(pair[1]))
            return b":10\r\n*%d\r\n%b" % (2 * len(pairs), b"".join(pairs))
        if kind is Vector:
            return b":12\r\n" + array([bulk(repr(number)) for number in _vector_floats(value)])
        if kind in temporal.TYPES:
            return b":%d\r\n:%d\r\n" % (value.CODE, value.timestamp)
        return b":6\r\n" + array(self._encode_within_limit(value, self.encode_value))

    def _encode_properties(self, entity: Entity) -> bytes:
        pairs = self._records[entity][1].items()
        return array([b"*3\r\n:%d\r\n%b" % (key, self._encode_typed(value)) for key, value in pairs])


class _PlainEncoder(_ResultEncoder):
    def encode_column(self, name: str) -> bytes:
        return bulk(name)

    def encode_value(self, value: Value) -> bytes:
        kind, schema = type(value), self._graph.schema
        if kind is int:
            return b":%d\r\n" % value
        if value is None:
            return self._null
        if kind is Node:
            labels = array([bulk(schema.labels[label]) for label in self._records[value][0]])
            fields = {"id": b":%d\r\n" % value, "labels": labels}
        elif kind is Edge:
            fields = {"id": b":%d\r\n" % value.id, "type": bulk(schema.types[value.type])}
            fields |= {"src_node": b":%d\r\n" % value.source, "dest_node": b":%d\r\n" % value.target}
        else:
            return bulk(self._format_text(value))
        pairs = self._records[value][1].items()
        fields["properties"] = array([array([bulk(schema.keys[key]), self.encode_value(held)]) for key, held in pairs])
        return array([array([bulk(name), field]) for name, field in fields.items()])

    def _format_text(self, value: Value) -> str:
        kind = type(value)
        if kind is list:
            return f"[{', '.join(self._encode_within_limit(value, self._format_text))}]"
        if kind is dict:
            return (
                "{"
                + ", ".join(self._encode_within_limit(value, lambda key: f"{key}: {self._format_text(value[key])}"))
                + "}"
            )
        if kind is Path:
            steps = [one for pair in zip(value.edges, value.nodes[1:], strict=True) for one in pair]
            return self._format_text([value.nodes[0], *steps])
        if kind is Node:
            return f"({int(value)})"
        if kind is Edge:
            return f"[{value.id}]"
        if kind is Vector:
            return f"<{', '.join(map(repr, _vector_floats(value)))}>"
        return "NULL" if value is None else str(value).lower() if kind is bool else str(value)


def encode_table(
    result: Result, graph: GraphReader, compact: bool, protocol: int, bytes_max: int, check_deadline: Callable[[], None]
) -> list[bytes]:
    """The header and the rows, or nothing for a query without RETURN."""
    if not result.columns:
        return []
    encoder = (_CompactEncoder if compact else _PlainEncoder)(graph, protocol, bytes_max, check_deadline)
    return [array(list(map(encoder.encode_column, result.columns))), encoder.encode_rows(result.rows)]


def encode_statistics(counts: Statistics, milliseconds: float) -> bytes:
    lines = [f"{name}: {count}" for name, count in zip(STATISTICS, astuple(counts), strict=True) if count]
    return array(list(map(bulk, [*lines, f"Query internal execution time: {milliseconds:.6f} milliseconds"])))
