"""JSON commands against Python's own lists and dictionaries: random documents, changed in random places.

After each change the document has to be the one that the model has, and in the end its row's size and hash those of the
same document when it is set whole.
"""
# Proves: M13

import json
import random
from collections.abc import Iterator

from tests.clients.command_harness import Harness
from tests.seeds import chosen

NAMES = ("a", "b", "long name", "é", "x" * 300)
DOCUMENTS, CHANGES = 150, 12


def text(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def value(rng: random.Random, depth: int = 0) -> object:
    kind = rng.randrange(8 if depth < 4 else 6)
    if kind < 2:
        return rng.choice([0, 1, -1, 127, 128, -32769, 1 << 40, -(1 << 63), (1 << 64) - 1])
    if kind < 6:
        return rng.choice([None, True, False, 0.5, -2.25e300, 1e-7, "", 'q"\n', "é" * 3, "s" * rng.randrange(400)])
    if kind == 6:
        return [value(rng, depth + 1) for _ in range(rng.randrange(5))]
    return {rng.choice(NAMES): value(rng, depth + 1) for _ in range(rng.randrange(5))}


def places(node: object, way: tuple[object, ...] = ()) -> Iterator[tuple[tuple[object, ...], object]]:
    """Every value and the names and indexes that lead to it."""
    yield way, node
    items = node.items() if isinstance(node, dict) else enumerate(node) if isinstance(node, list) else ()
    for step, inner in items:
        yield from places(inner, (*way, step))


def path(way: tuple[object, ...]) -> bytes:
    return ("$" + "".join(f"[{text(step).decode()}]" for step in way)).encode()


def replaced(document: object, way: tuple[object, ...], new: object) -> object:
    if not way:
        return new
    holder = document
    for step in way[:-1]:
        holder = holder[step]  # type: ignore[index]
    holder[way[-1]] = new  # type: ignore[index]
    return document


def change(rng: random.Random, document: object) -> tuple[object, tuple[bytes, ...]]:
    """A random change: the document as it has to be, and the command."""
    way, node = rng.choice(list(places(document)))
    at, new = path(way), value(rng, 2)
    if isinstance(node, list) and rng.random() < 0.7:
        index = rng.randrange(-len(node), len(node) + 1)
        kind = rng.randrange(4)
        if kind == 0:
            node.append(new)
            return document, (b"JSON.ARRAPPEND", b"k", at, text(new))
        if kind == 1:
            node.insert(index, new)
            return document, (b"JSON.ARRINSERT", b"k", at, b"%d" % index, text(new))
        if kind == 2 and node:
            node.pop(min(index, len(node) - 1))
            return document, (b"JSON.ARRPOP", b"k", at, b"%d" % index)
        last = rng.randrange(len(node) + 2)
        first = rng.randrange(len(node) + 2)
        node[:] = node[first : last + 1]
        return document, (b"JSON.ARRTRIM", b"k", at, b"%d" % first, b"%d" % last)
    if isinstance(node, dict) and rng.random() < 0.6:
        name = rng.choice(NAMES)
        node[name] = new
        return document, (b"JSON.SET", b"k", path((*way, name)), text(new))
    if isinstance(node, bool):
        return replaced(document, way, not node), (b"JSON.TOGGLE", b"k", at)
    if isinstance(node, str):
        return replaced(document, way, node + "more"), (b"JSON.STRAPPEND", b"k", at, b'"more"')
    if isinstance(node, int) and abs(node) < 1 << 62:
        return replaced(document, way, node + 1000), (b"JSON.NUMINCRBY", b"k", at, b"1000")
    if way and rng.random() < 0.5:
        holder = document
        for step in way[:-1]:
            holder = holder[step]  # type: ignore[index]
        del holder[way[-1]]  # type: ignore[attr-defined]
        return document, (b"JSON.DEL", b"k", at)
    return replaced(document, way, new), (b"JSON.SET", b"k", at, text(new))


def check(harness: Harness, document: object) -> None:
    reply = harness.run(b"JSON.GET", b"k")
    assert json.loads(reply[reply.index(b"\n") + 1 :]) == document
    size, digest = harness.run(b"JSON.DEBUG", b"MEMORY", b"k"), harness.hash_of(b"k")
    harness.run(b"DEL", b"k")
    harness.run(b"JSON.SET", b"k", b"$", text(document))
    assert (harness.run(b"JSON.DEBUG", b"MEMORY", b"k"), harness.hash_of(b"k")) == (size, digest)


def test_documents_change_as_lists_and_dictionaries_do(harness: Harness) -> None:
    rng = random.Random(chosen("run"))
    for _ in range(DOCUMENTS):
        document = value(rng)
        assert harness.run(b"JSON.SET", b"k", b"$", text(document)) == b"+OK\r\n"
        for _ in range(rng.randrange(CHANGES)):
            document, command = change(rng, document)
            reply = harness.run(*command)
            assert reply[:1] != b"-", (command, reply)
            reply = harness.run(b"JSON.GET", b"k")
            assert json.loads(reply[reply.index(b"\n") + 1 :]) == document, command
        check(harness, document)


def test_what_several_paths_lead_to_changes_at_once(harness: Harness) -> None:
    rng = random.Random(chosen("run"))
    for _ in range(DOCUMENTS):
        document = value(rng)
        harness.run(b"JSON.SET", b"k", b"$", text(document))
        new = value(rng, 3)

        def outermost(node: object, new: object = new) -> object:
            if isinstance(node, dict):
                return {name: new if name == "a" else outermost(inner) for name, inner in node.items()}
            return [outermost(inner) for inner in node] if isinstance(node, list) else node

        if b'"a":' in text(document):
            assert harness.run(b"JSON.SET", b"k", b"$..a", text(new)) == b"+OK\r\n"
            check(harness, outermost(document))
