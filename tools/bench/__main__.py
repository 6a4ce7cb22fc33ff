"""The command line of the benchmarks: python -m tools.bench NAME."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from tools.bench import aged as aged_run
from tools.bench import applications as application_run
from tools.bench import catchup as catchup_run
from tools.bench import checkpoint as checkpoint_run
from tools.bench import cluster as cluster_run
from tools.bench import families as family_run
from tools.bench import graph as graph_run
from tools.bench import groups as groups_run
from tools.bench import lanes as lane_run
from tools.bench import large as large_run
from tools.bench import memory as memory_run
from tools.bench import mirror as mirror_run
from tools.bench import oltp as oltp_run
from tools.bench import paired as paired_run
from tools.bench import pauses as pause_run
from tools.bench import profile as profile_run
from tools.bench import ratios as ratio_run
from tools.bench import real_size, report
from tools.bench import scaling as scaling_run
from tools.bench import snapshot as snapshot_run
from tools.bench import sql as sql_run
from tools.bench import startup as start_run
from tools.bench import transactions as transaction_run
from tools.bench import volume as volume_run
from tools.bench import zones as zone_run
from tools.bench.cells import BenchCommand, LoadSettings, Measurement
from tools.bench.scaling_clients import WORKLOADS as SCALING_WORKLOADS
from tools.bench.servers import NodeServer, RedisServer, Server, fill_keys, repository_root
from tools.support.cluster import ROOT
from tools.support.volume import unavailable

Command = Callable[..., Any]

console = Console(width=170)


def scratch_directory(ctx: click.Context, _: click.Parameter, parent: Path) -> Path:
    """Makes a directory below --dir, which is removed when the command ends."""
    return Path(ctx.with_resource(tempfile.TemporaryDirectory(prefix="bench-", dir=parent)))


directory_option = click.option(
    "--dir",
    "base",
    type=click.Path(path_type=Path),
    default=Path(tempfile.gettempdir()),
    show_default=True,
    callback=scratch_directory,
    help="Where both servers' data directories are made: one file system for both.",
)
json_option = click.option(
    "--json", "json_path", type=click.Path(path_type=Path), help="Also write the results to this file."
)
CELL_NAMES = [cell.name for cell in ratio_run.PLAIN_CELLS]


def add_measurement_options(command: Command) -> Command:
    """Adds the options that choose the commands to measure, the number of rounds and their length."""
    names = click.Choice(CELL_NAMES, case_sensitive=False)
    for option in (
        click.option("--keys", default=1_000_000, show_default=True),
        click.option("--seconds", default=4.0, show_default=True, help="Per measurement."),
        click.option("--rounds", default=7, show_default=True),
        click.option("--cell", "names", multiple=True, type=names, default=CELL_NAMES, help="Repeat; default: all."),
    ):
        command = option(command)
    return command


def bench_commands_named(names: tuple[str, ...]) -> tuple[BenchCommand, ...]:
    return tuple(cell for cell in ratio_run.PLAIN_CELLS if cell.name in names)


@click.group()
def main() -> None:
    """Runs benchmarks. Nothing else should use the machine meanwhile."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the servers end with the bench


def print_progress(one: Measurement) -> None:
    report.print_progress(console, one)


@contextlib.contextmanager
def running_servers(*servers: Server) -> Iterator[None]:
    """Start the servers, and leave neither processes nor data behind."""
    try:
        for server in servers:
            server.start()
        yield
    finally:
        for server in servers:
            server.erase()


