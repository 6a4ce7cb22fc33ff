"""The storage of graphs against a model, with several writers, old readers, lost replies and killed processes."""

import copy
import random
from contextlib import closing

import numpy as np
import pytest
from msgspec.structs import replace

from tests.graph.memory import Process, Rows, Work, graph_of
from tests.seeds import run_seed
from workers.engines.graph import ordering
from workers.engines.graph.model import (
    PART_NODES,
    Constraint,
    Direction,
    Edge,
    EntityKind,
    GraphError,
    Index,
    IndexKind,
    Node,
    Vector,
)
from workers.engines.graph.storage import commits, ghosts, layout, lists, trees
from workers.engines.graph.storage.lifetime import sweep_deleted_graph
from workers.engines.graph.storage.store import CommitOutcome, read_anchor

NODE, EDGE = EntityKind.NODE, EntityKind.EDGE
VALUES = [1, 1.0, True, 2, "a", "word here", "word " * 80, [1, 2], [1.0, 2], [Vector(b"1234")], Vector(b"5678"), None]
INDEXES = [
    Index(IndexKind.RANGE, NODE, "A", "x"),
    Index(IndexKind.RANGE, NODE, None, "y", automatic=True),
    Index(IndexKind.RANGE, EDGE, "R", "x"),
    Index(IndexKind.FULLTEXT, NODE, "A", "x"),
    Index(IndexKind.FULLTEXT, NODE, "A", "y"),
    Index(IndexKind.FULLTEXT, EDGE, "R", "y"),
]


