"""The messages between a worker and its index process, and between index processes by way of their workers. Data
only."""

from __future__ import annotations

from typing import Any

from msgspec import Raw, Struct

from nodedb_node.native.index import QueryCondition, ResultOptions
from workers.engines.search.lexicon import Lexicon
from workers.engines.search.page import Page
from workers.engines.search.page import Value as Value
from workers.engines.search.schema import Fence, Schema
from workers.sidecar.wire import Share

UNKNOWN = "TRYAGAIN the index has just been created or dropped: try again in a moment"
UNSHARED = "TRYAGAIN the index is being divided among the workers: try again in a moment"
NOT_HELD = "ERR the index does not hold the values of a field"  # internal: retry by reading the documents

# ---- from the worker ----


class OpenIndexes(Struct, frozen=True, tag="open"):
    """Sets the current indexes by their slot in the change feed, which never changes for an index. Answer: null."""

    indexes: dict[int, Schema]
    fences: list[Fence] = []
    lexicon: Lexicon = Lexicon()
    vshards: bytes = b""  # all that the worker can have
    workers: int = 1  # of this node


class RunCommand(Struct, frozen=True, tag="ask"):
    """A client's command. Answer: its reply, as bytes; with `reads_documents`, FT.SEARCH may give a Page instead."""

    index: int  # the index's number
    argv: list[bytes]
    resp: int
    timeout_ms: int
    level: int  # the cluster's apply level
    usual_ms: int  # the default query timeout; 0 = timeout_ms
    vshards: bytes  # a bitmap of the vShards that this process answers for
    others: list[Share]
    reads_documents: bool = False  # the worker completes a page itself
    since_us: int = 0  # the query's start, if it reads this node's replicas; 0 if it reads the leaders
    is_shared: bool = False  # `vshards` includes those of the other workers that share the process
    usual_dialect: int = 2


class CompletePage(Struct, frozen=True, tag="complete"):
    """Has the index process read a page's documents, which the worker could not do quickly. Answer: the reply, as
    bytes."""

    asked: RunCommand
    page: Page


class PeerQuery(Struct, frozen=True, tag="part"):
    """Runs another index process's request, encoded as msgpack, on these vShards. Answer: msgpack."""

    question: bytes
    vshards: bytes


class Rescan(Struct, frozen=True, tag="rescan"):
    """All rows of a full index are about to be sent again, or (done) have been. Answer: null."""

    index: int  # the index's number
    done: bool


class Poll(Struct, frozen=True, tag="poll"):
    """Reports the indexes whose scans have ended. Answer: the number of indexed vectors in each vShard."""

    built: list[int]


ToIndex = OpenIndexes | RunCommand | CompletePage | PeerQuery | Rescan | Poll

# ---- from the index process ----


class Scatter(Struct, frozen=True, tag="scatter"):
    """Sends a request to the index processes of other workers. Answer: their replies."""

    index: int  # the index's number
    question: bytes
    shares: list[Share]
    since_us: int  # as in RunCommand


class FetchDocuments(Struct, frozen=True, tag="fetch"):
    """Reads documents. Answer: lists of their positions in `keys`, each with a DocumentBatch."""

    index: int  # the index's number
    keys: list[bytes]
    fingerprints: list[float]  # of each key when it matched; empty if the documents are not to be compared
    selections: list[list[bytes] | None]  # lists of fields to read; None selects all
    since_us: int  # as in RunCommand


class DocumentBatch(Struct, frozen=True, array_like=True):
    """The first `count` of the requested documents, read at one instant."""

    count: int
    contents: list[Raw]  # for each selection, at least `count` documents: csrc/groups/vshard/search_documents.h
    changed: bytes = b""  # the records of those whose fingerprints differ: csrc/search/record.h


class FenceCrossing(Struct, frozen=True, array_like=True):
    """A document that came into a fence, or left it."""

    fence: str
    vshard: int
    key: bytes
    enters: bool


class PublishCrossings(Struct, frozen=True, tag="crossed"):
    """Publishes the geofence crossings of documents that are led here. Answer: null."""

    crossings: list[FenceCrossing]


class ResendRows(Struct, frozen=True, tag="refill"):
    """Requests all rows of indexes that ran out of memory, to be sent between two Rescans. Answer: null."""

    indexes: list[int]  # the indexes' numbers


class StartOwnProcess(Struct, frozen=True, tag="leave"):
    """Asks a guest to fill a process of its own, and then to close this stream. Answer: null."""


ToWorker = Scatter | FetchDocuments | PublishCrossings | ResendRows | StartOwnProcess

# ---- between workers ----


class QueryIndex(Struct, frozen=True, tag="search"):
    """Queries a worker's index process about its share, once it has all earlier changes. Answer: its reply."""

    index: int
    question: bytes
    share: Share
    since_us: int = 0  # as in RunCommand; only within a node


class SyncIndex(Struct, frozen=True, tag="syncindex"):
    """Has a worker of this node bring the shared index process up to date with its share. Answer: null."""

    index: int
    share: Share
    since_us: int  # as in RunCommand


class RunQuery(Struct, frozen=True, tag="run"):
    """Has a worker of another node run a client's command, if it can without waiting for a build. Answer: the reply."""

    index: int
    argv: list[bytes]
    resp: int
    share: Share


