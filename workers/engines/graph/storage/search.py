"""Full-text and vector indexes, which are search indexes of the node.

A commit also writes a hash with the indexed properties of each entity, and the node's search follows these documents.
The schema decides which search indexes must exist, so one that is missing is simply created again.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from workers.engines.graph.model import GraphError, Index, IndexKind, Value, Vector
from workers.engines.graph.storage import layout
from workers.engines.graph.storage.layout import Command, GraphKeys
from workers.engines.graph.storage.schema import Schema, SearchIndex
from workers.engines.graph.storage.store import Store, StoreError

DOCUMENT_BYTES_MAX = 5 << 20  # A commit must have room for both the new document and the old one.
FIRST_HITS = 1000
DISTANCE = b"__distance"
METRICS = {"euclidean": b"L2", "cosine": b"COSINE"}
VECTOR_TUNING = {"M": b"M", "efConstruction": b"EF_CONSTRUCTION", "efRuntime": b"EF_RUNTIME"}
OPTIONS: dict[IndexKind, dict[str, tuple[type, ...]]] = {
    IndexKind.RANGE: {},
    IndexKind.FULLTEXT: {
        "language": (str,),
        "stopwords": (list,),
        "weight": (int, float),
        "nostem": (bool,),
        "phonetic": (str,),
    },
    IndexKind.VECTOR: {"dimension": (int,), "similarityFunction": (str,), **dict.fromkeys(VECTOR_TUNING, (int,))},
}


def check_options(index: Index, others: Sequence[Index]) -> None:
    """Raises GraphError for invalid options. others: the label's full-text indexes, if this is another one."""
    options, known = index.options, OPTIONS[index.kind]
    for name, value in options.items():
        if name not in known:
            raise GraphError(f"ERR a {index.kind.value.lower()} index has no option '{name}'")
        if type(value) not in known[name] or (type(value) is list and any(type(word) is not str for word in value)):
            raise GraphError(f"ERR the index option '{name}' has a value of the wrong type")
    if options.get("phonetic", "no") != "no":
        raise GraphError(
            "ERR the index option 'phonetic' is not supported: to find misspelled words, search for %word%"
        )
    for name in ("language", "stopwords"):
        if name in options and any(other.options.get(name, options[name]) != options[name] for other in others):
            raise GraphError(f"ERR the full-text indexes of one label must agree on '{name}'")
    if index.kind is IndexKind.VECTOR and (options.get("dimension", 0) < 1 or _distance_metric(index) not in METRICS):
        raise GraphError("ERR a vector index needs a positive dimension, and 'euclidean' or 'cosine' as its similarity")


def _distance_metric(index: Index) -> str:
    return str(index.options.get("similarityFunction", "euclidean")).lower()


def _field_definition(index: Index) -> list[bytes | int]:
    options, name = index.options, index.key.encode()
    if index.kind is IndexKind.VECTOR:
        tuning = [word for key, flag in VECTOR_TUNING.items() if key in options for word in (flag, options[key])]
        form = [
            b"TYPE",
            b"FLOAT32",
            b"DIM",
            options["dimension"],
            b"DISTANCE_METRIC",
            METRICS[_distance_metric(index)],
            *tuning,
        ]
        return [name, b"AS", b"vector", b"VECTOR", b"HNSW", len(form), *form]
    field: list[bytes | int] = [name, b"TEXT", b"WEIGHT", b"%r" % options.get("weight", 1)]
    return [*field, b"NOSTEM"] if options.get("nostem") else field


def _create_index_command(keys: GraphKeys, search: SearchIndex) -> Command:
    """The FT.CREATE command. The name depends on the fields, so that an altered index is a new one."""
    shared = {name: value for index in search.members for name, value in index.options.items()}
    words: list[bytes | int] = [b"PREFIX", 1, keys.document_prefix(search.number)]
    if "language" in shared:
        words += b"LANGUAGE", shared["language"].encode()
    if "stopwords" in shared:
        words += b"STOPWORDS", len(shared["stopwords"]), *(word.encode() for word in shared["stopwords"])
    words += b"SCHEMA", *(word for index in search.members for word in _field_definition(index))
    digest = hashlib.blake2b(layout.encode(words), digest_size=4).hexdigest().encode()
    return b"FT.CREATE", b"%s%d:%s" % (keys.search_prefix, search.number, digest), *words