@main.command()
@directory_option
@json_option
@add_measurement_options
@click.option("--workers", default=1, show_default=True, help="Workers of the node.")
@click.option("--connections", default=50, show_default=True)
@click.option("--value-bytes", default=64, show_default=True)
@click.option("--threads", default=0, help="Threads of redis-benchmark (0: its plain single-threaded mode).")
@click.option("--cluster", is_flag=True, help="Also the cells where the client speaks cluster to the worker ports.")
@click.option("--self-test", is_flag=True, help="redis-server against itself: shows the noise of this machine.")
@click.option("--option", "options", multiple=True, help="One more word on the node's command line; repeat.")
@click.option("--plot", type=click.Path(path_type=Path), help="Write a picture of the ratios.")
def ratios(
    base: Path,
    json_path: Path | None,
    names: tuple[str, ...],
    rounds: int,
    seconds: float,
    keys: int,
    workers: int,
    connections: int,
    value_bytes: int,
    threads: int,
    cluster: bool,
    self_test: bool,
    options: tuple[str, ...],
    plot: Path | None,
) -> None:
    """Compares the median rates of SET and GET with redis-server's, at pipeline depths 1 and 32."""
    load = LoadSettings(connections, value_bytes, keys, seconds, threads)
    cells = bench_commands_named(names) + (ratio_run.CLUSTER_CELLS if cluster else ())
    redis = RedisServer("redis", base / "redis")
    node = node_under_test(base, workers, list(options), self_test)
    with running_servers(redis, node):
        for server in (redis, node):
            fill_keys(server.port, keys, value_bytes)
        facts: dict[str, Any] = report.machine_facts() | {
            "node": node.describe(),
            "redis": redis.describe(),
            "client mode": "shared port, plain client" + (", and cluster client on worker ports" if cluster else ""),
            "load": f"{connections} connections, {value_bytes} B values, {keys:,} keys",
        }

        def save_results(so_far: list[Measurement]) -> None:
            facts["rounds"] = f"{so_far[-1].round} of {seconds} s a cell"
            if json_path:
                made = ratio_run.compare_commands(so_far, node.name, redis.name, ratio_run.targets_for_workers(workers))
                report.write_json(json_path, ratio_run.as_json(made, so_far, facts, workers))

        found = ratio_run.measure(node, redis, cells, load, rounds, print_progress, save_results)
    rows = ratio_run.compare_commands(found, node.name, redis.name, ratio_run.targets_for_workers(workers))
    report.print_facts(console, facts)
    report.print_rows(console, rows, node.name, redis.name)
    if plot:
        report.plot_ratios(plot, rows, found, facts["node"])


@main.command()
@directory_option
@json_option
@click.option("--rounds", default=3, show_default=True)
@click.option("--seconds", default=2.0, show_default=True, help="Per measurement.")
@click.option("--large", default=1_000_000, show_default=True, help="Elements of the large collections.")
@click.option("--tries", default=4, show_default=True, help="Attempts at a measurement that other load disturbs.")
def families(base: Path, json_path: Path | None, rounds: int, seconds: float, large: int, tries: int) -> None:
    """Compares the median rates of hash, set, sorted set and list commands with redis-server's."""
    load = LoadSettings(keys=1000, seconds=seconds, tries=tries)
    redis = RedisServer("redis", base / "redis")
    node = node_under_test(base, 1, [], False)
    with running_servers(redis, node):
        for server in (redis, node):
            family_run.fill_collections(server, large)
        facts = report.machine_facts() | {"node": node.describe(), "redis": redis.describe()}
        found = ratio_run.measure(
            node, redis, family_run.bench_commands(large), load, rounds, print_progress, lambda _: None
        )
    rows = ratio_run.compare_commands(found, node.name, redis.name)
    report.print_facts(console, facts)
    report.print_rows(console, rows, node.name, redis.name)
    if json_path:
        report.write_json(json_path, ratio_run.as_json(rows, found, facts, 1))


@main.command()
@directory_option
@json_option
@click.option("--row", "names", multiple=True, type=click.Choice([*application_run.ROWS]), help="Repeat; default: all.")
@click.option("--runs", default=3, show_default=True, type=click.IntRange(1))
@click.option("--seconds", default=2.0, show_default=True, type=click.FloatRange(0.1), help="Of one measurement.")
def applications(base: Path, json_path: Path | None, names: tuple[str, ...], runs: int, seconds: float) -> None:
    """Compares unmodified RQ, Celery, Dramatiq and BullMQ, and commands on random keys, with redis-server."""
    rows = [row for name, row in application_run.ROWS.items() if name in names or not names]
    facts, samples = report.machine_facts(), []
    with contextlib.closing(application_run.measure(base, rows, runs, seconds)) as measured:
        for one in measured:
            console.print(str(one), highlight=False)
            samples.append(one)
            if json_path:
                report.write_json(json_path, {"facts": facts, "samples": [*map(dataclasses.asdict, samples)]})
    report.print_facts(console, facts)
    console.print(application_run.details_table(rows, samples))
    console.print(application_run.summary_table(rows, samples))


