"""What the operators of a running query share: its context, batches of rows, and the limit on the rows it holds.

An operator is a function from batches to batches. Those that read are lazy. Those that write take in all their rows,
make all their changes and only then return, so the graph never changes under an operator that is still reading it.
No operator changes a row or a batch that it was given, and none yields an empty batch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice

from workers.engines.graph.access import Graph, QueryEnvironment
from workers.engines.graph.cypher.profile import Profile
from workers.engines.graph.model import Edge, Entity, GraphError, Path, Value

BATCH_ROWS = 4096
FIRST_BATCH_ROWS = 256  # Batches start small, so that a LIMIT ends the query before it has read much.
ITEMS_PER_ROW = 16  # This many items of lists or paths count as one held row.

type Row = dict[str, Value]
type Batch = list[Row]
type Batches = Iterable[Batch]


@dataclass(slots=True)
class Context:
    """One execution of a query."""

    graph: Graph
    parameters: Mapping[str, Value]
    host: QueryEnvironment
    deleted: set[Entity] = field(default_factory=set)  # What DELETE has named, without the edges of its nodes.
    returns_entities: bool = False  # The result may hold nodes or edges, so it must show deleted ones as they were.
    unindexed_merges: int = 0  # The number of rows that MERGE has processed without an index.
    profile: Profile | None = None
    started_ms: int | None = None  # What `timestamp()` returns; set by its first call.

    def check_row_limit(self, rows: int) -> None:
        if rows > self.host.rows_max:
            raise GraphError(
                f"The query holds more than {self.host.rows_max} rows to sort, group, change or return; "
                "narrow it or add a LIMIT"
            )

    def is_deleted(self, entity: Entity) -> bool:
        deleted = self.deleted
        return entity in deleted or (type(entity) is Edge and (entity.source in deleted or entity.target in deleted))

    def check_not_deleted(self, entities: Iterable[Entity]) -> None:
        if self.deleted and any(map(self.is_deleted, entities)):
            raise GraphError("The query uses the properties or labels of a node or relationship that it has deleted")


# An expression: it returns a value for each row. The caller does not change the list.
type Evaluator = Callable[[Context, Batch], list[Value]]
type Step = Callable[[Context, Batches], Batches]


@dataclass(frozen=True, slots=True)
class Operator:
    name: str
    run: Step
    detail: str = ""
    branches: Sequence[Sequence[Operator]] = ()  # The operator's subplans, for EXPLAIN.
    reorders: bool = False  # The operator's output may not follow the order of its input rows.


def run_plan(plan: Sequence[Operator], context: Context, batches: Batches) -> Batches:
    for operator in plan:
        if context.profile:
            batches = context.profile.measure_operator(operator, partial(operator.run, context, batches))
        else:
            batches = operator.run(context, batches)
    return batches


def batched[Item](context: Context, items: Iterable[Item]) -> Iterator[list[Item]]:
    """Cuts items into batches, and checks the deadline before each."""
    source, size = iter(items), FIRST_BATCH_ROWS
    while batch := list(islice(source, size)):
        context.host.check_deadline()
        yield batch
        if len(batch) < size:
            return
        size = min(4 * size, BATCH_ROWS)


class RowBudget:
    """Counts what an operator keeps in memory against the query's limit."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._items = 0
        self._long: set[int] = set()  # The ids of long lists. Many rows may share one, and it counts once.

    def add(self, rows: int, values: Iterable[Value]) -> None:
        self._items += rows * ITEMS_PER_ROW
        for identity, value in {id(value): value for value in values if type(value) in (list, Path)}.items():
            length = len(value) if type(value) is list else 2 * len(value.edges)
            if identity not in self._long:
                self._items += length
                if length > BATCH_ROWS:
                    self._long.add(identity)
        self._context.check_row_limit(self._items // ITEMS_PER_ROW)

    def add_rows(self, batch: Batch) -> None:
        self.add(len(batch), chain.from_iterable(map(dict.values, batch)))


def collect_rows(context: Context, batches: Batches) -> Batch:
    """Collects all batches into one list, within the query's row limit."""
    rows: Batch = []
    holding = None
    for batch in batches:
        if rows or len(batch) > 1:  # Most queries have a single row, which is not worth counting.
            holding = holding or RowBudget(context)
            holding.add_rows(batch)
        rows += batch
    return rows


def with_row_numbers(rows: Batch, origin: str) -> Batches:
    return [[{**row, origin: position} for position, row in enumerate(rows)]] if rows else []
