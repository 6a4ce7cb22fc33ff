"""A real Prometheus writes to three nodes while one is killed, and a second one gets the same results through them."""

import json
import random
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.clients import remoteread, remotewrite
from tests.process.cluster import three_nodes
from tests.process.node import Node, wait_for
from tools.support.ports import free_ports

PROGRAM = Path(__file__).resolve().parents[2] / "build/prometheus/usr/bin/prometheus"
pytestmark = [
    pytest.mark.process,
    pytest.mark.cluster,
    pytest.mark.skipif(not PROGRAM.exists(), reason="needs Prometheus, which tools/setup --full unpacks"),
]
RULES = {"infinite": "vector(1) / 0", "undefined": "vector(0) / 0", "ending": "vector(time() % 2) < 1"}
QUERIES = (
    "rate(prometheus_http_requests_total[1m])",
    "histogram_quantile(0.9, rate(prometheus_http_request_duration_seconds_bucket[1m]))",
    '{__name__=~"go_.*", quantile!~"0|1"}',
    '{job="own", __name__!="up"}',
    *RULES,
)


@contextmanager
def prometheus(directory: Path, port: int, configuration: dict[str, Any]) -> Iterator[None]:
    directory.mkdir()
    (directory / "prometheus.yml").write_text(json.dumps(configuration))
    argv = [
        PROGRAM,
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address=127.0.0.1:{port}",
        "--web.enable-remote-write-receiver",
    ]
    with subprocess.Popen(argv, cwd=directory) as process:
        try:
            wait_for(lambda: is_ready(port), "Prometheus", 60)
            yield
        finally:
            process.kill()


def is_ready(port: int) -> bool:
    try:
        return httpx.get(f"http://127.0.0.1:{port}/-/ready", verify=False).is_success
    except httpx.TransportError:
        return False


def evaluate(port: int, query: str, **span: float) -> list[Any]:
    place = f"http://127.0.0.1:{port}/api/v1/{'query_range' if span else 'query'}"
    answer = httpx.get(place, params={"query": query, **span}, timeout=90, verify=False).json()
    assert answer["status"] == "success" and "warnings" not in answer, answer
    return answer["data"]["result"]


def wait_for_newer_samples(port: int) -> None:
    """Waits for a scrape and for an evaluation of the rules that begin at least two seconds from now."""
    later = time.time() + 2
    query = f"timestamp(up) > {later} and on() timestamp(infinite) > {later}"
    wait_for(lambda: evaluate(port, query), "newer samples", 120)


def test_a_second_prometheus_reads_what_the_first_wrote(tmp_path: Path) -> None:
    rules = [{"record": name, "expr": expression} for name, expression in RULES.items()]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "all", "rules": rules}]}))
    with three_nodes(tmp_path) as cluster:
        first, second = free_ports(1), free_ports(1)
        write, read = (f"http://127.0.0.1:{cluster.port(node, 1)}/api/v1" for node in (1, 2))
        in_order = {"batch_send_deadline": "200ms", "max_shards": 1}
        writer = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(tmp_path / "rules.yml")],
            "scrape_configs": [{"job_name": "own", "static_configs": [{"targets": [f"127.0.0.1:{first}"]}]}],
            "remote_write": [{"url": f"{write}/write?retention=1d", "queue_config": in_order}],
        }
        reader = {"remote_read": [{"url": f"{read}/read", "read_recent": True}]}
        with prometheus(tmp_path / "first", first, writer), prometheus(tmp_path / "second", second, reader):
            wait_for_newer_samples(second)
            start = int(time.time())
            cluster.signal(3, signal.SIGKILL)
            wait_for_newer_samples(first)
            for query in QUERIES:
                wait_for(lambda query=query: evaluate(first, query), query, 60)
            span = {"start": start, "end": time.time(), "step": 0.25}
            wait_for_newer_samples(second)
            for query in QUERIES:
                assert evaluate(second, query, **span) == evaluate(first, query, **span), query
            assert not evaluate(first, "prometheus_remote_storage_samples_failed_total > 0")


def test_streamed_chunks_have_the_bytes_that_prometheus_makes(tmp_path: Path) -> None:
    chance, port = random.Random(1), free_ports(1)
    ts = int(time.time()) // 7200 * 7_200_000  # Prometheus cuts its chunks at these times
    steps = [1, 8193, 1, 8194, 2, 65_538, 2, 524_290, 1, 524_290, 1, *chance.choices([1000, 1000, 1003], k=17)]
    values = [0.0, 0.0, 1.0, 3.0, 2.0, -5e-324, 5e-324, 0.0, 5e-324, remoteread.NAN, remotewrite.STALE, float("inf")]
    samples = [
        (ts := ts + step, value)
        for step, value in zip(steps, values + [chance.random() for _ in range(16)], strict=True)
    ]
    body = remotewrite.request_v1(({"__name__": "same"}, samples))
    with Node(tmp_path).start() as node, prometheus(tmp_path / "witness", port, {}):
        answers = []
        for store in node.http_port, port:
            place = f"http://127.0.0.1:{store}/api/v1/write"
            httpx.post(place, content=body, headers=remotewrite.FIRST, verify=False).raise_for_status()
            [(_, _, [chunk])] = remoteread.frames(store, [("__name__", "=", "same")])
            *bounds, data = remoteread.fields(chunk, 1, 2, 3, 4)
            answers.append((bounds, data.rstrip(b"\0")))
        assert answers[0] == answers[1]