@main.command()
@directory_option
@click.argument("baseline", type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path))
@click.argument("workloads", nargs=-1, required=True, type=click.Choice(application_run.WORKLOADS))
@click.option("--workers", default=4, show_default=True, type=click.IntRange(1))
@click.option("--turns", default=30, show_default=True, type=click.IntRange(2), help="Of each server.")
@click.option("--replicated", is_flag=True, help="Three nodes of each version, with the clients at one.")
def paired(base: Path, baseline: Path, workloads: tuple[str, ...], workers: int, turns: int, replicated: bool) -> None:
    """Compares CPU time and throughput with those of BASELINE, a built checkout, in short alternating turns."""
    with contextlib.closing(paired_run.compare(base, baseline, workers, replicated, workloads, turns)) as measured:
        console.print(f"{'':9}{'CPU ÷ baseline':20}{'rate ÷ baseline':20}rate ÷ Redis")
        for workload, *figures in measured:
            cells = (f"{median:.2f} ({low:.2f}–{high:.2f})".ljust(20) for low, median, high in figures)
            console.print(f"{workload:9}{''.join(cells)}", highlight=False)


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
def zones(base: Path) -> None:
    """Counts the round trips between zones that commands take, with balanced leaders and with leader_zones."""
    for line in zone_run.measure(base):
        console.print(line, highlight=False)


@main.command()
@directory_option
@json_option
@click.option(
    "--workers",
    "worker_counts",
    multiple=True,
    type=click.IntRange(1),
    help="Repeat; default: 1, 2, 4 … up to the number of cores.",
)
@click.option(
    "--cluster", "cluster_sizes", multiple=True, type=click.IntRange(1), help="Also three nodes of N workers."
)
@click.option("--load", "names", multiple=True, type=click.Choice([*SCALING_WORKLOADS]), help="Repeat; default: all.")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1))
@click.option("--seconds", default=2.0, show_default=True, type=click.FloatRange(0.1), help="Per measurement.")
@click.option("--keys", default=100_000, show_default=True, type=click.IntRange(5))
@click.option("--connections", default=50, show_default=True, type=click.IntRange(1), help="SQL takes at most 90.")
@click.option("--threads", default=1, show_default=True, help="Client processes for each node.")
@click.option("--tries", default=4, show_default=True, help="Attempts at a measurement that other load disturbs.")
def scaling(
    base: Path,
    json_path: Path | None,
    worker_counts: tuple[int, ...],
    cluster_sizes: tuple[int, ...],
    names: tuple[str, ...],
    rounds: int,
    **settings: Any,
) -> None:
    """Measures throughput and CPU time per command by the number of workers, to choose that number for a host."""
    counts = sorted({*worker_counts}) or scaling_run.worker_counts(len(os.sched_getaffinity(0)))
    names = names or tuple(SCALING_WORKLOADS)
    load = LoadSettings(**settings)
    facts = report.machine_facts()
    samples = []
    with contextlib.ExitStack() as stack:
        setups = [stack.enter_context(scaling_run.running_node(base, count)) for count in counts]
        setups += [stack.enter_context(scaling_run.running_cluster(base, count)) for count in sorted({*cluster_sizes})]
        for setup in setups:
            scaling_run.prepare(setup, names, load)
        for sample in scaling_run.measure(setups, names, load, rounds):
            click.echo(sample)
            samples.append(sample)
            if json_path:
                report.write_json(json_path, {"facts": facts, "measurements": [*map(dataclasses.asdict, samples)]})
    report.print_facts(console, facts)
    console.print(scaling_run.results_table(samples))


@main.command()
@directory_option
@json_option
@click.option("--workers", multiple=True, type=click.IntRange(1), default=(1, 4, 15), help="Repeat; default: 1, 4, 15.")
@click.option("--seconds", default=4.0, show_default=True, type=click.FloatRange(1), help="Per measurement.")
@click.option("--load", "names", multiple=True, type=click.Choice([*volume_run.LOADS]), help="Repeat; default: all.")
@click.option("--runs", default=5, show_default=True, type=click.IntRange(1))
def volume(
    base: Path, json_path: Path | None, workers: tuple[int, ...], seconds: float, names: tuple[str, ...], runs: int
) -> None:
    """Compares numbers of workers with Redis on a volume of 3,000 IOPS, 125 MB/s and 1 ms. Needs root."""
    if unavailable():
        raise click.ClickException(unavailable())
    found, loads = [], [volume_run.LOADS[name] for name in names or volume_run.LOADS]
    for one in volume_run.measure(base, sorted(set(workers)), loads, runs, seconds):
        console.print(f"{one.server}, {one.load}: {one.per_s:,.0f} per s")
        found.append(one)
    console.print(volume_run.results_table(found))
    if json_path:
        report.write_json(json_path, {"facts": report.machine_facts(), "results": [one._asdict() for one in found]})


