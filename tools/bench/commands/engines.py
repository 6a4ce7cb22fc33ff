"""The commands that measure SQL, arrays, vectors, graphs and search."""

from __future__ import annotations

import contextlib
from pathlib import Path

import click

from tools.bench import graph as graph_run
from tools.bench import oltp as oltp_run
from tools.bench import sql as sql_run
from tools.bench.commands.common import (
    console,
    directory_option,
    main,
)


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
