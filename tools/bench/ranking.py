"""Compares the ranking of FT.SEARCH with tantivy's. The documents are the descriptions of Debian's packages without
their titles, and a query is any of a title's words. Does I/O: apt's lists, processes and sockets."""

from __future__ import annotations

import random
import re
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
import tantivy

from tools.bench.servers import NodeServer, repository_root
from tools.support.wire import Connection, ErrorReply

ENTRY = re.compile(r"^Description-en: (.*)\n((?: .*\n)+)", re.MULTILINE)
TOP, AT_ONCE, ROUNDS, TIMEOUT_S = 10, 500, 5, 120.0

Search = Callable[[list[str]], list[int]]  # returns the numbers of the best documents for any of the words


class Corpus(NamedTuple):
    texts: list[str]
    titles: dict[int, list[str]]  # the words of each query, by the number of the right document


def read_corpus(lists: Path, documents: int, titles: int, for_tuning: bool) -> Corpus:
    """Draws the documents, and one of two disjoint sets of titles. Related packages share their first paragraph, and
    only one of them is taken."""
    by_beginning = dict[str, tuple[str, str]]()
    for path in sorted(lists.glob("*_Translation-en*")):
        listed = subprocess.check_output(["/usr/lib/apt/apt-helper", "cat-file", path], encoding="utf-8")
        for title, text in ENTRY.findall(listed):
            by_beginning.setdefault(text.partition("\n .\n")[0], (title, text))
    if len(by_beginning) < documents:
        advice = "run apt-get update -o Acquire::Languages=en"
        raise click.ClickException(f"{lists} has {len(by_beginning)} of {documents} descriptions: {advice}")
    drawn = random.Random(1).sample(sorted(by_beginning.values()), documents)
    asked = range(for_tuning, documents, 2)[:titles]
    return Corpus([text for _, text in drawn], {n: re.findall(r"\w+", drawn[n][0].lower()) for n in asked})


def tantivy_search(texts: list[str]) -> Search:
    schema = tantivy.SchemaBuilder()
    schema.add_text_field("body", tokenizer_name="en_stem")
    schema.add_integer_field("number", stored=True)
    index = tantivy.Index(schema.build())
    writer = index.writer(num_threads=1)
    for number, text in enumerate(texts):
        writer.add_document(tantivy.Document(body=text, number=number))
    writer.commit()
    index.reload()
    searcher = index.searcher()

    def search(words: list[str]) -> list[int]:
        hits = searcher.search(index.parse_query(" ".join(words), ["body"]), TOP).hits
        return [searcher.doc(address)["number"][0] for _, address in hits]

    return search


def load_texts(link: Connection, texts: list[str]) -> None:
    link.call("FT.CREATE", "packages", "SCHEMA", "body", "TEXT")
    writes = [("HSET", number, "body", text) for number, text in enumerate(texts)]
    for first in range(0, len(writes), AT_ONCE):
        if refused := [one for one in link.pipeline(writes[first : first + AT_ONCE]) if isinstance(one, ErrorReply)]:
            raise RuntimeError(f"the node refused HSET: {refused[0]}")


def node_search(link: Connection, words: list[str], operator: str = "|") -> list[int]:
    return [*map(int, link.call("FT.SEARCH", "packages", operator.join(words), "NOCONTENT", "LIMIT", 0, TOP)[1:])]


def quality(search: Search, corpus: Corpus) -> tuple[float, float]:
    """Returns the share of the titles whose document comes first, and the mean reciprocal rank."""
    results = ((right, search(words)) for right, words in corpus.titles.items())
    ranks = [found.index(right) + 1 for right, found in results if right in found]
    return ranks.count(1) / len(corpus.titles), sum(1 / rank for rank in ranks) / len(corpus.titles)


def median_latencies(links: dict[str, Connection], queries: list[list[str]]) -> dict[str, float]:
    """Sends each query, as a conjunction, to all nodes in a random order."""
    rng, times = random.Random(1), {name: list[float]() for name in links}
    for words in queries * ROUNDS:
        for name in rng.sample([*links], len(links)):
            begun = time.perf_counter()
            node_search(links[name], words, " ")
            times[name].append(time.perf_counter() - begun)
    return {name: statistics.median(seconds) for name, seconds in times.items()}


def measure(directory: Path, corpus: Corpus, workers: int, other: Path | None) -> Iterator[str]:
    reference, mrr = quality(tantivy_search(corpus.texts), corpus)
    yield f"tantivy  first {reference:.3f}  MRR@{TOP} {mrr:.3f}"
    with ExitStack() as running:
        links = dict[str, Connection]()
        for name, tree in ({"node": repository_root()} | ({"other": other} if other else {})).items():
            node = NodeServer(name, directory / name, workers=workers, tree=tree)
            node.start()
            running.callback(node.stop)
            links[name] = running.enter_context(Connection(node.port, TIMEOUT_S))
            load_texts(links[name], corpus.texts)
            first, mrr = quality(partial(node_search, links[name]), corpus)
            yield f"{name:8} first {first:.3f}  MRR@{TOP} {mrr:.3f}  first ÷ tantivy {first / reference:.3f}"
        for count, kind in enumerate(("one word", "two words"), 1):
            medians = median_latencies(links, [words[-count:] for words in corpus.titles.values()])
            yield f"{kind:10}" + "  ".join(f"{name} {seconds * 1e6:.0f} µs" for name, seconds in medians.items())