@main.command()
@directory_option
@json_option
@click.option("--workers", multiple=True, type=click.IntRange(1), default=(1, 15), help="Repeat; default: 1, 15.")
@click.option("--page-bytes", "sizes", multiple=True, default=("auto",), help="Repeat; default: auto.")
@click.option("--kvrocks", metavar="PROGRAM", help="Measures this Kvrocks too.")
@click.option("--postgresql", type=click.Path(path_type=Path, exists=True), help="The directory with its initdb.")
@click.option("--only", default="", metavar="TEXT", help="Measures only the servers with this in their name.")
@click.option("--part", "parts", multiple=True, type=click.Choice(aged_run.PARTS), help="Repeat; default: all.")
@click.option("--keys", default=4_000_000, show_default=True, type=click.IntRange(1000))
@click.option("--seconds", default=300.0, show_default=True, type=click.FloatRange(1), help="Of writes, at least.")
@click.option("--slowdown", default=1, type=click.IntRange(1), help="Runs the volume so many times slower.")
def aged(
    base: Path,
    json_path: Path | None,
    workers: tuple[int, ...],
    sizes: tuple[str, ...],
    kvrocks: str | None,
    postgresql: Path | None,
    only: str,
    parts: tuple[str, ...],
    keys: int,
    seconds: float,
    slowdown: int,
) -> None:
    """Measures sustained writes, a reboot and cold reads of an aged store on a cloud volume. Needs root."""
    if unavailable():
        raise click.ClickException(unavailable())
    servers = [one for one in aged_run.list_servers(base, workers, sizes, kvrocks, postgresql) if only in one.name]
    if not servers:
        raise click.UsageError(f"no server has {only!r} in its name")
    found: dict[str, aged_run.Figures] = {}
    for server in servers:
        for figures in aged_run.measure(server, parts or aged_run.PARTS, keys, seconds, slowdown):
            found.setdefault(server.name, {}).update(figures)
            click.echo("\n".join(f"{server.name}: {name}: {value:,.2f}" for name, value in figures.items()), err=True)
    console.print(aged_run.results_table(found))
    if json_path:
        report.write_json(json_path, {"facts": report.machine_facts(), "results": found})


@main.command()
@json_option
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path, exists=True))
def merge(json_path: Path | None, paths: tuple[Path, ...]) -> None:
    """Combines the --json files of several `ratios` runs into one table. The runs need equal numbers of workers."""
    runs = [json.loads(path.read_text()) for path in paths]
    if len({run["workers"] for run in runs}) != 1:
        raise click.UsageError("the runs differ in their number of workers")
    found = ratio_run.merge_runs([Measurement(**one) for one in run["measurements"]] for run in runs)
    ours, base = dict.fromkeys(one.server for one in found)  # the node is measured first
    facts = runs[0]["facts"] | {"rounds": "; ".join(run["facts"]["rounds"] for run in runs)}
    workers = runs[0]["workers"]
    rows = ratio_run.compare_commands(found, ours, base, ratio_run.targets_for_workers(workers))
    report.print_facts(console, facts)
    report.print_rows(console, rows, ours, base)
    if json_path:
        report.write_json(json_path, ratio_run.as_json(rows, found, facts, workers))


@main.command()
@directory_option
@json_option
@add_measurement_options
@click.option("--workers", "worker_counts", multiple=True, default=(1, 2), show_default=True, help="Repeat for more.")
@click.argument("a", type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True))
@click.argument("b", type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True))
def ab(
    base: Path,
    json_path: Path | None,
    names: tuple[str, ...],
    rounds: int,
    seconds: float,
    keys: int,
    worker_counts: tuple[int, ...],
    a: Path,
    b: Path,
) -> None:
    """Compares two built checkouts: B's median rates and CPU time per command, divided by A's."""
    load, runs = LoadSettings(keys=keys, seconds=seconds), []
    for workers in worker_counts:
        trees = {"A": a, "B": b}
        pair = [NodeServer(name, base / name, workers=workers, tree=tree) for name, tree in trees.items()]
        with running_servers(*pair):
            for server in pair:
                fill_keys(server.port, keys, load.value_bytes)
            described = {server.name: f"{server.tree}: {server.describe()}" for server in pair}
            facts: dict[str, Any] = report.machine_facts() | described
            cells = bench_commands_named(names)

            def save_results(so_far: list[Measurement], facts: dict[str, Any] = facts, workers: int = workers) -> None:
                if json_path:
                    made = ratio_run.as_json(ratio_run.compare_commands(so_far, "B", "A"), so_far, facts, workers)
                    report.write_json(json_path, {"runs": [*runs, made]})

            found = ratio_run.measure(pair[1], pair[0], cells, load, rounds, print_progress, save_results)
        rows = ratio_run.compare_commands(found, "B", "A")
        report.print_facts(console, facts)
        report.print_rows(console, rows, "B", "A")
        runs.append(ratio_run.as_json(rows, found, facts, workers))


