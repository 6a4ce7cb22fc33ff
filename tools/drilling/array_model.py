"""Random operations on a dataset, each compared with numpy. The tests, tools/torture and tools/bench share them."""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from typing import Any

import numpy as np

from nodedb_node.arrays import Conflict
from tools.support.wire import ErrorReply, Reply

TYPES = ("bool", "int8", "uint16", "int32", "int64", "uint64", "float16", "float32", "float64")
REDUCERS = ("count", "sum", "min", "max", "mean", "var", "std")
ARRAYS = 3
# The longest axis, by number of dimensions; a 1-D array may need several commit steps.
SIZES_MAX = {1: 150, 2: 24, 3: 8}
VERSIONS_KEPT = 20
HANDLES = 3  # zarr handles that are kept open for each array

Box = tuple[slice, ...]


class ModelMismatch(Exception):
    """The node and numpy disagree."""


class NumpyModelChecker:
    """A numpy model of one dataset. `call` sends a command. With a Store, half of the reads and writes go through zarr,
    by handles that were opened at different times."""

    def __init__(self, name: str, call: Callable[..., Reply], store: Any = None) -> None:
        self._name, self._send, self._store = name, call, store
        self._rng, self._last = random.Random(), tuple[Any, ...]()
        self._cells = dict[str, np.ndarray]()
        self._fills = dict[str, Any]()
        self._handles, self._attributes = dict[str, list[Any]](), dict[str, dict[str, int]]()
        self._earlier = list[tuple[int, str, np.ndarray]]()

    def run(self, seed: int, operations: int) -> None:
        """Runs random operations, and raises an exception at the first result that differs from numpy's."""
        rng = self._rng = random.Random(seed)
        weights = {
            self._write_cells: 30,
            self._delete: 6,
            self._check_read: 25,
            self._check_cells_command: 10,
            self._check_aggregate: 20,
        }
        weights |= {self._check_old_version: 6, self._recreate_array: 2, self._prune: 1}
        if self._store is not None:
            weights |= {self._append: 6, self._shrink: 4, self._set_attribute: 4}
        for _ in range(operations):
            path = f"a{rng.randrange(ARRAYS)}"
            (rng.choices(list(weights), list(weights.values()))[0] if path in self._cells else self._create)(path)

    def check(self) -> None:
        """Compares all cells of all arrays with the model."""
        for path, cells in self._cells.items():
            self._compare_get(path, ",".join(":" * cells.ndim), cells)

    def _call(self, verb: str, path: str, *words: Any) -> Any:
        self._last = (f"ARRAY.{verb}", f"{self._name}/{path}".rstrip("/"), *words)
        reply = self._send(*self._last)
        self._expect(not isinstance(reply, ErrorReply), reply, "no error")
        return reply

    def _expect(self, agrees: Any, got: Any, wanted: Any) -> None:
        if not agrees:
            raise ModelMismatch(f"{' '.join(map(str, self._last)):.300} gave {got!r:.500}, and numpy {wanted!r:.500}")

    def _random_value(self, dtype: np.dtype) -> Any:
        rng = self._rng
        if dtype.kind == "b":
            return np.bool_(rng.random() < 0.5)
        if dtype.kind == "f":
            return dtype.type(rng.choice((0.0, math.nan, rng.uniform(-1, 1), rng.uniform(999, 1001), rng.randrange(9))))
        bounds = np.iinfo(dtype)
        return dtype.type(rng.choice((0, 1, bounds.min, bounds.max, rng.randint(bounds.min, bounds.max))))

    def _random_selection(self, path: str, array: Any = None) -> tuple[str, Box]:
        """Returns a random selection as text and as slices. It also fits the shape of the zarr handle `array`, if
        given."""
        rng, words, box = self._rng, [], []
        shape = self._cells[path].shape
        for size in shape if array is None else map(min, shape, array.shape):
            start, stop = sorted((rng.randint(0, size), rng.randint(0, size)))
            index = rng.randrange(size)
            word, part = rng.choice(
                (
                    (f"{start}:{stop}", slice(start, stop)),
                    (f"{start}:", slice(start, size)),
                    (f":{index - size}", slice(0, index)),
                    (":", slice(0, size)),
                    (f"{index}", slice(index, index + 1)),
                    (f"{index - size}", slice(index, index + 1)),
                )
            )
            words.append(word)
            box.append(part)
        return ",".join(words), tuple(box)

    def _pick_zarr_handle(self, path: str) -> Any:
        """Returns a zarr handle of the array, which may have been opened before its last changes."""
        import zarr

        handles = self._handles[path]
        if not handles or self._rng.random() < 0.2:
            direct = self._rng.random() < 0.5
            handles.append(zarr.open_array(self._store, path=path) if direct else zarr.open_group(self._store)[path])
            self._last = ("zarr.open", path)
            got, wanted = (
                (handles[-1].shape, dict(handles[-1].attrs)),
                (self._cells[path].shape, self._attributes[path]),
            )
            self._expect(got == wanted, got, wanted)
            del handles[:-HANDLES]
        handle = self._rng.choice(handles)
        self._last = ("zarr", path, "opened with the shape", handle.shape)
        return handle

    def _maybe_zarr_handle(self, path: str) -> Any:
        """Returns a zarr handle for half of the operations, and None for those that use commands."""
        return None if self._store is None or self._rng.random() < 0.5 else self._pick_zarr_handle(path)

    def _run_unless_conflict(self, array: Any, path: str, may_conflict: bool, work: Callable[[], object]) -> bool:
        """Runs `work`, and returns false if it meets a conflict. The handle is then not used again."""
        try:
            work()
        except Conflict as conflict:
            self._expect(may_conflict, conflict, "no conflict")
            self._handles[path] = [one for one in self._handles[path] if one is not array]
            return False
        return True

    def _has_shrunk(self, array: Any, path: str) -> bool:
        return any(now < then for now, then in zip(self._cells[path].shape, array.shape, strict=True))

    def _append(self, path: str) -> None:
        array, cells, axis = (
            self._pick_zarr_handle(path),
            self._cells[path],
            self._rng.randrange(self._cells[path].ndim),
        )
        shape = (*cells.shape[:axis], self._rng.randint(1, 3), *cells.shape[axis + 1 :])
        new = np.full(shape, self._random_value(cells.dtype))
        self._cells[path] = np.concatenate((cells, new), axis)
        self._expect((got := array.append(new, axis)) == self._cells[path].shape, got, self._cells[path].shape)

    def _shrink(self, path: str) -> None:
        array, cells = self._pick_zarr_handle(path), self._cells[path]
        shape = tuple(max(1, size - self._rng.randrange(4)) for size in cells.shape)
        if self._run_unless_conflict(array, path, array.shape != cells.shape, lambda: array.resize(shape)):
            self._cells[path] = cells[tuple(map(slice, shape))].copy()

    def _set_attribute(self, path: str) -> None:
        array, known = self._pick_zarr_handle(path), self._attributes[path]
        new = {self._rng.choice("abc"): self._rng.randrange(1 << 30)}
        if self._run_unless_conflict(array, path, dict(array.attrs) != known, lambda: array.attrs.update(new)):
            known |= new

    def _create(self, path: str) -> None:
        rng, dtype = self._rng, np.dtype(self._rng.choice(TYPES))
        dimensions = rng.randint(1, 3)
        shape = [rng.randint(1, SIZES_MAX[dimensions]) for _ in range(dimensions)]
        tile = [1 if rng.random() < 0.03 else rng.randint(1 + size // 4, size + 2) for size in shape]
        fill = self._fills[path] = self._random_value(dtype)
        self._cells[path], self._handles[path], self._attributes[path] = np.full(shape, fill, dtype), [], {}
        if self._store is None or rng.random() < 0.4:
            sizes = ("SHAPE", ",".join(map(str, shape)), "TILE", ",".join(map(str, tile)))
            self._call("CREATE", path, dtype.name, *sizes, "FILL", _format_value(fill))
            return
        import zarr
        from zarr import codecs

        compressors = (codecs.ZstdCodec(), codecs.GzipCodec(), codecs.BloscCodec(), codecs.Crc32cCodec())
        zarr.create_array(
            self._store,
            name=path,
            shape=shape,
            dtype=dtype,
            fill_value=fill,
            chunks=tuple(tile),
            shards=rng.choice((None, None, tuple(2 * size for size in tile))),
            filters=[codecs.TransposeCodec(order=rng.sample(range(dimensions), dimensions))] * rng.randrange(2),
            serializer=codecs.BytesCodec(endian=rng.choice(("little", "big"))),
            compressors=rng.choice(([], [compressors[3], compressors[0]], *([one] for one in compressors))),
            chunk_key_encoding={"name": rng.choice(("default", "v2")), "separator": rng.choice("/.")},
        )

    def _recreate_array(self, path: str) -> None:
        self._call("DROP", path)
        self._create(path)

    def _prune(self, _: str) -> None:
        self._call("KEEP", "", 0)
        self._call("KEEP", "", 86_400)
        self._earlier.clear()

    def _record_version(self, path: str, version: int) -> None:
        self._earlier = [*self._earlier[-VERSIONS_KEPT:], (version, path, self._cells[path].copy())]

    def _write_cells(self, path: str) -> None:
        cells, array = self._cells[path].copy(), self._maybe_zarr_handle(path)
        selection, box = self._random_selection(path, array)
        count = 1 if self._rng.random() < 0.3 else max(1, cells[box].size)
        new = np.array([self._random_value(cells.dtype) for _ in range(count)], cells.dtype)
        cells[box] = new.reshape(cells[box].shape) if count > 1 else new[0]
        if array is None:
            self._cells[path] = cells
            self._record_version(path, self._call("SET", path, selection, *map(_format_value, new)))
        elif self._run_unless_conflict(
            array, path, self._has_shrunk(array, path), lambda: array.__setitem__(box, cells[box])
        ):
            self._cells[path] = cells

    def _delete(self, path: str) -> None:
        selection, box = self._random_selection(path)
        self._cells[path][box] = self._fills[path]
        self._record_version(path, self._call("DEL", path, selection))

    def _compare_get(self, path: str, selection: str, wanted: np.ndarray, *options: Any) -> None:
        got = _parse_values(self._call("GET", path, selection, *options), wanted.dtype)
        self._expect(_arrays_equal(got, wanted.ravel()), got, wanted)

    def _check_read(self, path: str) -> None:
        array = self._maybe_zarr_handle(path)
        selection, box = self._random_selection(path, array)
        if array is None:
            self._compare_get(path, selection, self._cells[path][box])
            return
        if self._rng.random() < 0.3:  # reads the handle's whole shape, although the array may have shrunk
            box = tuple(map(slice, array.shape))
        wanted, shrunk = self._cells[path][box], self._has_shrunk(array, path)
        self._run_unless_conflict(
            array, path, shrunk, lambda: self._expect(_arrays_equal(got := array[box], wanted), got, wanted)
        )

    def _check_old_version(self, _: str) -> None:
        if self._earlier:
            version, path, cells = self._rng.choice(self._earlier)
            self._compare_get(path, ",".join(":" * cells.ndim), cells, "VERSION", version)

    def _check_cells_command(self, path: str) -> None:
        cells, fill, (selection, box) = self._cells[path], self._fills[path], self._random_selection(path)
        count = self._rng.choice((None, 1, 5))
        differs = np.zeros(cells.shape, bool)
        differs[box] = ~np.isnan(cells[box]) if np.isnan(fill) else cells[box] != fill
        places, wanted = np.argwhere(differs)[:count].tolist(), cells[differs][:count]
        rows = self._call("CELLS", path, selection, *(("COUNT", count) if count else ()))
        found = _parse_values([row[-1] for row in rows], cells.dtype)
        self._expect([row[:-1] for row in rows] == places and _arrays_equal(found, wanted), rows, (places, wanted))

    def _check_aggregate(self, path: str) -> None:
        rng, (selection, box) = self._rng, self._random_selection(path)
        cells, reducers = self._cells[path][box], rng.sample(REDUCERS, rng.randint(1, len(REDUCERS)))
        by = rng.choice((None, rng.randrange(cells.ndim)))
        reply = self._call("AGG", path, selection, *reducers, *(() if by is None else ("BY", by)))
        rows, slices = ([reply], [cells]) if by is None else (reply, list(np.moveaxis(cells, by, 0)))
        self._expect(len(rows) == len(slices), rows, len(slices))
        for row, some in zip(rows, slices, strict=True):
            for reducer, got in zip(reducers, row, strict=True):
                self._expect(_aggregate_matches(reducer, np.ravel(some), got), (reducer, got), some)


def _format_value(value: Any) -> str:
    return str(int(value) if value.dtype.kind == "b" else value.item())


def _parse_values(words: list[bytes], dtype: np.dtype) -> np.ndarray:
    return np.array([float(word) if dtype.kind == "f" else int(word) for word in words], dtype)


def _arrays_equal(got: np.ndarray, wanted: np.ndarray) -> bool:
    return bool(np.array_equal(got, wanted, equal_nan=True))


def _aggregate_matches(reducer: str, cells: np.ndarray, got: bytes) -> bool:
    cells = cells[~np.isnan(cells)]
    if reducer == "count":
        return int(got) == len(cells)
    if reducer == "sum" and cells.dtype.kind != "f":
        return int(got) == sum(cells.tolist())
    if not len(cells):
        return float(got) == 0 if reducer == "sum" else got == b"nan"
    if reducer in ("min", "max"):
        return bool(_parse_values([got], cells.dtype)[0] == getattr(cells, reducer)())
    wide = cells.astype(np.float64)
    scale = float(np.abs(wide).max()) ** (2 if reducer == "var" else 1) * (len(cells) if reducer == "sum" else 1)
    return math.isclose(float(got), getattr(wide, reducer)(), rel_tol=1e-9, abs_tol=1e-13 * scale)
