"""The group of the benchmarks' commands, and the options and output that they share."""

from __future__ import annotations

import contextlib
import dataclasses
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from tools.bench import ratios as ratio_run
from tools.bench import report
from tools.bench.cells import BenchCommand, Measurement
from tools.bench.servers import Server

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


def report_results(facts: dict[str, Any], found: Any, json_path: Path | None) -> None:
    """Prints the run's conditions and results, and writes them to `json_path` if one is given."""
    figures = dataclasses.asdict(found)
    report.print_facts(console, facts | figures)
    if json_path:
        report.write_json(json_path, {"facts": facts, "figures": figures})