@main.command()
@directory_option
@json_option
@click.option("--workers", default=1, show_default=True)
@click.option("--fraction", default=0.5, show_default=True, help="Share of the node's peak SET rate.")
@click.option("--seconds", default=40.0, show_default=True)
@click.option("--dirty-mib", default=16, show_default=True, help="Changed rows that start a checkpoint.")
@click.option("--keys", default=1_000_000, show_default=True)
def checkpoint(
    base: Path, json_path: Path | None, workers: int, fraction: float, seconds: float, dirty_mib: int, keys: int
) -> None:
    """Measures the p99 of SET and the event loop's delay while checkpoints run."""
    load = LoadSettings(keys=keys)
    node = NodeServer("node", base / "node", workers=workers)
    node.environment["NODEDB_STORE_DIRTY_BYTES_MAX"] = str(dirty_mib << 20)
    with running_servers(node):
        fill_keys(node.port, keys, load.value_bytes)
        facts = report.machine_facts() | {"node": node.describe(), "dirty_mib": dirty_mib}
        report_results(facts, checkpoint_run.measure(node, fraction, seconds, load), json_path)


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
@directory_option
@json_option
@click.option("--mib", default=1024, show_default=True, type=click.IntRange(64), help="Size of the group.")
@click.option("--vshard-mib", default=16.0, show_default=True, type=click.FloatRange(0.01), help="Of 128 at most.")
@click.option("--value-bytes", default=1024, show_default=True, type=click.IntRange(0))
@click.option("--checkout", default=ROOT, type=click.Path(exists=True, path_type=Path), help="The build to measure.")
def snapshot(base: Path, json_path: Path | None, mib: int, vshard_mib: float, value_bytes: int, checkout: Path) -> None:
    """Measures how fast a joining node receives one group's snapshot, and how much it writes."""
    found = snapshot_run.measure(base / "nodes", mib, vshard_mib, value_bytes, checkout.resolve())
    report_results(report.machine_facts() | found.facts, found, json_path)


@main.command()
@directory_option
@json_option
@click.option("--workers", default=1, show_default=True)
@click.option("--keys", default=1_000_000, show_default=True)
def memory(base: Path, json_path: Path | None, workers: int, keys: int) -> None:
    """Compares the memory used for keys, at rest and during checkpoints, with redis-server's."""
    redis = RedisServer("redis", base / "redis")
    node = NodeServer("node", base / "node", workers=workers)
    with running_servers(redis, node):
        facts = report.machine_facts() | {"node": node.describe(), "redis": redis.describe()}
        found = memory_run.measure(node, redis, LoadSettings(keys=keys))
        report_results(facts | {"steady ratio": found.steady_ratio, "peak ratio": found.peak_ratio}, found, json_path)


@main.command()
@directory_option
@click.option("--budget-mib", default=256, show_default=True, type=click.IntRange(2), help="All sizes follow from it.")
@click.option("--seconds", default=4.0, show_default=True, type=click.FloatRange(0.1), help="Of each timed load.")
@click.option("--delay-us", default=1000, show_default=True, type=click.IntRange(1), help="A read of the slow disk.")
@click.option("--only", multiple=True, type=click.Choice(large_run.PARTS), help="Repeat; default: all.")
@click.option("--steady", type=click.FloatRange(0.01), metavar="MINUTES", help="Run a steady load instead.")
@click.option("--keys", type=click.IntRange(real_size.PARTS), help="Fill a default node with so many instead.")
@click.option("--value-bytes", default=1000, show_default=True, type=click.IntRange(12), help="With --keys.")
@click.option("--checkout", type=click.Path(exists=True, path_type=Path), help="With --keys: run its build.")
def large(
    base: Path,
    budget_mib: int,
    seconds: float,
    delay_us: int,
    only: tuple[str, ...],
    steady: float | None,
    keys: int | None,
    value_bytes: int,
    checkout: Path | None,
) -> None:
    """Measures cold reads, absent keys, expiry and bytes written, with ten times as much data as memory. --steady exits
    with 1 if memory or disk use grows while the live data stays constant. Needs 5 GB of disk. --keys measures the
    writes of a node that fills up, a restart after a kill, a SCAN and a backup."""
    if keys:
        tree = checkout.resolve() if checkout else repository_root()
        for line in real_size.measure(base / "real-size", tree, real_size.Rows(keys, value_bytes)):
            click.echo(line)
        return
    if checkout:
        raise click.UsageError("--checkout applies only with --keys")
    plan = large_run.RunSize(budget_mib, seconds, delay_us)
    if steady:
        sys.exit(not large_run.run_steady_load(base, plan, steady, click.echo))
    for line in large_run.measure(base, plan, only or large_run.PARTS):
        click.echo(line)


