"""Parses a node's /metrics: totals over its workers, and percentiles of histograms between two scrapes.

It reads the public exposition like any monitoring system and knows nothing of the node's memory.
"""

from __future__ import annotations

import time
import urllib.request
from dataclasses import dataclass, field

from prometheus_client.parser import text_string_to_metric_families

SCRAPE_SECONDS_MAX = 5.0


@dataclass(frozen=True)
class ScrapedMetrics:
    moment: float
    """CLOCK_MONOTONIC when the answer had arrived."""
    values: dict[str, dict[str, float]] = field(default_factory=dict)
    """The workers' metrics, by name (without the prefix nodedb_) and then by worker."""
    buckets: dict[str, dict[str, dict[float, float]]] = field(default_factory=dict)
    """The cumulative counts of histograms, by name, worker and bucket bound."""

    def total(self, name: str) -> float:
        return sum(self.values.get(name, {}).values())


def scrape(http_port: int) -> ScrapedMetrics:
    with urllib.request.urlopen(f"http://127.0.0.1:{http_port}/metrics", timeout=SCRAPE_SECONDS_MAX) as answer:
        text = answer.read().decode()
    found = ScrapedMetrics(time.monotonic())
    for family in text_string_to_metric_families(text):
        for one in family.samples:
            core, name = one.labels.get("core"), one.name.removeprefix("nodedb_")
            if core is None:
                continue
            if name.endswith("_bucket"):
                bounds = found.buckets.setdefault(name.removesuffix("_bucket"), {}).setdefault(core, {})
                bounds[float(one.labels["le"])] = one.value
            else:
                found.values.setdefault(name, {})[core] = one.value
    return found
