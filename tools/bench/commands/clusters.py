"""The commands that measure replication, failover, transactions and placement."""

from __future__ import annotations

import contextlib
import dataclasses
import json
from pathlib import Path

import click

from tools.bench import catchup as catchup_run
from tools.bench import cluster as cluster_run
from tools.bench import mirror as mirror_run
from tools.bench import pipelines as pipeline_run
from tools.bench import report
from tools.bench import startup as start_run
from tools.bench import transactions as transaction_run
from tools.bench import zones as zone_run
from tools.bench.cells import LoadSettings
from tools.bench.commands.common import (
    console,
    directory_option,
    json_option,
    main,
    report_results,
)


@main.command()
@directory_option
@click.argument("baseline", type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path))
@click.argument("workloads", nargs=-1, type=click.Choice([*transaction_run.WORKLOADS]))
@click.option("--workers", default=4, show_default=True, type=click.IntRange(1), help="Of each node.")
@click.option("--clients", default=192, show_default=True, type=click.IntRange(1))
@click.option("--turns", default=12, show_default=True, type=click.IntRange(2), help="Of each cluster.")
@click.option("--slowdown", default=10, show_default=True, type=click.IntRange(1), help="Of the nodes' clocks.")
def transactions(base: Path, baseline: Path, workloads: tuple[str, ...], **options: int) -> None:
    """Compares transactions on three nodes with those of BASELINE, a built checkout, and predicts their limit."""
    names = workloads or [*transaction_run.WORKLOADS]
    measured = transaction_run.compare(base, baseline, names, transaction_run.Options(**options))
    with contextlib.closing(measured):
        for comparison in measured:
            console.print(*transaction_run.describe(comparison), sep="\n", highlight=False)


@main.command()
@directory_option
@click.option("--workers", default=4, show_default=True, type=click.IntRange(1), help="Of each node.")
@click.option("--replicated", is_flag=True, help="Use three nodes instead of one.")
@click.option(
    "--shape",
    "shapes",
    multiple=True,
    default=[(50, 8), (50, 32), (50, 256), (1, 32)],
    show_default=True,
    type=(click.IntRange(1), click.IntRange(1, 4096)),
    help="Connections, and SETs in a pipeline.",
)
@click.option("--turns", default=12, show_default=True, type=click.IntRange(2), help="Of each order.")
def pipelines(base: Path, workers: int, replicated: bool, shapes: tuple[tuple[int, int], ...], turns: int) -> None:
    """Compares the cost of pipelined SETs in strict order with that in slot order."""
    measured = pipeline_run.compare(base, [pipeline_run.Shape(*shape) for shape in shapes], workers, replicated, turns)
    with contextlib.closing(measured):
        for line in measured:
            console.print(line, highlight=False)


@main.command()
@directory_option
def zones(base: Path) -> None:
    """Counts the round trips between zones that commands take, with balanced leaders and with leader_zones."""
    for line in zone_run.measure(base):
        console.print(line, highlight=False)


@main.command()
@directory_option
@json_option
@click.option("--rounds", default=3, show_default=True)
@click.option("--seconds", default=4.0, show_default=True, help="Per measurement.")
@click.option("--keys", default=1_000_000, show_default=True)
def cluster(base: Path, json_path: Path | None, rounds: int, seconds: float, keys: int) -> None:
    """Compares three local nodes of one worker each with three etcd members."""
    with contextlib.ExitStack() as stack:
        other = None
        try:
            other = stack.enter_context(
                cluster_run.running_etcd(base / "etcd", cluster_run.build_etcd_load_generator())
            )
        except FileNotFoundError as error:
            console.print(str(error), highlight=False)
        nodes = stack.enter_context(cluster_run.running_nodes(base / "nodes"))
        load = LoadSettings(connections=cluster_run.CLIENTS, seconds=seconds, keys=keys)
        found = cluster_run.measure(nodes, other, load, rounds, lambda row: report.print_cluster_round(console, row))
    report.print_facts(console, report.machine_facts())
    report.print_cluster_table(console, found)
    if json_path:
        facts = report.machine_facts()
        report.write_json(json_path, {"facts": facts, "figures": [dataclasses.asdict(figure) for figure in found]})