@main.command()
@directory_option
@click.option("--nodes", default=1, show_default=True)
@click.option("--workers", default=2, show_default=True, help="Workers of each node.")
@click.option("--rows", default=1_000_000, show_default=True, help="Rows of each of the two large tables.")
@click.option("--samples", default=10_000_000, show_default=True, help="Samples of all 1,000 series.")
@click.option("--rounds", default=9, show_default=True)
def sql(base: Path, nodes: int, workers: int, rows: int, samples: int, rounds: int) -> None:
    """Measures aggregates and joins over hashes and time series, and the p99 of concurrent GETs."""
    for one in sql_run.measure(base, nodes, workers, rows, samples, rounds):
        told = f"{one.ms:6.0f} ms {one.cpu_ms:6.0f} ms of CPU, p99 of GET {one.p99:4.1f} ×"
        console.print(f"{one.name:12} {one.error or told}  {sql_run.STATEMENTS[one.name]}", highlight=False)


@main.command()
@directory_option
@click.option(
    "--baseline",
    type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True),
    help="A built checkout to compare with too.",
)
@click.option(
    "--workload", "names", multiple=True, type=click.Choice([*oltp_run.WORKLOADS]), help="Repeat; default: all."
)
@click.option("--workers", default=2, show_default=True, type=click.IntRange(1))
@click.option("--clients", default=4, show_default=True, type=click.IntRange(1))
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1))
@click.option("--scale", default=1.0, show_default=True, type=click.FloatRange(0.01), help="Of the work in a round.")
def oltp(
    base: Path, baseline: Path | None, names: tuple[str, ...], workers: int, clients: int, rounds: int, scale: float
) -> None:
    """Compares the CPU time of a transaction of pgbench or sysbench, and of a row of COPY, with PostgreSQL's."""
    results = oltp_run.compare(base, baseline, names or [*oltp_run.WORKLOADS], workers, clients, rounds, scale)
    try:
        with contextlib.closing(results):
            for workload, cpu_ms, ratios in results:
                others = (f"{ratio:6.2f} × {name} ({cpu_ms[name]:.3f} ms)" for name, ratio in ratios.items())
                console.print(f"{workload:16}{cpu_ms['checkout']:8.3f} ms of CPU", *others, highlight=False)
    except oltp_run.BenchFailed as error:
        raise click.ClickException(str(error)) from None


@main.command()
@directory_option
@click.option("--nodes", default=1, show_default=True)
@click.option("--workers", default=2, show_default=True, help="Workers of each node.")
@click.option("--mib", default=256, show_default=True, help="Size of the array.")
@click.option("--tiles", default=100_000, show_default=True, help="Tiles of the large commit.")
@click.option("--operations", default=10_000, show_default=True, help="Random operations, compared with numpy.")
@click.option("--rounds", default=3, show_default=True)
def arrays(base: Path, nodes: int, workers: int, mib: int, tiles: int, operations: int, rounds: int) -> None:
    """Compares arrays with zarr on local files, and measures aggregates and the p99 of concurrent GETs."""
    from tools.bench import arrays as array_run  # zarr is slow to import

    for line in array_run.measure(base, nodes, workers, mib, tiles, operations, rounds):
        console.print(line, highlight=False)


@main.command()
@directory_option
@click.option(
    "--redis",
    "program",
    type=click.Path(path_type=Path, exists=True, dir_okay=False, resolve_path=True),
    required=True,
    help="The redis-server of Redis 8.",
)
@click.option("--members", default=40_000, show_default=True, type=click.IntRange(5000))
@click.option("--dimension", default=384, show_default=True)
@click.option("--queries", default=1000, show_default=True)
def vectors(base: Path, program: Path, members: int, dimension: int, queries: int) -> None:
    """Compares the latency and recall of VSIM on a large vector set with Redis 8's, on one worker with one client."""
    from tools.bench import vectors as vector_run  # numpy is slow to import

    for line in vector_run.measure(base, program, members, dimension, queries):
        console.print(line, highlight=False)


@main.command()
@directory_option
@click.option("--nodes", default=1, show_default=True, help="Nodes of the cluster.")
@click.option("--workers", default=2, show_default=True, help="Workers of each node.")
@click.option("--people", default=100_000, show_default=True, help="Nodes of the graph; each has ten edges.")
@click.option(
    "--falkordb",
    type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True),
    help="A directory with redis-server and falkordb.so. Default: that of the package falkordblite or falkordb-bin.",
)
def graph(base: Path, nodes: int, workers: int, people: int, falkordb: Path | None) -> None:
    """Compares the CPU time of graph loading, queries, merges and algorithms with FalkorDB's."""
    if not (programs := falkordb or graph_run.installed_falkordb()):
        raise click.UsageError("install falkordblite or falkordb-bin, or give --falkordb")
    console.print(f"{'':32} {'nodedb-node':>12} {'FalkorDB':>12} {'ratio':>7}")
    for row in graph_run.measure(base, programs, nodes, workers, people):
        console.print(row, highlight=False)


