"""Reads a node's HTTP port and its metrics."""

import urllib.error
import urllib.request

from prometheus_client.parser import text_string_to_metric_families

from tests.process.node import Node


def get(one: Node, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{one.http_port}{path}", timeout=10) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def values(one: Node) -> dict[tuple[str, str], float]:
    """Returns the node's metrics, by name and the value of the first label."""
    families = text_string_to_metric_families(get(one, "/metrics")[1])
    return {(s.name, next(iter(s.labels.values()), "")): s.value for family in families for s in family.samples}


def total(found: dict[tuple[str, str], float], name: str) -> float:
    return sum(value for (sample, _), value in found.items() if sample == name)
