"""Latencies: the generator's buckets as quantiles, and as HdrHistogram, which saves and merges them. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import pairwise

from hdrh.histogram import HdrHistogram

from nodedb_node.native.load import BUCKETS, latency_bucket_lower_bounds

HOUR_NS = 3_600_000_000_000
DIGITS = 3
PERCENTILES = (50.0, 75.0, 90.0, 95.0, 99.0, 99.9, 99.99, 100.0)


@cache
def bucket_midpoints() -> tuple[int, ...]:
    """Returns the midpoint of each latency bucket, in ns."""
    starts = [*latency_bucket_lower_bounds(), HOUR_NS]
    return tuple(max(1, (low + high) // 2) for low, high in pairwise(starts))


def quantile_ms(buckets: Sequence[int], share: float) -> float:
    """Returns the latency quantile `share`, or 0 for an empty histogram."""
    wanted, passed = sum(buckets) * share, 0
    for bucket, count in enumerate(buckets):
        passed += count
        if count and passed >= wanted:
            return bucket_midpoints()[bucket] / 1e6
    return 0.0


def sum_histograms(rows: Sequence[Sequence[int]]) -> list[int]:
    """Sums the histograms of several processes or ops."""
    return [sum(column) for column in zip(*rows, strict=True)] if rows else [0] * BUCKETS


def histogram(buckets: Sequence[int]) -> HdrHistogram:
    made = HdrHistogram(1, HOUR_NS, DIGITS)
    for bucket, count in enumerate(buckets):
        if count:
            made.record_value(min(bucket_midpoints()[bucket], HOUR_NS), count)
    return made


def encode_histogram(buckets: Sequence[int]) -> str:
    """Encodes the buckets in ns, in HdrHistogram's standard format: version 2, compressed, base64."""
    text: bytes = histogram(buckets).encode()
    return text.decode()


def decode_histogram(text: str) -> HdrHistogram:
    return HdrHistogram.decode(text.encode())


def percentiles_ms(buckets: Sequence[int]) -> dict[str, float]:
    """Returns the reported percentiles, keyed by names such as "99.9"."""
    return {f"{percent:g}": round(quantile_ms(buckets, percent / 100), 6) for percent in PERCENTILES}