def _existing_indexes(store: Store, keys: GraphKeys) -> list[bytes]:
    return [name for name in store.execute([(b"FT._LIST",)])[0] if name.startswith(keys.search_prefix)]


def create_missing_indexes(store: Store, keys: GraphKeys, schema: Schema) -> None:
    existing = _existing_indexes(store, keys)
    for search in schema.search_indexes.values():
        declaration = _create_index_command(keys, search)
        try:
            if declaration[1] not in existing:
                store.execute([declaration])
        except StoreError:
            if declaration[1] not in _existing_indexes(
                store, keys
            ):  # Otherwise another process has created it meanwhile.
                raise


def drop_unused_indexes(store: Store, keys: GraphKeys, schema: Schema) -> None:
    wanted = {_create_index_command(keys, search)[1] for search in schema.search_indexes.values()}
    for name in set(_existing_indexes(store, keys)) - wanted:
        try:
            store.execute([(b"FT.DROPINDEX", name)])
        except StoreError:
            if name in _existing_indexes(store, keys):
                raise


def encode_document(search: SearchIndex | None, properties: Mapping[str, Value]) -> bytes | None:
    """The value of a document cell: its hash's fields and values. Properties of another type are not indexed."""
    fields: list[bytes] = []
    for index in search.members if search else ():
        value = properties.get(index.key)
        if index.kind is IndexKind.FULLTEXT and type(value) is str:
            fields += index.key.encode(), value.encode()
        elif index.kind is IndexKind.VECTOR and type(value) is Vector and len(value) == 4 * index.options["dimension"]:
            fields += index.key.encode(), bytes(value)
    if sum(map(len, fields)) > DOCUMENT_BYTES_MAX:
        raise GraphError(f"ERR the full-text properties of one entity may have {DOCUMENT_BYTES_MAX >> 20} MiB together")
    return layout.encode(fields) if fields else None


def _search(store: Store, keys: GraphKeys, schema: Schema, search: SearchIndex, *words: bytes | int) -> list[Any]:
    command = b"FT.SEARCH", _create_index_command(keys, search)[1], *words, b"DIALECT", 2
    with suppress(StoreError):  # The index may be missing. Any other error recurs in the retry below.
        return list(store.execute([command])[0])
    create_missing_indexes(store, keys, schema)
    return list(store.execute([command])[0])


Hit = tuple[tuple[int, int], float]  # The node and the edge (or -1), and the score.


def find_text(store: Store, keys: GraphKeys, schema: Schema, search: SearchIndex, text: str) -> list[Hit]:
    limit = FIRST_HITS
    while True:
        total, *hits = _search(
            store, keys, schema, search, text.encode(), b"NOCONTENT", b"WITHSCORES", b"LIMIT", 0, limit
        )
        if total <= limit:
            return [
                (layout.entity_of_document_key(key), float(score))
                for key, score in zip(hits[::2], hits[1::2], strict=True)
            ]
        limit = total + total // 16


def find_nearest(
    store: Store, keys: GraphKeys, schema: Schema, search: SearchIndex, count: int, vector: bytes
) -> list[Hit]:
    (index,) = search.members
    if len(vector) != 4 * index.options["dimension"]:
        dimensions = f"expected {index.options['dimension']} but got {len(vector) // 4}"
        raise GraphError(f"ERR Vector dimension mismatch, {dimensions}")
    query = b"*=>[KNN %d @vector $v AS %s]" % (count, DISTANCE)
    shown = b"SORTBY", DISTANCE, b"RETURN", 1, DISTANCE, b"LIMIT", 0, count
    _, *hits = _search(store, keys, schema, search, query, b"PARAMS", 2, b"v", bytes(vector), *shown)
    distance = math.sqrt if _distance_metric(index) == "euclidean" else float  # Search returns squared distances.
    pairs = zip(hits[::2], hits[1::2], strict=True)
    return [(layout.entity_of_document_key(key), distance(float(fields[1]))) for key, fields in pairs if fields]
