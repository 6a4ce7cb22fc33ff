"""docs/metrics.md and docs/alerts.yml are what the registry makes of them, and every alert has its paragraph."""

import re
from functools import cache
from pathlib import Path

import pytest

from nodedb_node.admin import registry
from nodedb_node.config_sources import resolve
from nodedb_node.errors import RETRYABLE, Kind
from tools.docs import alerts, dashboard, metrics

DOCS = Path(__file__).resolve().parents[2] / "docs"
AGAIN = "run: python -m tools.docs"


def test_metrics_document() -> None:
    assert (DOCS / "metrics.md").read_text() == metrics.document(), AGAIN


def test_alert_rules() -> None:
    assert (DOCS / "alerts.yml").read_text() == alerts.document(), AGAIN


def test_dashboard() -> None:
    assert (DOCS / "dashboard.json").read_text() == dashboard.document(), AGAIN


@pytest.mark.parametrize("panel", dashboard.PANELS, ids=lambda panel: panel.title)
def test_a_panel_is_sound(panel: dashboard.Panel) -> None:
    """Its metrics are served, with the labels that it sums by and names."""
    served = {
        f"{m.exposed_name}_bucket" if m.kind is registry.MetricType.HISTOGRAM else m.exposed_name: m
        for m in registry.ALL
    }
    used = [served[name] for name in re.findall(r"nodedb_\w+", panel.expr)]
    known = {"instance", "le"} | {label for metric in used for label in metric.labels}
    summed = re.findall(r"\w+", " ".join(re.findall(r"by \((.*?)\)", panel.expr)))
    assert used and {*summed, *re.findall(r"\{\{(\w+)\}\}", panel.legend)} <= known
    assert panel.expr.count("(") == panel.expr.count(")") and panel.expr.count("{") == panel.expr.count("}")


def test_the_example_of_a_configuration_is_one() -> None:
    text = (DOCS / "node.toml").read_text()
    assert resolve(text, "node.toml", {}, {}).log.format == "json"
    assert len(text.splitlines()) <= 20


def test_every_metric_is_in_a_part_of_the_document() -> None:
    assert [metric for _, part in metrics.PARTS for metric in part] == list(registry.ALL)


@pytest.mark.parametrize("alert", alerts.ALERTS, ids=lambda alert: alert.name)
def test_an_alert_is_sound(alert: alerts.Alert) -> None:
    exposed = {metric.exposed_name for metric in registry.ALL}
    histograms = {
        metric.exposed_name + part
        for metric in registry.ALL
        if metric.kind is registry.MetricType.HISTOGRAM
        for part in ("_bucket", "_sum", "_count")
    }
    used = set(re.findall(r"nodedb_\w+", alert.expr))
    assert used <= exposed | histograms
    assert used or alert.name == "NodedbNotAnswering"
    assert alert.expr.count("(") == alert.expr.count(")")
    labels = set(re.findall(r"\$labels\.(\w+)", alert.summary))
    known = {label for metric in registry.ALL if metric.exposed_name in alert.expr for label in metric.labels}
    assert labels <= known


@pytest.mark.parametrize("alert", alerts.ALERTS, ids=lambda alert: alert.name)
def test_an_alert_is_explained(alert: alerts.Alert) -> None:
    assert f"### {alert.name}\n" in (DOCS / "runbook.md").read_text()


def test_alert_names_are_unique() -> None:
    assert len({alert.name for alert in alerts.ALERTS}) == len(alerts.ALERTS)


def test_the_map_of_parts_names_files_that_exist() -> None:
    root = DOCS.parent
    rows = [line.split(" | ") for line in (DOCS / "internals/modules.md").read_text().splitlines()]
    rows = [row for row in rows if len(row) >= 5 and row[0].strip("| ").isdigit()]
    code = [name for row in rows for name in row[3].split(", ")]
    tests = [name for row in rows for name in row[4].split(", ")]
    assert len(rows) > 30
    assert [name for name in code if not (root / name).exists() and not (root / "nodedb_node" / name).exists()] == []
    assert [name for name in tests if not (root / "tests" / name).exists()] == []


@cache
def proven() -> set[str]:
    """Ids of faults and parts that tests say to prove."""
    kinds = (".py", ".c", ".toml")
    texts = [path.read_text() for path in (DOCS.parent / "tests").rglob("*") if path.suffix in kinds]
    lines = [line for text in texts for line in re.findall(r"^(?:#|/\*) Proves: ([\w, ]+)", text, re.MULTILINE)]
    return {one.strip() for line in lines for one in line.split(",")}


def test_every_fault_has_a_test_and_one_id() -> None:
    ids = re.findall(r"^\| ([A-Z]\d+[a-z]?) \|", (DOCS / "internals/faults.md").read_text(), re.MULTILINE)
    assert len(ids) > 50 and len(set(ids)) == len(ids)
    assert set(ids) ^ {one for one in proven() if not one.startswith("M")} == set()


def test_every_part_is_listed_and_what_works_has_a_test() -> None:
    works, _, planned = (DOCS / "internals/modules.md").read_text().partition("## Not implemented")
    here, later = (re.findall(r"^\| (\d+) \|", part, re.MULTILINE) for part in (works, planned))
    assert sorted(int(row) for row in here + later) == list(range(1, 47))
    assert {f"M{row}" for row in here} ^ {one for one in proven() if one.startswith("M")} == set()


def test_the_table_of_errors_is_that_of_the_code() -> None:
    """errors.md tells clients to retry exactly the errors that errors.py calls retryable."""
    text = (DOCS / "errors.md").read_text().partition("## Errors that clients receive")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `-([A-Z]+)[^|]*\|[^|]*\| (Yes|No)", text, re.MULTILINE)
    told = {word: again == "Yes" for word, again in rows}
    table = {kind.name: kind.name in RETRYABLE for kind in Kind if kind.value.startswith(kind.name)}
    assert told == {name: again for name, again in table.items() if name != "NOPROTO"}
