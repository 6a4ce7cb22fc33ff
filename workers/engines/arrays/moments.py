"""Mergeable statistics (count, sum, extremes, squared deviations), from which ARRAY.AGG derives its results. Pure.

NaN is skipped. Sums of integers are exact. Variances merge by the pairwise formula of Chan, Golub and LeVeque, which
does not cancel when the mean is large.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from workers.engines.arrays import values
from workers.engines.arrays.wire import PartialMoments

REDUCERS = ("count", "sum", "min", "max", "mean", "var", "std")
BLOCK_CELLS = 1 << 18  # cells reduced at a time, so that their float64 copies stay small


@dataclass
class RunningStatistics:
    """The running statistics of an aggregation. Each array has one element for each result row."""

    count: NDArray[Any]  # int64; Python's integers once absent tiles are counted
    total: NDArray[Any]  # float64, or Python's integers
    low: NDArray[Any]
    high: NDArray[Any]
    squares: NDArray[np.float64]  # the sum of squared deviations from the mean

    @classmethod
    def empty(cls, rows: int, dtype: np.dtype[Any]) -> RunningStatistics:
        dtype = _numeric_dtype(dtype)
        floats = dtype.kind == "f"
        low, high = (np.nan, np.nan) if floats else (np.iinfo(dtype).max, np.iinfo(dtype).min)
        total = np.zeros(rows, np.float64 if floats else object)
        bounds = np.full(rows, low, dtype), np.full(rows, high, dtype)
        return cls(np.zeros(rows, np.int64), total, *bounds, np.zeros(rows))

    def _means(self) -> NDArray[np.float64]:
        return np.asarray(self.total / np.maximum(self.count, 1), np.float64)

    def _select_rows(self, rows: Any) -> RunningStatistics:
        return RunningStatistics(
            self.count[rows], self.total[rows], self.low[rows], self.high[rows], self.squares[rows]
        )

    @np.errstate(all="ignore")  # infinite cells give inf and nan, as in numpy
    def merge(self, rows: Any, other: RunningStatistics) -> None:
        """Merges `other` into these rows, given as a slice or as distinct row numbers."""
        own = self._select_rows(rows)
        mine, theirs = own.count.astype(np.float64), other.count.astype(np.float64)
        between = (other._means() - own._means()) ** 2 * (mine / (mine + theirs) * theirs)
        self.squares[rows] = own.squares + other.squares + np.where((mine > 0) & (theirs > 0), between, 0)
        self.low[rows], self.high[rows] = np.fmin(own.low, other.low), np.fmax(own.high, other.high)
        self.count[rows], self.total[rows] = own.count + other.count, own.total + other.total

    def add(self, row: int, cells: NDArray[Any], by: int | None, reducers: Sequence[str]) -> None:
        """Adds cells to one row, or their slices along the axis `by` to consecutive rows."""
        matrix = cells.reshape(1, -1) if by is None else np.moveaxis(cells, by, 0).reshape(cells.shape[by], -1)
        width = max(1, BLOCK_CELLS // len(matrix))
        for start in range(0, matrix.shape[1], width):
            block = matrix[:, start : start + width].astype(_numeric_dtype(cells.dtype), copy=False)
            self.merge(slice(row, row + len(matrix)), _block_moments(block, reducers))

    @np.errstate(all="ignore")
    def add_fill_cells(self, counts: NDArray[Any], fill: Any) -> None:
        """Adds the fill value to each row as often as `counts` says, which may exceed 64 bits."""
        rows = np.flatnonzero(counts)
        if np.isnan(fill):
            return
        self.count, counts = self.count.astype(object), counts[rows]
        total = counts * int(fill) if self.total.dtype == object else counts.astype(np.float64) * float(fill)
        same = np.full(len(rows), fill, self.low.dtype)
        self.merge(
            rows, RunningStatistics(counts, total, same, same, np.full(len(rows), np.nan if np.isinf(fill) else 0.0))
        )

    def pack(self) -> PartialMoments:
        rows = np.flatnonzero(self.count)
        some = self._select_rows(rows)
        total = list(map(str, some.total)) if some.total.dtype == object else some.total.tobytes()
        low, high = some.low.tobytes(), some.high.tobytes()
        return PartialMoments(
            rows.astype(np.int32).tobytes(), some.count.tobytes(), total, low, high, some.squares.tobytes()
        )

    def merge_packed(self, partial: PartialMoments) -> None:
        total = partial.total
        other = RunningStatistics(
            np.frombuffer(partial.count, np.int64),
            np.frombuffer(total) if isinstance(total, bytes) else np.array(list(map(int, total)), object),
            np.frombuffer(partial.low, self.low.dtype),
            np.frombuffer(partial.high, self.high.dtype),
            np.frombuffer(partial.squares),
        )
        self.merge(np.frombuffer(partial.rows, np.int32), other)

    @np.errstate(all="ignore")
    def result(self, reducer: str) -> list[str]:
        """The reducer's value for each row. A row without cells has count and sum 0, and otherwise nan."""
        if reducer in ("count", "sum"):
            return values.format_cells(self.count if reducer == "count" else self.total)
        if reducer in ("min", "max"):
            found = self.low if reducer == "min" else self.high
        elif reducer == "mean":
            found = self._means()
        else:
            found = self.squares / self.count.astype(np.float64)
            found = np.sqrt(found) if reducer == "std" else found
        return [text if count else "nan" for text, count in zip(values.format_cells(found), self.count, strict=True)]


def _numeric_dtype(dtype: np.dtype[Any]) -> np.dtype[Any]:
    return np.dtype(np.uint8) if dtype.kind == "b" else dtype


@np.errstate(all="ignore")
def _block_moments(block: NDArray[Any], reducers: Sequence[str]) -> RunningStatistics:
    """The moments of each row of a matrix. Those that the reducers do not need stay empty."""
    moments, missing = RunningStatistics.empty(len(block), block.dtype), None
    moments.count += block.shape[1]
    if block.dtype.kind == "f":
        moments.total = block.sum(1, np.float64)
        if np.isnan(moments.total).any():
            missing = np.isnan(block)
            moments.count -= missing.sum(1)
            moments.total = np.where(missing, 0, block).sum(1, np.float64)
    elif block.dtype.itemsize < 8:
        moments.total = block.sum(1, np.int64).astype(object)
    else:  # sum the high and low 32 bits separately, which cannot overflow
        moments.total = (block >> 32).sum(1).astype(object) * (1 << 32) + (block & 0xFFFFFFFF).sum(1).astype(object)
    if "min" in reducers or "max" in reducers:
        moments = replace(moments, low=np.fmin.reduce(block, 1), high=np.fmax.reduce(block, 1))
    if "var" in reducers or "std" in reducers:
        deviations = block - moments._means()[:, None]
        if missing is not None:
            deviations[missing] = 0
        moments.squares = np.square(deviations, out=deviations).sum(1)
    return moments