@main.command()
@directory_option
@json_option
@click.option(
    "--row",
    "names",
    multiple=True,
    metavar="ROW",
    help="killed, paused-2s, paused-10s, cut-off, worker, disk, sql-restart, sql-join or etcd. Repeat; default: all.",
)
@click.option("--times", default=3, show_default=True, type=click.IntRange(1, 30), help="Long faults: a third of this.")
@click.option("--workers", default=1, show_default=True, type=click.IntRange(1), help="Workers of each node.")
def failover(base: Path, json_path: Path | None, names: tuple[str, ...], times: int, workers: int) -> None:
    """Measures the errors and pauses that one failed node of three causes at the others, beside a killed etcd."""
    from tools.bench import failover as failover_run  # the drill's clients are slow to import

    if unknown := set(names) - set(failover_run.ROWS):
        raise click.UsageError(f"there is no row {min(unknown)!r}; choose from {', '.join(failover_run.ROWS)}")
    reasons = {row: failover_run.reason_to_omit(row) for row in names or failover_run.ROWS}
    for row in filter(reasons.get, reasons):
        console.print(f"{row} is left out: {reasons[row]}", highlight=False)
    facts, found = report.machine_facts(), []
    rows = [row for row in reasons if not reasons[row]]
    with contextlib.closing(failover_run.measure(base, rows, workers, times)) as measured:
        for one in measured:
            click.echo(f"{one.row}: {one.failed} of {one.clients} clients had errors", err=True)
            found.append(one)
            if json_path:
                report.write_json(json_path, {"facts": facts, "outcomes": [one._asdict() for one in found]})
    report.print_facts(console, facts)
    console.print(failover_run.results_table(found))


@main.command()
@directory_option
@json_option
@click.option("--mib", default=1024, show_default=True, help="Written while the member is away, in values of 1 KiB.")
def catchup(base: Path, json_path: Path | None, mib: int) -> None:
    """Measures how fast one of three nodes catches up after it was down."""
    found = catchup_run.measure(base / "nodes", mib)
    report_results(report.machine_facts() | {"MB/s": round(found.rate)}, found, json_path)


@main.command()
@directory_option
@json_option
@click.option("--rate", default=10_000, show_default=True, type=click.IntRange(1), help="SETs per second.")
@click.option("--rounds", default=7, show_default=True, type=click.IntRange(1))
@click.option("--seconds", default=4.0, show_default=True, type=click.FloatRange(0.1), help="Of each source's load.")
@click.option("--switches", default=6, show_default=True, type=click.IntRange(0))
def mirror(base: Path, json_path: Path | None, rate: int, rounds: int, seconds: float, switches: int) -> None:
    """Measures a mirror's CPU cost at the source, its lag, and the pause of writes during a switch."""
    report_results(report.machine_facts(), mirror_run.measure(base, rate, rounds, seconds, switches), json_path)


@main.command()
@directory_option
@click.option(
    "--setup", "setups", multiple=True, type=click.Choice(["1-worker", "4-workers", "3-nodes"]), help="Default: all."
)
@click.option("--clients", default=64, show_default=True, type=click.IntRange(1))
@click.option("--round-ms", default=30, show_default=True, type=click.IntRange(1, 60), help="More on a busy machine.")
@click.option("--rounds", "count", default=60, show_default=True, type=click.IntRange(1), help="Of each workload.")
def rounds(base: Path, setups: tuple[str, ...], clients: int, round_ms: int, count: int) -> None:
    """Measures transactions on slow disks and links: operations per round of the log, and rounds per pipeline."""
    from tools.bench import rounds as round_run  # imported late, because it needs hiredis

    for setup in setups or round_run.SETUPS:
        for line in round_run.measure(base, setup, clients, round_ms, count):
            console.print(line, highlight=False)


@main.command()
@click.argument("what", type=click.Choice(["pauses", "relief", "groups", "sequencer", "plan"]))
@directory_option
@click.option("--busy-percent", default=30, show_default=True, help="Sets [placement] busy_percent.")
def placement(what: str, base: Path, busy_percent: int) -> None:
    """Measures write pauses in splits and moves, the rebalancing of a busy vShard, the cost of more groups, the
    sequencer's cost with more nodes, or the time to plan for 1,000 nodes."""
    from tools.bench import placement as run  # imported late, because it needs tests/

    nodes = base / "nodes"
    runs = {
        "pauses": run.measure_write_pauses(nodes),
        "relief": run.measure_rebalancing(nodes, busy_percent),
        "plan": run.measure_plan_time(1000),
    }
    runs |= {"groups": run.measure_many_groups(nodes), "sequencer": run.measure_sequencer_cpu(nodes)}
    for line in runs[what]:
        console.print(line, highlight=False)


@main.command()
@click.option("--nodes", default=16, show_default=True, type=click.IntRange(2, 100), help="Of one worker each.")
@click.option("--seconds", default=60.0, show_default=True, help="Length of the measurement.")
@directory_option
@json_option
def rest(nodes: int, seconds: float, base: Path, json_path: Path | None) -> None:
    """Measures the CPU and memory use of each node of an idle local cluster."""
    found = start_run.measure_idle_cluster(str(base), nodes, seconds, console.print)
    for name, figures in found.items():
        console.print(f"{name:20} median {figures['median']:7.2f}  largest {figures['largest']:7.2f}")
    if json_path:
        json_path.write_text(json.dumps(found, indent=1))
