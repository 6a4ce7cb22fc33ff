"""nodedb-bench: the load test's command line. Does I/O: terminal and files."""

from __future__ import annotations

import io
import os
import secrets
import sys
from collections.abc import Callable, Sequence
from importlib.resources import files
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec import Struct

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.loadtest import compare, mixes, text
from nodedb_node.loadtest.check.clients import CheckPlan
from nodedb_node.loadtest.check.run import run_check
from nodedb_node.loadtest.latency import decode_histogram
from nodedb_node.loadtest.report import render_page
from nodedb_node.loadtest.result import Result, decode
from nodedb_node.loadtest.run import Plan, Progress, run
from nodedb_node.loadtest.server import Door
from nodedb_node.native.load import ORDERS

ORDER_NAMES = [name for name in ORDERS if name != "sequential"]
OUTPUT = click.Path(path_type=Path, dir_okay=False)
CHECK_GAP_S = 0.004  # about as long as a commit, so commands arrive while earlier ones are in every stage
Command = Callable[..., Any]


class DefaultRunGroup(click.Group):
    """A command group whose default subcommand is `run`, as in nodedb-bench HOST:PORT."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0] != "--help" and args[0] not in self.commands:
            args = ["run", *args]
        return super().parse_args(ctx, args)


@click.group("nodedb-bench", cls=DefaultRunGroup)
def cli() -> None:
    """Load tests for servers that speak the Redis protocol.

    Start with `nodedb-bench HOST:PORT`. `nodedb-bench run --help` lists the options."""


def combine_click_options(*made: Callable[[Command], Command]) -> Callable[[Command], Command]:
    """Several options as one decorator, in the order of the help."""

    def decorate(command: Command) -> Command:
        for option in reversed(made):
            command = option(command)
        return command

    return decorate


workload_options = combine_click_options(
    click.option(
        "-m",
        "--mix",
        default="cache",
        show_default=True,
        help=f"{', '.join(mixes.MIXES)}; or weights, such as get=90,set=10.",
    ),
    click.option(
        "--command",
        "commands",
        multiple=True,
        metavar="TEXT",
        help='A command to send instead of a mix, such as "ZADD __key__ __int__ __data__". Repeatable.',
    ),
    click.option("-r", "--keys", type=click.IntRange(1, 1 << 31), help="Number of keys."),
    click.option("-k", "--distribution", "order", type=click.Choice(ORDER_NAMES), help="Distribution of key accesses."),
    click.option(
        "--theta", type=click.FloatRange(0.01, 0.9999), default=0.99, show_default=True, help="Skew of zipf and latest."
    ),
    click.option("-d", "--data", metavar="BYTES", help="Value size: 100, a range 64-1024, or weights 64:90,4096:10."),
    click.option("--seed", type=click.IntRange(1), help="Random seed, to repeat the same keys and data."),
)
load_options = combine_click_options(
    click.option("-c", "--clients", type=click.IntRange(1, 100_000), default=50, show_default=True),
    click.option(
        "-P",
        "--pipeline",
        type=click.IntRange(1, 10_000),
        default=1,
        show_default=True,
        help="Requests in flight per client.",
    ),
    click.option(
        "-n", "--requests", type=click.IntRange(1), help="Stop after this many requests instead of --seconds."
    ),
    click.option("-s", "--seconds", type=click.FloatRange(0.1, 86_400), default=10.0, show_default=True),
    click.option("--rate", "rates", metavar="N,...", help="Send this many requests per second, regardless of replies."),
    click.option("--knee", is_flag=True, help="Find the highest rate that the server sustains."),
    click.option(
        "--checkpoints",
        type=click.IntRange(1),
        metavar="N",
        help="Fill the node's store, and run until it has finished N checkpoints per worker.",
    ),
    click.option("--poisson", is_flag=True, help="Send at random intervals instead of evenly."),
    click.option(
        "--warm-up",
        type=click.FloatRange(0),
        default=1.0,
        show_default=True,
        help="Warm-up seconds, which are not measured.",
    ),
    click.option(
        "--processes", type=click.IntRange(1, 256), help="Load generator processes (default: one per two cores)."
    ),
    click.option("--verify", is_flag=True, help="Check at the end that no acknowledged write was lost."),
    click.option("--keep", is_flag=True, help="Do not delete the keys afterwards."),
)
connection_options = combine_click_options(
    click.option("-u", "--user", default="", help="User name. The password is read from $REDISCLI_AUTH."),
    click.option("--tls", is_flag=True, help="Connect with TLS; --cacert, --cert and --insecure imply it."),
    click.option("--cacert", "ca", metavar="FILE", default="", help="CA to trust (default: the system's)."),
    click.option("--cert", metavar="FILE", default="", help="Client certificate."),
    click.option("--key", metavar="FILE", default="", help="Private key of the client certificate."),
    click.option("--insecure", is_flag=True, help="Do not verify the server's certificate."),
)
output_options = combine_click_options(
    click.option("--json", "json_path", type=OUTPUT, help="Save the full result as JSON."),
    click.option("--report", "report_path", type=OUTPUT, help="Write an HTML report."),
    click.option("--hgrm", "hgrm_path", type=OUTPUT, help="Write the percentiles in HdrHistogram's format."),
)


class OutputPaths(Struct, frozen=True):
    """The files to which the result is written."""

    json: Path | None
    report: Path | None
    hgrm: Path | None


@cli.command("run")
@click.argument("address", metavar="[HOST:]PORT", default="127.0.0.1:6379")
@workload_options
@load_options
@click.option("--cluster", is_flag=True, help="Send each command to the owner of its key.")
@connection_options
@output_options
def run_load_test(
    address: str, json_path: Path | None, report_path: Path | None, hgrm_path: Path | None, **given: Any
) -> int:
    """Put load on the server at PORT and report the results.

    Its keys have their own prefix and are deleted afterwards. Exits with 1 if acknowledged writes are missing."""
    (door,) = take_doors([address], given)
    rates = parse_rates(given.pop("rates"))
    result = run(Plan(door=door, rates=rates, **{k: v for k, v in given.items() if v is not None}), show_progress)
    if sys.stderr.isatty():
        click.echo("\r\x1b[K", err=True, nl=False)
    for line in text.format_text_report(result):
        click.echo(line)
    save_result(result, OutputPaths(json_path, report_path, hgrm_path))
    return 1 if result.verified and result.verified.wrong else ExitCode.OK.value


@cli.command("check")
@click.argument("addresses", metavar="[HOST:]PORT...", nargs=-1, required=True)
@click.option("-s", "--seconds", type=click.FloatRange(0.1, 86_400), default=60.0, show_default=True)
@click.option("--pipelines", type=click.IntRange(1, 64), default=4, show_default=True, help="Pipelines at each node.")
@click.option("--seed", type=click.IntRange(1), help="Random seed, to repeat the same slots and kinds of commands.")
@click.option("--keep", is_flag=True, help="Do not delete the keys afterwards.")
@click.option("--all-commands", is_flag=True, help="Also check the other commands. Databases 14 and 15 must be unused.")
@connection_options
def check_cluster(
    addresses: tuple[str, ...],
    seconds: float,
    pipelines: int,
    seed: int | None,
    keep: bool,
    all_commands: bool,
    **given: Any,
) -> int:
    """Look for lost, doubled and reordered commands while nodes fail.

    Name the nodes of one cluster, and cause the failures yourself. The keys have their own prefix and are deleted
    afterwards. Exits with 1 on a violation."""
    plan = CheckPlan(
        doors=take_doors(addresses, given),
        prefix=f"loadtest:{secrets.token_hex(4)}:",
        seed=seed or 1 + secrets.randbelow(1_000_000),
        pipelines=pipelines,
        gap_s=CHECK_GAP_S,
        all_commands=all_commands,
    )
    return ExitCode.OK.value if run_check(plan, seconds, keep) else 1


@cli.command("report")
@click.argument("saved", type=click.Path(path_type=Path))
@click.argument("page_path", metavar="HTML", type=OUTPUT)
def render_html_report(saved: Path, page_path: Path) -> int:
    """Render the HTML report of a result saved with --json."""
    save_result(load_result(saved), OutputPaths(None, page_path, None))
    return ExitCode.OK.value


@cli.command("compare")
@click.argument("a", type=click.Path(path_type=Path))
@click.argument("b", type=click.Path(path_type=Path))
def compare_results(a: Path, b: Path) -> int:
    """Compare two results saved with --json: B against A."""
    for line in compare.format_result_comparison(load_result(a), load_result(b)):
        click.echo(line)
    return ExitCode.OK.value


def load_result(path: Path) -> Result:
    try:
        return decode(path.read_bytes(), str(path))
    except OSError as error:
        raise StartError(ExitCode.NO_INPUT, f"{path} cannot be read: {error.strerror}") from error


def save_result(result: Result, to: OutputPaths) -> None:
    """Writes each requested file completely, or fails with a one-line error."""
    if to.json:
        write_file(to.json, msgspec.json.format(msgspec.json.encode(result), indent=1))
    if to.report:
        write_file(
            to.report, render_page(result, files("nodedb_node.loadtest").joinpath("report.css").read_text()).encode()
        )
    if to.hgrm and result.steps:
        merged, *others = (decode_histogram(step.histogram) for step in result.steps)
        for other in others:
            merged.add(other)
        buffer = io.BytesIO()
        merged.output_percentile_distribution(buffer, 1e6)  # in ms
        write_file(to.hgrm, buffer.getvalue())


def write_file(path: Path, data: bytes) -> None:
    try:
        path.write_bytes(data)
    except OSError as error:
        raise StartError(ExitCode.CANT_CREATE, f"{path} cannot be written: {error.strerror}") from error


def take_doors(addresses: Sequence[str], given: dict[str, Any]) -> list[Door]:
    """Removes the connection options from `given`, and applies them to each address."""
    options = {name: given.pop(name) for name in ("user", "tls", "ca", "cert", "key")}
    options["verify"] = not given.pop("insecure")
    if options["key"] and not options["cert"]:
        raise click.UsageError("--key needs --cert")
    options["tls"] = bool(options["tls"] or options["ca"] or options["cert"] or not options["verify"])
    options["password"] = os.environ.get("REDISCLI_AUTH", "")
    return [Door(host=host, port=port, **options) for host, port in map(parse_address, addresses)]


def parse_address(address: str) -> tuple[str, int]:
    """Parses HOST:PORT, [V6]:PORT, :PORT or PORT."""
    host, _, port = address.rpartition(":")
    if not port.isdecimal() or not 0 < int(port) < 65536:
        raise StartError(ExitCode.USAGE, f"{address}: expected HOST:PORT, as in 127.0.0.1:6379")
    return host.removeprefix("[").removesuffix("]") or "127.0.0.1", int(port)


def parse_rates(given: str | None) -> tuple[float, ...]:
    words = given.split(",") if given else []
    if not all(word.strip().isdecimal() and int(word) > 0 for word in words):
        raise StartError(ExitCode.USAGE, f"--rate {given}: expected positive integers, separated by commas")
    return tuple(float(word) for word in words)


def show_progress(now: Progress) -> None:
    """Redraws the progress line, if stderr is a terminal."""
    if sys.stderr.isatty():
        click.echo(f"\r\x1b[K{text.format_progress(now)}", err=True, nl=False)


def main() -> int:
    try:
        result = cli.main(prog_name="nodedb-bench", standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.ctx.get_help() if error.ctx else str(error))
        return ExitCode.USAGE.value
    except click.UsageError as error:
        command = error.ctx.command_path if error.ctx else "nodedb-bench"
        click.echo(f"nodedb-bench: {error.format_message()} (see {command} --help)", err=True)
        return ExitCode.USAGE.value
    except click.Abort:
        return 130
    except StartError as error:
        click.echo(f"nodedb-bench: {error}", err=True)
        return error.code.value
    return int(result or 0)
