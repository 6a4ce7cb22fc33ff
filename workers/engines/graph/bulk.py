"""Loads the tables of one GRAPH.BULK command, as FalkorDB's bulk loader sends them. Pure.

A table is a label or type, the number of its properties, their keys, and then rows. Texts end with a zero byte, and
numbers are little-endian. A value begins with a byte for its type. A row of edges begins with the ids of its two ends,
which the loader knows because the nodes of a new graph get their ids in the order of their creation.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

import numpy as np

from workers.engines.graph.model import GraphError, Value
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.wire import Load

NULL, BOOL, DOUBLE, STRING, LONG, ARRAY = range(6)
DEPTH_MAX = 32
ROWS_AT_ONCE = 4096
EDGES_AT_ONCE = 100_000  # The batch size for edges with properties, whose dicts take much memory.
MALFORMED = "ERR a table of GRAPH.BULK is cut off or malformed"

_COUNT, _ENDS = struct.Struct("<I"), struct.Struct("<qq")
_NUMBERS = {BOOL: struct.Struct("<?"), DOUBLE: struct.Struct("<d"), LONG: struct.Struct("<q")}


class _TableReader:
    """Parses one table of GRAPH.BULK. Malformed data raises IndexError, ValueError or struct.error."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0
        self.name = self._read_text()
        self.keys = [self._read_text() for _ in range(self.unpack(_COUNT)[0])]

    def has_rows(self) -> bool:
        return self._at < len(self._data)

    def remaining_bytes(self) -> memoryview:
        return memoryview(self._data)[self._at :]

    def unpack(self, form: struct.Struct) -> tuple[Any, ...]:
        self._at += form.size
        return form.unpack_from(self._data, self._at - form.size)

    def read_properties(self) -> dict[str, Value]:
        return {key: self._read_value(0) for key in self.keys}

    def _read_text(self) -> str:
        start, end = self._at, self._data.index(0, self._at)
        self._at = end + 1
        return self._data[start:end].decode()

    def _read_value(self, depth: int) -> Value:
        kind = self._data[self._at]
        self._at += 1
        if kind == STRING:
            return self._read_text()
        if kind in _NUMBERS:
            return self.unpack(_NUMBERS[kind])[0]
        if kind == NULL and depth == 0:
            return None
        if kind == NULL:
            raise GraphError("ERR an array in a property cannot hold null")
        if kind != ARRAY or depth == DEPTH_MAX or (count := self.unpack(_NUMBERS[LONG])[0]) < 0:
            raise ValueError(kind)
        return [self._read_value(depth + 1) for _ in range(count)]


def _load_nodes(graph: StoredGraph, table: _TableReader, check_deadline: Callable[[], None]) -> None:
    labels = [label for label in table.name.split(":") if label]
    if table.has_rows() and not table.keys:
        raise ValueError("rows without columns")
    while table.has_rows():
        check_deadline()
        rows = list[dict[str, Value]]()
        while table.has_rows() and len(rows) < ROWS_AT_ONCE:
            rows.append(table.read_properties())
        graph.create_nodes(labels, rows)


def _load_edges(graph: StoredGraph, table: _TableReader) -> None:
    if not table.name:
        raise ValueError("no type")
    if not table.keys:
        graph.load_edges(table.name, np.frombuffer(table.remaining_bytes(), "<i8").reshape(-1, 2), None)
        return
    while table.has_rows():
        ends, properties = list[tuple[Any, ...]](), []
        while table.has_rows() and len(ends) < EDGES_AT_ONCE:
            ends.append(table.unpack(_ENDS))
            properties.append(table.read_properties())
        graph.load_edges(table.name, np.array(ends, np.int64), properties)


def load(graph: StoredGraph, request: Load, check_deadline: Callable[[], None]) -> str:
    """Creates the nodes and edges of one GRAPH.BULK command, and returns the text of the reply."""
    if request.begins and graph.node_id_limit():
        name = request.name.decode(errors="replace")
        raise GraphError(f"ERR Graph with name '{name}' cannot be created, as key '{name}' already exists.")
    if not request.begins and not graph.node_id_limit() and not request.nodes:
        raise GraphError("ERR the graph has no nodes: a load must start with BEGIN")
    try:
        for data in request.node_tables:
            _load_nodes(graph, _TableReader(data), check_deadline)
        for data in request.edge_tables:
            _load_edges(graph, _TableReader(data))
    except IndexError, ValueError, struct.error:
        raise GraphError(MALFORMED) from None
    nodes, edges = graph.statistics.nodes_created, graph.statistics.relationships_created
    if (nodes, edges) != (request.nodes, request.edges):
        announced = f"{request.nodes} nodes and {request.edges} relationships"
        raise GraphError(f"ERR GRAPH.BULK announces {announced}, but its tables have {nodes} and {edges}")
    return f"{nodes} nodes created, {edges} relations created"
