"""The commands that measure the rate and CPU time of Redis's commands on one node."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import sys
from pathlib import Path
from typing import Any

import click

from tools.bench import applications as application_run
from tools.bench import families as family_run
from tools.bench import paired as paired_run
from tools.bench import pauses as pause_run
from tools.bench import profile as profile_run
from tools.bench import ratios as ratio_run
from tools.bench import report
from tools.bench import scaling as scaling_run
from tools.bench.cells import LoadSettings, Measurement
from tools.bench.commands.common import (
    CELL_NAMES,
    add_measurement_options,
    bench_commands_named,
    console,
    directory_option,
    json_option,
    main,
    print_progress,
    report_results,
    running_servers,
)
from tools.bench.scaling_clients import WORKLOADS as SCALING_WORKLOADS
from tools.bench.servers import NodeServer, RedisServer, Server, fill_keys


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


def node_under_test(base: Path, workers: int, options: list[str], self_test: bool) -> Server:
    if self_test:
        return RedisServer("redis2", base / "redis2")
    return NodeServer("node", base / "node", workers=workers, options=options)


@main.command()
@directory_option
def pauses(base: Path) -> None:
    """Measures how long clients wait during failures. Exits with 1 if a wait exceeds its bound."""
    missed = False
    for pause in pause_run.run(base):
        missed |= pause.seconds > pause.bound_s
        console.print(f"{pause.what:70} {1000 * pause.seconds:7.1f} ms, at most {1000 * pause.bound_s:.0f}")
    sys.exit(int(missed))