@main.command()
@directory_option
@click.option(
    "--postgresql",
    required=True,
    type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True),
    help="The directory with initdb and postgres. For neighbours it must have pgvector.",
)
@click.option(
    "--only",
    multiple=True,
    type=click.Choice(["words", "neighbours", "rows", "django", "ordered"]),
    help="Default: all.",
)
@click.option("--scale", default=1.0, show_default=True, help="Of 200,000 documents, 40,000 vectors and 500,000 rows.")
@click.option("--rounds", default=5, show_default=True, help="Each sends 200 queries to each server.")
@click.option(
    "--other",
    type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True),
    help="For ordered: another built checkout, whose reads by key and inserts are compared.",
)
@click.option("--grows", is_flag=True, help="For ordered: also use a table with ten times the rows.")
def queries(
    base: Path, postgresql: Path, only: tuple[str, ...], scale: float, rounds: int, other: Path | None, grows: bool
) -> None:
    """Compares the median latency of text search, vector search and SQL statements with PostgreSQL's."""
    from tools.bench import queries as query_run  # psycopg is slow to import

    for line in query_run.measure(base, postgresql, only or [*query_run.KINDS, "ordered"], scale, rounds, other, grows):
        console.print(line, highlight=False, soft_wrap=True)


@main.command()
@click.option(
    "--postgresql",
    required=True,
    type=click.Path(path_type=Path, exists=True, file_okay=False, resolve_path=True),
    help="The directory with initdb and postgres.",
)
@click.option("--only", default="", help="A regular expression for the names. Default: all.")
@click.option("--rows", default=20_000, show_default=True)
def signatures(postgresql: Path, only: str, rows: int) -> None:
    """Compares the CPU time of each SQL operator, cast and function with PostgreSQL's."""
    from tools.bench import signatures as signature_run  # duckdb is slow to import

    for line in signature_run.measure(postgresql, only, rows):
        click.echo(line)


@main.command()
@directory_option
@click.option("--documents", default=100_000, show_default=True)
@click.option("--workers", default=2, show_default=True, help="The node's workers, and DuckDB's threads.")
@click.option("--rounds", default=50, show_default=True)
def aggregate(base: Path, documents: int, workers: int, rounds: int) -> None:
    """Compares the median time of two FT.AGGREGATE queries with DuckDB's on the same columns."""
    from tools.bench import aggregate as aggregate_run  # DuckDB is slow to import

    for line in aggregate_run.measure(base, documents, workers, rounds):
        console.print(line, highlight=False)


@main.command()
@directory_option
@click.option("--lists", type=Path, default="/var/lib/apt/lists", show_default=True, help="Where apt keeps its lists.")
@click.option("--documents", default=15_000, show_default=True)
@click.option("--titles", default=600, show_default=True, help="Titles in each half.")
@click.option("--half", type=click.Choice(["tuning", "reported"]), default="reported", show_default=True)
@click.option("--workers", default=2, show_default=True)
@click.option("--other", type=Path, help="Another built checkout, whose ranking and latency are compared.")
def ranking(base: Path, lists: Path, documents: int, titles: int, half: str, workers: int, other: Path | None) -> None:
    """Compares how well FT.SEARCH and tantivy find the descriptions of Debian's packages by their titles."""
    from tools.bench import ranking as ranking_run  # only this one needs tantivy

    corpus = ranking_run.read_corpus(lists, documents, titles, half == "tuning")
    for line in ranking_run.measure(base, corpus, workers, other):
        console.print(line, highlight=False)


@main.command()
@click.option("--busy", default=64, show_default=True, help="Groups that all propose 1 KiB in every turn.")
@click.option("--turns", default=500, show_default=True)
@click.option("--idle", default=1000, show_default=True, help="Groups in which nothing happens.")
@click.option("--seconds", default=20, show_default=True, help="Simulated time.")
def groups(busy: int, turns: int, idle: int, seconds: int) -> None:
    """Measures the CPU time of many Raft groups in one of three simulated processes, without disk and network."""
    turn = groups_run.measure_busy_groups(busy, turns)
    rest = groups_run.measure_idle_groups(idle, seconds)
    console.print(f"{turn.groups} busy groups, 3 nodes, 1 KiB each: {turn.leader_us_per_turn / 1000:.2f} ms per turn")
    console.print(
        f"{rest.groups} idle groups, {rest.led} of them led here: {rest.core_percent:.3f} % of a core, "
        f"{rest.messages_per_peer:.0f} messages/s to and from each peer"
    )


