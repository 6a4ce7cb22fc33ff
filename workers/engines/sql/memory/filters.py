"""Turns the Arrow filter that duckdb pushes down to a scan into a tree. Pure.

pyarrow cannot inspect an expression, but it can serialize one. The result is a table of one row with the literals,
whose schema lists the nodes in prefix order as its metadata.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import pyarrow as pa


class ArrowFunctionCall(NamedTuple):
    """A call of an Arrow function. An argument is another call, a column's name or a pa.Scalar."""

    function: str
    arguments: list[Any]


def serialize_filter(condition: Any) -> bytes:
    return b"" if condition is None else bytes(condition.__reduce__()[1][0].to_pybytes())


def filter_terms(condition: Any) -> list[Any]:
    """Returns the trees of the conditions that the filter joins with AND."""
    if condition is None:
        return []
    literals, open_calls = pa.ipc.open_file(serialize_filter(condition)).get_batch(0), [ArrowFunctionCall("and", [])]
    for kind, value in _read_metadata(literals.schema):
        if kind == "call":
            open_calls[-1].arguments.append(call := ArrowFunctionCall(value.removesuffix("_kleene"), []))
            open_calls.append(call)
        elif kind == "end":
            open_calls.pop()
        elif kind in ("field_ref", "literal"):
            open_calls[-1].arguments.append(value if kind == "field_ref" else literals.column(int(value))[0])
    return [*_split_conjunction(open_calls[0])]


def used_columns(trees: list[Any]) -> set[str]:
    found, waiting = set[str](), [*trees]
    while waiting:
        if isinstance(tree := waiting.pop(), ArrowFunctionCall):
            waiting += tree.arguments
        elif isinstance(tree, str):
            found.add(tree)
    return found


def _split_conjunction(tree: Any) -> Iterator[Any]:
    waiting = [tree]
    while waiting:
        if isinstance(term := waiting.pop(), ArrowFunctionCall) and term.function == "and":
            waiting += term.arguments
        else:
            yield term


def _read_metadata(schema: pa.Schema) -> list[tuple[str, str]]:
    """Reads the pairs through Arrow's C data interface, because `Schema.metadata` drops repeated keys."""
    from pyarrow.cffi import ffi  # The import parses C declarations, which would delay every start.

    exported = ffi.new("struct ArrowSchema *")
    schema._export_to_c(int(ffi.cast("uintptr_t", exported)))
    try:
        texts, position = list[str](), exported.metadata + 4
        for _ in range(2 * ffi.cast("int32_t *", exported.metadata)[0]):
            size = ffi.cast("int32_t *", position)[0]
            texts.append(ffi.unpack(position + 4, size).decode())
            position += 4 + size
        return [*zip(texts[::2], texts[1::2], strict=True)]
    finally:
        exported.release(exported)