class GetIndexProgress(Struct, frozen=True, tag="look"):
    """Requests an index's backfill progress and statistics. Answer: Progress (workers/engines/search/info.py)."""

    index: int
    share: Share


class ReadMatches(Struct, frozen=True, tag="matches"):
    """Reads documents at the worker that has them. Answer: DocumentBatch."""

    wanted: FetchDocuments
    share: Share


class ReadDocuments(Struct, frozen=True, tag="read"):
    """Like ReadMatches, for documents without fingerprints. Answer: the contents of one selection."""

    keys: bytes
    names: bytes
    share: Share


# ---- between index processes ----

AS_IT_IS, STEM = -1, -2
HITS_MAX = 1_000_000  # the most hits that a search may request
ROWS_MAX = 1_000_000  # the most rows that an aggregation may have
TERMS_MAX = 1_000_000  # the most terms that FT.TAGVALS and FT.SPELLCHECK may list


class Pattern(Struct, frozen=True, array_like=True):
    """A term lookup in each process: an exact term, all words with a stem, or (how >= 0) a pattern."""

    how: int
    text: bytes
    head: int = 0  # length of the prefix that identifies a tag's field
    most: int = TERMS_MAX + 1  # limit per process; the first terms overall are among those returned


class TermStats(Struct, frozen=True, array_like=True):
    """Term statistics: the numbers of documents and words, and the document frequency of each pattern's terms."""

    documents: int = 0
    words: int = 0
    terms: list[dict[bytes, int]] = []
    may_grow: bool = False  # the index has recently gained terms, and may gain more before the next round

    @property
    def average_length(self) -> float:
        """The average number of words per document."""
        return self.words / self.documents if self.documents else 1.0


class CountTerms(Struct, frozen=True, tag="count"):
    """Collects the term statistics of these patterns. Answer: TermStats."""

    index: int
    patterns: list[Pattern]


class FindHits(Struct, frozen=True, tag="find"):
    """Runs a query's conditions in one process. Answer: TopHits."""

    index: int
    conditions: list[QueryCondition]
    wanted: ResultOptions
    beside: int = -1  # a field whose values come with the hits
    reach: int = 0  # the number of candidates in an HNSW search; 0 = exact search
    scorer: int = 0  # ND_SCORER_…
    may_divide: bool = False  # `reach` is the default, and not the user's choice
    divided_among: int = 1  # the processes that share the effort


SHAPE = 100  # the op of a shape condition, which each process resolves to keys; its `low` indexes RELATIONS
RELATIONS = ("WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT", "THERE")  # THERE: documents that have any shape


class Hit(Struct, frozen=True, array_like=True):
    """A document that matches a query."""

    key: bytes
    score: float
    order: Value  # the document's sort value
    beside: Value = None
    fingerprint: float = 0.0  # of its indexed fields


class TopHits(Struct, frozen=True, array_like=True):
    """The number of matches, and the top hits."""

    total: int
    hits: list[Hit]


class Aggregate(Struct, frozen=True, tag="aggregate"):
    """Finds the matching documents, and runs the first steps of an aggregation on them. Answer: PartialAggregate."""

    index: int
    conditions: list[QueryCondition]
    wanted: ResultOptions
    fields: list[int]  # the indexed fields to load as columns
    scorer: int
    keys: bool  # also load the documents' keys
    argv: list[bytes]  # the command's arguments after the query
    steps: int  # the number of steps that may run in each process
    json_texts: bool  # `fields` has texts of JSON documents; the answer may be the error NOT_HELD
    fingerprints: bool = False  # also load the documents' fingerprints


class PackedColumn(Struct, frozen=True, array_like=True):
    """A column of doubles, or of u32 positions in `values`."""

    name: bytes
    data: bytes
    values: list[Any] | None  # numbers, bytes, nulls and lists of them


class PackedTable(Struct, frozen=True, array_like=True):
    """Rows as columns (table.py)."""

    size: int
    columns: list[PackedColumn]


class PartialAggregate(Struct, frozen=True, array_like=True):
    """One process's number of matches, and its rows after the local steps of an aggregation."""

    total: int
    table: PackedTable


class ReadCursor(Struct, frozen=True, tag="cursor"):
    """Runs FT.CURSOR READ, or FT.CURSOR DEL if `count` is negative. Answer: the reply, as bytes."""

    index: int
    number: int
    count: int
    resp: int


class GetIndexStats(Struct, frozen=True, tag="measure"):
    """Reads an index's statistics. Answer: IndexStats."""

    index: int


class IndexStats(Struct, frozen=True, array_like=True):
    """The statistics of an index in one process."""

    documents: int
    terms: int
    bytes: int
    refused: int
    full: bool
    held: int  # documents of all vShards that the process has, replicas too
    drawn: int = 0  # the number of vectors in HNSW graphs


class ValidateShape(Struct, frozen=True, tag="judge"):
    """Validates a shape. Answer: null, or an error."""

    index: int
    shape: str
    earth: bool


Question = CountTerms | FindHits | Aggregate | GetIndexStats
PartQuestion = Question | ReadCursor | ValidateShape