@main.command()
@directory_option
@json_option
@click.option("--workers", default=1, show_default=True)
@click.option("--keys", default=1_000_000, show_default=True)
@click.option("--starts", default=5, show_default=True)
@click.option("--idle-seconds", default=10.0, show_default=True)
def start(base: Path, json_path: Path | None, workers: int, keys: int, starts: int, idle_seconds: float) -> None:
    """Measures the time of a first start and of restarts, and the CPU use of an idle node."""
    node = NodeServer("node", base / "node", workers=workers)
    try:
        found = start_run.measure(node, LoadSettings(keys=keys), starts, idle_seconds)
        report_results(report.machine_facts() | {"node": node.describe()}, found, json_path)
    finally:
        node.erase()


@main.command()
@directory_option
@json_option
@click.option("--workers", default=1, show_default=True)
@click.option("--keys", default=1_000_000, show_default=True)
@click.option("--seconds", default=5.0, show_default=True)
@click.option("--top", default=25, show_default=True, help="Functions to list.")
@click.option("--redis", "of_redis", is_flag=True, help="Profile redis-server instead.")
@click.option("--cell", "names", multiple=True, type=click.Choice(CELL_NAMES), default=CELL_NAMES)
def profile(
    base: Path,
    json_path: Path | None,
    workers: int,
    keys: int,
    seconds: float,
    top: int,
    of_redis: bool,
    names: tuple[str, ...],
) -> None:
    """Profiles the workers with perf while each command is benchmarked."""
    load = LoadSettings(keys=keys, seconds=seconds)
    node = NodeServer("node", base / "node", workers=workers)
    server = RedisServer("redis", base / "redis") if of_redis else node
    with running_servers(server):
        fill_keys(server.port, keys, load.value_bytes)
        for cell in bench_commands_named(names):
            pids = [server.pid] if of_redis else node.worker_pids()
            report_results({}, profile_run.measure(server, pids, cell, load, top), json_path)


def report_results(facts: dict[str, Any], found: Any, json_path: Path | None) -> None:
    """Prints the run's conditions and results, and writes them to `json_path` if one is given."""
    figures = dataclasses.asdict(found)
    report.print_facts(console, facts | figures)
    if json_path:
        report.write_json(json_path, {"facts": facts, "figures": figures})


def node_under_test(base: Path, workers: int, options: list[str], self_test: bool) -> Server:
    if self_test:
        return RedisServer("redis2", base / "redis2")
    return NodeServer("node", base / "node", workers=workers, options=options)


@main.command()
@click.option("--rounds", default=3, show_default=True)
@click.option("--seconds", default=3.0, show_default=True, help="Per measurement.")
@click.option("--case", "cases", multiple=True, default=(*lane_run.CASES, "reconnect"), help="Repeat; default: all.")
@click.option("--veth", is_flag=True, help="Also between two network namespaces, 1500 B; needs root.")
@click.option(
    "--others-max", default=lane_run.OTHERS_ANY, help="Percent of a core; cells in which others took more are repeated."
)
@json_option
def lanes(
    rounds: int, seconds: float, cases: tuple[str, ...], veth: bool, others_max: float, json_path: Path | None
) -> None:
    """Compares QUIC lanes with TLS over TCP: throughput, round trips, messages, heartbeats and reconnects."""
    found = lane_run.run(rounds, seconds, cases, veth, others_max, console.print)
    for place, by_case in found.items():
        for case, by_kind in by_case.items():
            for kind, figures in by_kind.items():
                shown = "  ".join(f"{name} {value:.1f}" for name, value in figures.items())
                console.print(f"{place:9} {case:10} {kind:8} {shown}", soft_wrap=True)
    if json_path:
        json_path.write_text(json.dumps(found, indent=1))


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


@main.command()
@directory_option
def pauses(base: Path) -> None:
    """Measures how long clients wait during failures. Exits with 1 if a wait exceeds its bound."""
    missed = False
    for pause in pause_run.run(base):
        missed |= pause.seconds > pause.bound_s
        console.print(f"{pause.what:70} {1000 * pause.seconds:7.1f} ms, at most {1000 * pause.bound_s:.0f}")
    sys.exit(int(missed))


if __name__ == "__main__":
    main()
