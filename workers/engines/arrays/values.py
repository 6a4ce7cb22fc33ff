"""Cell values as commands take and return them: decimal text. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from nodedb_node.arrays.errors import ArrayError

INTEGERS = ("int8", "int16", "int32", "int64", "uint8", "uint16", "uint32", "uint64")
TYPES = ("bool", *INTEGERS, "float16", "float32", "float64")
BOOLEANS = {b"0": False, b"1": True, b"false": False, b"true": True}


def parse_cell_values(words: Sequence[bytes], dtype: np.dtype[Any]) -> NDArray[Any]:
    """Parses cell values. Floats are rounded to the type, and a value outside its range is an error."""
    try:
        return _convert_to_dtype(words, dtype)
    except ValueError, OverflowError, KeyError, FloatingPointError:
        if len(words) == 1:
            raise ArrayError(f"ERR {words[0][:50].decode('latin-1')!r} is not a value of type {dtype.name}") from None
    half = len(words) // 2  # bisect to report the first invalid value
    return np.concatenate([parse_cell_values(words[:half], dtype), parse_cell_values(words[half:], dtype)])


def _convert_to_dtype(words: Sequence[bytes], dtype: np.dtype[Any]) -> NDArray[Any]:
    if any(b"_" in word for word in words):  # Python would accept 1_000
        raise ValueError
    if dtype.kind == "b":
        return np.array([BOOLEANS[word.lower()] for word in words], dtype)
    if dtype.kind != "f":
        return np.array([int(word) for word in words], dtype)
    numbers = [float(word) for word in words]
    if any(math.isinf(number) and b"inf" not in word.lower() for number, word in zip(numbers, words, strict=True)):
        raise OverflowError
    with np.errstate(over="raise"):
        return np.array(numbers).astype(dtype)


def format_cells(cells: NDArray[Any]) -> list[str]:
    """Formats each value as the shortest text that parses back to it."""
    flat = cells.ravel()
    if flat.dtype.kind == "f" and flat.dtype.itemsize < 8:
        return list(map(str, flat))
    return list(map(str, (flat.astype(np.uint8) if flat.dtype.kind == "b" else flat).tolist()))


def bulk_strings(words: Iterable[str]) -> list[str]:
    """Each word as a RESP bulk string."""
    return [f"${len(word)}\r\n{word}\r\n" for word in words]


def is_fill_value(cells: NDArray[Any], fill: Any) -> NDArray[np.bool_]:
    """Which cells have the fill value. All NaNs count as one value, and -0.0 differs from 0.0."""
    if cells.dtype.kind != "f":
        return np.asarray(cells == fill)
    if np.isnan(fill):
        return np.asarray(np.isnan(cells))
    return np.asarray((cells == fill) & (np.signbit(cells) == np.signbit(fill)))
