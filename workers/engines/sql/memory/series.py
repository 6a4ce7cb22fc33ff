"""Presents time series as rows with a key, a time, a value and labels. Pure.

Samples are not cached. For each query, the groups' leaders list the series, and send pages of the samples that may
match the filter (csrc/commands/series/table.h).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

from nodedb_node.partition import VSHARDS
from workers import resp
from workers.engines.sql.memory.filters import ArrowFunctionCall, filter_terms, used_columns
from workers.engines.sql.schema.table import SAMPLE, Table
from workers.sidecar.link import Refused

PAGE_SAMPLES = 20_000  # a page costs a worker less than a millisecond
PAGE_KEYS = 512
PAGE_KEY_BYTES = 1 << 17
TIME_MAX = 253_402_300_799_999  # the last timestamp, in ms: the end of the year 9999
LOWER_BOUNDS, UPPER_BOUNDS = ("equal", "greater", "greater_equal"), ("equal", "less", "less_equal")
THREE_VALUED = {*LOWER_BOUNDS, *UPPER_BOUNDS, "not_equal", "invert", "and", "or"}  # Arrow functions
Ask = Callable[[int, list[bytes]], bytes]  # the reply of a vShard's leader to nd.series with these words


def time_bounds(terms: list[Any]) -> tuple[int, int]:
    """Returns a range of times, in ms, outside which no sample meets all terms of a filter."""
    first, last = 0, TIME_MAX
    for term in terms:
        match term:
            case ArrowFunctionCall(function, [str(name), pa.TimestampScalar(value=int(micros)) as time]):
                if (name, time.type.unit) == (SAMPLE[0], "us"):
                    first = max(first, micros // 1000) if function in LOWER_BOUNDS else first
                    last = min(last, micros // 1000) if function in UPPER_BOUNDS else last
    return min(first, TIME_MAX), max(0, last)


def _only_compares_samples(term: Any) -> bool:
    """Whether the term treats a NULL time or value as unknown, unlike `value IS NULL`."""
    if not isinstance(term, ArrowFunctionCall):
        return True
    if term.function in THREE_VALUED:
        return all(map(_only_compares_samples, term.arguments))
    return used_columns([term]).isdisjoint(SAMPLE)


def _candidate_series(listed: pa.Table, condition: Any, terms: list[Any]) -> list[int]:
    """Returns the positions of the series that may have matching samples. In `listed`, times and values are NULL."""
    if not terms or not all(map(_only_compares_samples, terms)):
        return [*range(listed.num_rows)]
    met = ds.dataset(listed).to_table(columns={"met": condition}, use_threads=False)["met"]
    return list(pc.indices_nonzero(met.fill_null(True)).to_pylist())


def scan_samples(
    ask: Ask, table: Table, schema: pa.Schema, vshards: int, columns: list[str] | None, condition: Any
) -> Iterator[pa.Table]:
    """Yields the wanted columns of the matching samples. `vshards` is a bit mask that covers whole groups. Raises
    Refused."""
    filtered = used_columns(terms := filter_terms(condition))
    names = [name for name in schema.names if columns is None or name in columns or name in filtered]
    for vshard, keys, listed in _list_series(ask, table, schema, vshards):
        places = _candidate_series(listed, condition, terms)
        wanted = listed.take(pa.array(places, pa.int64()))
        for series, times, values in _fetch_pages(ask, vshard, [keys[place] for place in places], *time_bounds(terms)):
            samples = {
                SAMPLE[0]: pa.array(times * 1000, schema.field(SAMPLE[0]).type),
                SAMPLE[1]: pa.array(values, mask=np.isnan(values)),  # such as Prometheus' staleness markers
            }
            rows = pa.table({name: samples[name] if name in samples else wanted[name].take(series) for name in names})
            rows = rows if condition is None else rows.filter(condition)
            yield rows if columns is None else rows.select(columns)


def _decode_array_reply(reply: bytes) -> list[Any]:
    found = resp.decode(reply)
    if isinstance(found, resp.Error):
        raise Refused(found.text)
    assert isinstance(found, list)
    return found


def _list_series(
    ask: Ask, table: Table, schema: pa.Schema, vshards: int
) -> Iterator[tuple[int, list[bytes], pa.Table]]:
    """Yields batches of series: a vShard of their group, their keys, and rows without times and values."""
    words = [text.encode() for text in (table.prefix, *table.field_paths)]
    vshard = 0
    while vshard < VSHARDS:
        if not vshards >> vshard & 1:
            vshard += 1
            continue
        *items, behind = _decode_array_reply(ask(vshard, [b"list", b"%d" % vshard, *words]))
        if items:
            key, *labels = (
                pa.array(map(_decode_text, items[at :: len(words)]), pa.string()) for at in range(len(words))
            )
            typed = iter(labels[len(table.columns) :])
            pairs = zip(table.columns, labels, strict=False)
            labels = [pc.coalesce(next(typed), label) if column.typed_path else label for column, label in pairs]
            unknown = [pa.nulls(len(key), schema.field(name).type) for name in SAMPLE]
            yield vshard, items[:: len(words)], pa.table([key, *unknown, *labels], schema=schema)
        vshard = behind


def _fetch_pages(ask: Ask, vshard: int, keys: list[bytes], first: int, last: int) -> Iterator[tuple[Any, Any, Any]]:
    """Yields pages of samples as three arrays: positions in `keys`, times in ms, and values."""
    at, resume = 0, first
    while at < len(keys):
        some = keys[at : at + PAGE_KEYS]
        some = some[: 1 + int(np.searchsorted(np.cumsum([*map(len, some)]), PAGE_KEY_BYTES))]
        numbers = [b"%d" % number for number in (PAGE_SAMPLES, resume, first, last)]
        page = _decode_array_reply(ask(vshard, [b"page", *numbers, *some]))
        counts, times, values = map(np.frombuffer, page, ("<u4", "<i8", "<f8"))
        if len(times):
            yield np.repeat(np.arange(at, at + len(counts)), counts), times, values
        full = len(times) == PAGE_SAMPLES  # the last series continues in the next page
        at, resume = at + len(counts) - full, int(times[-1]) + 1 if full else first


def _decode_text(value: bytes | None) -> str | None:
    """Decodes UTF-8. Invalid bytes give NULL, as in other tables."""
    try:
        return None if value is None else value.decode()
    except UnicodeDecodeError:
        return None
