"""The arguments of the ARRAY.* commands, and the code that each one runs. Does I/O: it waits for the node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from nodedb_node.arrays import layout, writing
from nodedb_node.arrays.dataset import NEWEST, Dataset, ReadView
from nodedb_node.arrays.errors import ArrayError, TooOld
from nodedb_node.arrays.layout import Blob
from nodedb_node.native.timeouts import derive_timeouts
from workers import resp
from workers.engines.arrays import aggregate, changing, hierarchy, reading, selection
from workers.engines.arrays.moments import REDUCERS
from workers.engines.arrays.process import Process
from workers.engines.arrays.selection import Box
from workers.engines.arrays.stored import StoredArray

VERSIONS = ("ASOF", "VERSION")
HISTORY_MAX = 100_000
KEEP_S_MAX = 100 * 366 * 86_400
NUMBER_MAX = 1 << 53  # the catalog's script counts in floating point


class ArrayCommand(NamedTuple):
    """A command. `words` are the arguments after the dataset and path."""

    process: Process
    dataset: Dataset
    path: str
    words: list[bytes]
    protocol: int


def _decode_utf8(word: bytes) -> str:
    try:
        return word.decode()
    except UnicodeDecodeError:
        raise ArrayError("ERR an argument is not valid UTF-8") from None


def _parse_number(word: bytes, what: str, most: int = NUMBER_MAX) -> int:
    number = resp.integer(word)
    if number is None or not 0 <= number <= most:
        raise ArrayError(f"ERR {what} must be an integer from 0 to {most}")
    return number


def _parse_options(words: Sequence[bytes], allowed: Sequence[str]) -> dict[str, bytes]:
    """Parses options that each consist of a keyword and a value."""
    options = dict[str, bytes]()
    for at in range(0, len(words), 2):
        name = _decode_utf8(words[at]).upper()
        if name not in allowed or name in options or at + 1 == len(words):
            expected = f"expected {', '.join(allowed)}, each at most once and with a value"
            raise ArrayError(f"ERR syntax error at {_decode_utf8(words[at])[:50]!r}: {expected}")
        options[name] = words[at + 1]
    return options


def _require_whole_dataset(call: ArrayCommand) -> None:
    if call.path:
        raise ArrayError(f"ERR versions belong to the whole dataset: name only {call.dataset.name}")


async def _require_dataset(call: ArrayCommand) -> ReadView:
    view = await call.dataset.pin_view()
    if not view.version:
        raise ArrayError(f"ERR no such dataset {call.dataset.name}")
    return view


async def _run_on_selection(
    call: ArrayCommand, options: dict[str, bytes], work: Callable[[StoredArray, Box], Awaitable[bytes]]
) -> bytes:
    """Runs `work` on the selection in the version that the options name."""
    view = NEWEST
    if "ASOF" in options and "VERSION" in options:
        raise ArrayError("ERR give either ASOF or VERSION")
    if "ASOF" in options:
        view = await call.dataset.view_at_time(_parse_number(options["ASOF"], "ASOF"))
    elif "VERSION" in options:
        view = ReadView(_parse_number(options["VERSION"], "VERSION"))

    async def read(seen: ReadView, blobs: list[Blob | None]) -> bytes:
        array = await StoredArray.open(call.process, call.dataset, seen, call.path, blobs[0])
        return await work(array, selection.parse(_decode_utf8(call.words[0]), array.coder.shape))

    return await call.dataset.read_consistently(view, [layout.metadata_key(call.path)], read)


async def get_cells(call: ArrayCommand) -> bytes:
    return await _run_on_selection(call, _parse_options(call.words[1:], VERSIONS), reading.read_box)


async def list_cells(call: ArrayCommand) -> bytes:
    options = _parse_options(call.words[1:], ("COUNT", *VERSIONS))
    count = _parse_number(options["COUNT"], "COUNT", reading.CELLS_MAX) if "COUNT" in options else None
    return await _run_on_selection(call, options, lambda array, box: reading.read_non_fill_cells(array, box, count))


async def aggregate_cells(call: ArrayCommand) -> bytes:
    names = [_decode_utf8(word).lower() for word in call.words[1:]]
    count = next((at for at, name in enumerate(names) if name.upper() in ("BY", *VERSIONS)), len(names))
    unknown = [name for name in names[:count] if name not in REDUCERS]
    if unknown or not count:
        shown = f"unknown reducer {unknown[0][:50]!r}" if unknown else "a reducer is missing"
        raise ArrayError(f"ERR {shown}: use {', '.join(REDUCERS)}")
    if len(set(names[:count])) < count:
        raise ArrayError("ERR a reducer is named twice")
    options = _parse_options(call.words[1 + count :], ("BY", *VERSIONS))
    by = _parse_number(options["BY"], "BY") if "BY" in options else None
    return await _run_on_selection(call, options, lambda array, box: aggregate.aggregate(array, box, names[:count], by))


async def set_cells(call: ArrayCommand) -> bytes:
    async def work(array: StoredArray, box: Box) -> bytes:
        return b":%d\r\n" % await changing.set_cells(array, box, call.words[1:])

    return await _run_on_selection(call, {}, work)


async def delete_cells(call: ArrayCommand) -> bytes:
    async def work(array: StoredArray, box: Box) -> bytes:
        return b":%d\r\n" % await changing.delete_cells(array, box)

    return await _run_on_selection(call, {}, work)


async def array_create_command(call: ArrayCommand) -> bytes:
    options = _parse_options(call.words[1:], ("SHAPE", "TILE", "FILL"))
    if "SHAPE" not in options or "TILE" not in options:
        raise ArrayError("ERR SHAPE and TILE are required")
    shape, tile = (
        [_parse_number(word, f"each size in {name}", (1 << 63) - 1) for word in options[name].split(b",")]
        for name in ("SHAPE", "TILE")
    )
    document = hierarchy.new_array(
        call.path, _decode_utf8(call.words[0]).lower(), shape, tile, options.get("FILL", b"0")
    )
    with suppress(TooOld):  # a short retention removed the version that was being read
        await hierarchy.create_array(call.dataset, call.path, document)
        return resp.OK
    raise changing.ArrayChangedError


async def array_info_command(call: ArrayCommand) -> bytes:
    async def read(seen: ReadView, blobs: list[Blob | None]) -> resp.Value:
        return await hierarchy.describe_array_or_group(call.dataset, seen, call.path, blobs[0])

    return resp.encode(
        await call.dataset.read_consistently(NEWEST, [layout.metadata_key(call.path)], read), call.protocol
    )


async def version_history(call: ArrayCommand) -> bytes:
    _require_whole_dataset(call)
    options = _parse_options(call.words, ("COUNT",))
    count = _parse_number(options["COUNT"], "COUNT", HISTORY_MAX) if "COUNT" in options else HISTORY_MAX + 1
    if not count:  # see Dataset.register_for_pruning
        if (await call.dataset.pin_view()).birth:
            await call.dataset.register_for_pruning()
        return b"*0\r\n"
    await _require_dataset(call)
    rows = await call.dataset.history(count)
    if len(rows) > HISTORY_MAX:
        raise ArrayError(f"ERR the dataset has more than {HISTORY_MAX} versions: use COUNT")
    return resp.encode([[*row] for row in rows], call.protocol)


async def _prune_versions(call: ArrayCommand) -> None:
    """Starts to prune the dataset, and waits for the end for at most PRUNE_SHARE of the deadline."""
    pruning = call.process.tasks.start(call.process.prune_old_versions(call.dataset.name))
    await asyncio.wait([pruning], timeout=derive_timeouts(call.process.begin.deadline_ms).silence_ms / 1000)


async def set_retention(call: ArrayCommand) -> bytes:
    _require_whole_dataset(call)
    period_ms = 1000 * _parse_number(call.words[0], "the number of seconds", KEEP_S_MAX)
    await call.dataset.set_retention(await _require_dataset(call), period_ms)
    await _prune_versions(call)
    return resp.OK


async def array_drop_command(call: ArrayCommand) -> bytes:
    if not call.path:
        try:
            view = await _require_dataset(call)
        except ArrayError as error:
            if error.code != "DAMAGED":
                raise
            view = ReadView()
        await call.dataset.drop(view)
        await _prune_versions(call)
        return resp.OK
    with suppress(TooOld):  # a short retention removed the version that was being read
        await hierarchy.drop_array_or_group(call.dataset, call.path)
        return resp.OK
    raise changing.ArrayChangedError


COMMANDS: dict[bytes, Callable[[ArrayCommand], Awaitable[bytes]]] = {
    b"array.create": array_create_command,
    b"array.set": set_cells,
    b"array.get": get_cells,
    b"array.cells": list_cells,
    b"array.agg": aggregate_cells,
    b"array.del": delete_cells,
    b"array.info": array_info_command,
    b"array.history": version_history,
    b"array.keep": set_retention,
    b"array.drop": array_drop_command,
}


async def run_command(process: Process, argv: list[bytes], protocol: int) -> bytes:
    """Runs an ARRAY.* command, and returns its RESP reply. Raises ArrayError."""
    name, slash, path = _decode_utf8(argv[1]).partition("/")
    if slash and any(part in ("", ".", "..", layout.METADATA) or part < " " for part in path.split("/")):
        raise ArrayError(f"ERR invalid path {path[:80]!r}: name an array as DATASET/ARRAY or DATASET/GROUP/ARRAY")
    call = ArrayCommand(process, Dataset(process.client, name), path, argv[2:], protocol)
    async for _ in writing.attempts_with_backoff():
        with suppress(changing.ArrayChangedError):
            return await COMMANDS[argv[0].lower()](call)
    raise AssertionError("attempts() ends by raising")