class Model:
    def __init__(self):
        self.labels, self.types, self.properties, self.indexes = {}, {}, {}, []

    def step(self, graph, rng):
        """One random change of both."""
        nodes, entities, draw = list(self.labels), list(self.properties), rng.random()
        values = {key: rng.choice(VALUES) for key in rng.sample("xyz", rng.randrange(3))}
        present = {key: value for key, value in values.items() if value is not None}
        if rng.random() < 0.1:
            graph.run_deferred_step()
        if draw < 0.2 or not nodes:
            if rng.random() < 0.05:  # Reaches other parts, and the next level of the indexes.
                graph._counters.next_node += -graph._counters.next_node % PART_NODES
            labels = rng.sample("AB", rng.randrange(3))
            node = graph.create_node(labels, values)
            self.labels[node], self.properties[node] = set(labels), present
        elif draw < 0.65:
            name = rng.choice("RS")
            edge = graph.create_edge(rng.choice(nodes[:2]), name, rng.choice(nodes), values)
            self.types[edge], self.properties[edge] = name, present
        elif draw < 0.78:
            entity, replace = rng.choice(entities), rng.random() < 0.3
            graph.set_properties(entity, values, replace)
            kept = {} if replace else {k: v for k, v in self.properties[entity].items() if k not in values}
            self.properties[entity] = kept | present
        elif draw < 0.85:
            node, label, on = rng.choice(nodes), rng.choice("AB"), rng.random() < 0.5
            graph.set_label(node, label, on)
            self.labels[node] = self.labels[node] | {label} if on else self.labels[node] - {label}
        elif draw < 0.97:
            doomed = rng.choices(entities, k=2)
            edges = {edge for edge in self.types if edge in doomed or edge.source in doomed or edge.target in doomed}
            before = graph.statistics.relationships_deleted
            graph.delete(doomed)
            assert graph.statistics.relationships_deleted - before == len(edges)
            for entity in {*doomed, *edges}:
                del self.properties[entity], (self.types if type(entity) is Edge else self.labels)[entity]
        elif (index := rng.choice(INDEXES)) in self.indexes:
            graph.drop_index(graph.declared_indexes()[self.indexes.index(index)])
            self.indexes.remove(index)
        else:
            graph.create_index(index, in_steps=rng.random() < 0.7)
            self.indexes.append(index)

    def covered(self, index):
        if index.entity is EDGE:
            return [edge for edge, name in self.types.items() if name == index.label]
        return [node for node, labels in self.labels.items() if index.label is None or index.label in labels]

    def compare(self, graph, newest=True):
        nodes, entities = sorted(self.labels), list(self.properties)
        parts = range(graph.node_id_limit() // PART_NODES + 1)
        for label in (None, "A", "B"):
            wanted = [node for node in nodes if label is None or label in self.labels[node]]
            assert np.concatenate(graph.node_ids_by_part(parts, label)).tolist() == wanted
        assert [set(some) for some in graph.labels(nodes)] == [self.labels[node] for node in nodes]
        assert list(map(shown, graph.properties(entities))) == [shown(self.properties[one]) for one in entities]
        assert repr(graph.property_values(entities, "x")) == repr([self.properties[one].get("x") for one in entities])
        for types in ((), ("R",)):
            edges = sorted(edge for edge, name in self.types.items() if not types or name in types)
            assert graph.edges(nodes, Direction.OUT, types) == [[e for e in edges if e.source == n] for n in nodes]
            assert graph.neighbours(nodes, Direction.IN, types) == [[e[2] for e in edges if e[3] == n] for n in nodes]
            pairs = [(source, target) for source in nodes[:2] for target in nodes]
            assert graph.edges_between(pairs, types) == [[e for e in edges if e[2:] == pair] for pair in pairs]
            found = zip(*graph.edge_arrays(np.array(nodes, np.int64), types), strict=True)
            assert sorted(found) == sorted(edge[2:] for edge in edges)
            assert [[e for page in graph.edge_pages(n, Direction.OUT, types) for e in page] for n in nodes[:2]] == [
                [e for e in edges if e.source == n] for n in nodes[:2]
            ]
            assert graph.count_edges(*types or [None]) == len(edges)
        assert graph.degrees(nodes, Direction.IN) == [sum(e.target == n for e in self.types) for n in nodes]
        assert list(filter(None, graph.edges_by_id(range(graph.edge_id_limit())))) == sorted(self.types)
        assert [replace(index, ordered=False) for index in graph.declared_indexes()] == self.indexes
        for index in graph.indexes():
            if index.ordered:
                held = {one: self.properties[one].get(index.key) for one in self.covered(index)}
                keys = [
                    (ordering.range_index_key(its), one) for one, its in held.items() if its or index.entity is NODE
                ]
                assert list(graph.scan_index_range(index, ordering.key_range([]), False)) == [
                    one for _, one in sorted(keys)
                ]
            if index.kind is IndexKind.RANGE:
                for value, found in zip(VALUES[:-1], graph.lookup(index, VALUES[:-1]), strict=True):
                    held = {one: self.properties[one].get(index.key) for one in self.covered(index)}
                    equal = [one for one, its in held.items() if its == value and (its is True) == (value is True)]
                    assert sorted(found) == sorted(equal)
            elif newest:
                keys = [one.key for one in self.indexes if (one.kind, one.entity) == (index.kind, index.entity)]
                wanted = [
                    one for one in self.covered(index) if any("word" in str(self.properties[one].get(k)) for k in keys)
                ]
                assert sorted(hit for hit, _ in graph.search_text(index.entity, index.label, "word")) == sorted(wanted)


def shown(properties):
    return repr(sorted((key, type(value), value) for key, value in properties.items()))


class Killed(BaseException):
    pass


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(lists, "CHUNK_ENTRIES", 2)
    monkeypatch.setattr(lists, "CHUNK_BYTES", 2 * lists.SIZE)
    monkeypatch.setattr(lists, "MAPPED_CHUNKS_MIN", 2)
    monkeypatch.setattr(trees, "PAGE_ENTRIES", 3)
    monkeypatch.setattr(commits, "COMMIT_BYTES", 3000)


def disturbance(rng, late):
    """Loses replies, delays commits, and kills the process before a commit."""

    def before_commit(commit):
        draw = rng.random()
        if draw < 0.01 and not late:
            raise Killed
        if draw < 0.02:
            commit()
        elif draw < 0.03:
            late.append(commit)
        return CommitOutcome.UNKNOWN if draw < 0.03 else None

    return before_commit


@pytest.mark.parametrize("ghost_edges", [1, 4])
def test_random_histories_agree_with_a_model(small_limits, monkeypatch, ghost_edges):
    monkeypatch.setattr(ghosts, "EDGES_MIN", ghost_edges)
    monkeypatch.setattr(ghosts, "STEP_EDGES", 2)
    monkeypatch.setattr("workers.engines.graph.storage.graph.FILL_STEP", 5)
    rng, rows, model, late, readers = random.Random(f"{run_seed()} {ghost_edges}"), Rows(), Model(), [], []
    processes = [Process(rows, size) for size in (30_000, 200_000, 64 << 20)]
    processes[0].write(lambda graph: None)
    for process in processes:
        process.store.before_commit = disturbance(rng, late)
    for _ in range(120):
        seed, steps, fails = rng.random(), rng.choice([1, 1, 3, 25]), rng.random() < 0.15

        def change(graph, model=model, seed=seed, steps=steps, fails=fails):
            changed, choices = copy.deepcopy(model), random.Random(seed)
            for _ in range(steps):
                changed.step(graph, choices)
            if fails:
                raise GraphError("failed")
            changed.compare(graph, newest=False)
            return changed

        try:
            model = rng.choice(processes).write(change)
        except GraphError as error:
            assert str(error) == "failed"
        except Killed:
            pass
        while late:
            assert late.pop()() is CommitOutcome.CONFLICT
        anchor = read_anchor(processes[0].store, b"g")
        rng.choice(processes).read(lambda graph, m=model, a=anchor: m.compare(graph, a.exposed <= a.visible))
        assert (anchor.nodes, anchor.edges) == (len(model.labels), len(model.types))
        if rng.random() < 0.2:
            readers.append((rng.choice(processes).view(), model))
        if readers and rng.random() < 0.3:
            view, then = rng.choice(readers)
            then.compare(graph_of(view), newest=False)
            if rng.random() < 0.1:
                clone = Process(cache_bytes=rng.choice([30_000, 64 << 20]))
                clone.write(lambda graph, view=view: graph.copy_from(view))
                clone.read(then.compare)
        if len(readers) > 3:
            readers.pop(0)[0].close()
    del rows.anchors[b"g"]
    sweep_deleted_graph(processes[0].store, b"g", anchor.uid)
    assert vars(rows) == vars(Rows())


def create(**properties):
    return lambda graph: graph.create_node(["P"], properties)


def count(graph):
    return sum(map(len, graph.node_ids_by_part(range(graph.node_id_limit() // PART_NODES + 1), None)))


def unique(process, *keys):
    for key in keys:
        process.write(lambda graph, key=key: graph.create_index(Index(IndexKind.RANGE, NODE, "P", key)))
    process.write(lambda graph: graph.create_constraint(Constraint("UNIQUE", NODE, "P", keys)))


def test_queries_share_a_commit_and_one_that_fails_is_taken_back_alone():
    process = Process()
    unique(process, "a", "b")
    before = process.writer.commits
    jobs = [Work(create(a=1, b=1)), Work(create(a=1.0, b=1)), Work(create(a=1, b=2)), Work(create(a=1))]
    outcomes = process.writer.run(b"g", jobs)
    assert [str(one) for one in outcomes if one] == ["ERR unique constraint violation on node of type P"]
    assert isinstance(outcomes[1], GraphError) and process.writer.commits == before + 1
    assert Process(process.rows).read(count) == 3


def test_a_query_that_must_stage_its_changes_leaves_the_batch():
    process = Process(cache_bytes=40_000)
    jobs = [Work(create()), Work(lambda graph: [create(n=n)(graph) for n in range(100)]), Work(create())]
    assert len(process.writer.run(b"g", jobs)) == 1 and process.read(count) == 1
    assert len(process.writer.run(b"g", jobs[1:])) == 1 and process.read(count) == 101


def test_a_writer_that_was_overtaken_runs_again():
    first = Process()
    second = Process(first.rows)
    unique(first, "a")

    def overtake(commit):
        first.store.before_commit = lambda commit: None
        second.write(create(a=1))

    first.store.before_commit = overtake
    with pytest.raises(GraphError, match="unique constraint violation"):
        first.write(create(a=1))
    assert first.writer.conflicts == 1 and first.read(count) == 1


def test_constraints_are_checked_when_declared_and_protect_their_indexes():
    process, mandatory = Process(), Constraint("MANDATORY", EDGE, "R", ("w",))
    node = process.write(lambda graph: [create(a=1)(graph) for _ in range(2)])[0]
    with pytest.raises(GraphError, match="unique constraint violation"):
        unique(process, "a")
    unique(process, "b")
    with pytest.raises(GraphError, match="supports constraint"):
        process.write(lambda graph: graph.drop_index(graph.indexes()[1]))
    process.write(lambda graph: graph.create_constraint(mandatory))
    with pytest.raises(GraphError, match="edge with relationship-type R missing property w"):
        process.write(lambda graph: graph.create_edge(node, "R", node, {}))
    process.write(lambda graph: graph.drop_constraint(mandatory))
    process.write(lambda graph: graph.create_edge(node, "R", node, {}))


def test_one_edge_of_a_supernode_costs_little():
    process = Process()
    process.write(lambda graph: [create()(graph) for _ in range(3)])
    process.write(lambda graph: graph.load_edges("R", np.tile([0, 1], (100_000, 1)), None))
    cold = Process(process.rows)
    cold.write(lambda graph: graph.delete([Edge(777, 0, 0, 1)]))
    cold.write(lambda graph: graph.create_edge(Node(0), "R", Node(2), {}))
    assert len(cold.read(lambda graph: graph.edges_between([(0, 2)], ()))[0]) == 1
    assert cold.caches.size < 100_000
    ids = [edge.id for edge in cold.read(lambda graph: graph.edges([1], Direction.IN, ()))[0]]
    assert ids == [*range(777), *range(778, 100_000)]


def test_a_warm_read_fetches_only_the_anchor_and_columns_last_until_their_part_changes():
    process, built = Process(), []
    node = process.write(create(a=1))

    def column(graph):
        return graph.cached_for_part(0, "a", lambda: (built.append(1) or graph.property_values([node], "a"), 8))

    process.read(column)
    before = process.store.round_trips
    assert process.read(column) == [1] and process.store.round_trips == before + 1 and len(built) == 1
    with closing(process.view()) as old:
        Process(process.rows).write(lambda graph: graph.set_properties(node, {"a": 2}, False))
        assert process.read(column) == [2] and column(graph_of(old)) == [1] and process.read(column) == [2]


def test_the_journal_is_trimmed_and_a_reader_behind_it_is_told():
    process = Process()
    node = process.write(create(a=0))
    with closing(Process(process.rows).view()) as old:
        for _ in range(4):
            process.time_ms += commits.JOURNAL_MS + 1
            process.write(create())
        assert [len(stream) for stream in process.rows.streams.values()] == [2]
        with pytest.raises(GraphError, match="TRYAGAIN the graph has changed"):
            graph_of(old).property_values([node], "a")


def stored_bytes(rows):
    hashes = sum(len(value) for fields in rows.hashes.values() for value in fields.values())
    return hashes + sum(len(body) for stream in rows.streams.values() for _, body in stream.values())


def test_the_journal_keeps_to_its_size():
    process = Process()
    node, process.journal_bytes_max = process.write(create()), 3000
    for turn in range(50):
        process.write(lambda graph, turn=turn: graph.set_properties(node, {"a": f"{turn:01000}"}, False))
    assert stored_bytes(process.rows) < 11_000


def with_documents(cache_bytes):
    process = Process(cache_bytes=cache_bytes)
    nodes = process.write(lambda graph: [create(t="apple " * 60)(graph) for _ in range(40)])
    process.write(lambda graph: graph.create_index(Index(IndexKind.FULLTEXT, NODE, "P", "t")))

    def rewrite(graph):
        for word in ("plum ", "pear "):
            for node in nodes[1:]:
                graph.set_properties(node, {"t": word * 200}, False)
        graph.delete(nodes[:1])

    return process, rewrite


def hits(graph):
    return [len(graph.search_text(NODE, "P", word)) for word in ("apple", "plum", "pear")]


@pytest.mark.parametrize("cache_bytes", [20_000, 64 << 20])
@pytest.mark.parametrize("accepted", [0, 3, 12, 25])
def test_a_write_that_meets_maxmemory_leaves_nothing(small_limits, cache_bytes, accepted):
    process, rewrite = with_documents(cache_bytes)
    before, commits_left = stored_bytes(process.rows), iter(range(accepted))
    process.store.is_full = lambda: next(commits_left, None) is None
    with pytest.raises(GraphError, match="OOM"):
        process.write(rewrite)
    assert stored_bytes(process.rows) <= before and Process(process.rows).read(hits) == [40, 0, 0]


@pytest.mark.parametrize("cache_bytes", [20_000, 64 << 20])
def test_search_never_shows_a_running_write(small_limits, cache_bytes):
    process, rewrite = with_documents(cache_bytes)
    reader, seen = Process(process.rows), []

    def waits():
        raise Killed

    def search(commit):
        try:
            seen.append(reader.read(hits))
        except Killed:
            seen.append("waits")

    reader.store.pause, process.store.before_commit = waits, search
    process.write(rewrite)
    last_commits = seen.index("waits")
    assert last_commits > 10 and seen == [[40, 0, 0]] * last_commits + ["waits"] * (len(seen) - last_commits)
    assert reader.read(hits) == [0, 0, 39]


def test_edges_are_counted_and_found_after_an_older_version_has_written():
    """That version keeps four counters, and no sources."""
    process = Process()
    node = process.write(create())
    edges = process.write(lambda graph: [graph.create_edge(node, name, node, {}) for name in "RRS"])
    (part,) = [fields for fields in process.rows.hashes.values() if layout.COUNTERS_CELL in fields]
    part[layout.COUNTERS_CELL] = layout.encode([1, 3, 1, 3])
    del part[layout.edge_sources_key(0, 0)]
    later = Process(process.rows)
    edges.append(later.write(lambda graph: graph.create_edge(node, "S", node, {})))
    later.write(lambda graph: graph.delete(edges[:1]))
    assert later.read(lambda graph: graph.edges_by_id(range(4))) == [None, *edges[1:]]
    assert later.read(lambda graph: [graph.count_edges(name) for name in ("R", "S", "T", None)]) == [1, 2, 0, 3]


def test_missing_parts_are_not_taken_for_empty_ones():
    process = Process()
    process.write(create())
    anchor = read_anchor(process.store, b"g")
    with closing(Process(process.rows).view()) as view:
        del process.rows.hashes[layout.GraphKeys(b"g", anchor.uid).part_key(0)]
        with pytest.raises(GraphError, match="rows were flushed"):
            graph_of(view)
        del process.rows.anchors[b"g"]
        with pytest.raises(GraphError, match="was deleted"):
            graph_of(view)


@pytest.mark.parametrize(
    ("work", "error"),
    [
        (create(a="x" * (5 << 20)), "may have 4 MiB"),
        (create(a="\ud800"), "valid Unicode"),
        (create(**{"k" * 600: 1}), "512 bytes"),
        (lambda graph: graph.load_edges("R", np.array([[0, 7]]), None), "names node 7"),
        (lambda graph: graph.create_index(Index(IndexKind.VECTOR, NODE, "P", "v")), "positive dimension"),
        (lambda graph: graph.create_index(Index(IndexKind.FULLTEXT, NODE, "P", "t", {"x": 1})), "no option 'x'"),
    ],
)
def test_what_cannot_be_stored_is_refused(work, error):
    process = Process()
    process.write(create())
    with pytest.raises(GraphError, match=error):
        process.write(work)
    assert process.read(count) == 1
