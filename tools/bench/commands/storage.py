"""The commands that measure disks, memory, large and aged stores, and a node's start."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import click

from tools.bench import aged as aged_run
from tools.bench import large as large_run
from tools.bench import memory as memory_run
from tools.bench import ratios as ratio_run
from tools.bench import real_size, report
from tools.bench import snapshot as snapshot_run
from tools.bench import startup as start_run
from tools.bench import volume as volume_run
from tools.bench.cells import LoadSettings, Measurement
from tools.bench.commands.common import (
    console,
    directory_option,
    json_option,
    main,
    report_results,
    running_servers,
)
from tools.bench.servers import NodeServer, RedisServer, repository_root
from tools.support.cluster import ROOT
from tools.support.volume import unavailable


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
