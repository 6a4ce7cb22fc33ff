"""Builds the reply of FT.INFO. Pure. Client libraries read the attributes of vector fields by position."""

from __future__ import annotations

from msgspec import Struct

from workers.engines.search.schema import STOPWORDS, Field, Schema
from workers.engines.search.wire import IndexStats
from workers.resp import Value

MIB = 1 << 20


class Progress(Struct, frozen=True, array_like=True):
    """An index's state at one worker: the vShards left to scan, their total, and its statistics."""

    left: int
    parts: int
    figure: IndexStats


def describe_field(field: Field) -> list[Value]:
    """Describes one field as name-value pairs, followed by its flags."""
    told: list[Value] = ["identifier", field.path, "attribute", field.name, "type", field.kind]
    match field.kind:
        case "TEXT":
            told += ["WEIGHT", f"{field.weight:g}"]
        case "TAG":
            told += ["SEPARATOR", field.separator]
        case "GEOSHAPE":
            told += ["coord_system", "FLAT" if field.flat else "SPHERICAL"]
        case "VECTOR":
            told += ["algorithm", field.algorithm, "data_type", field.data_type]
            told += ["dim", field.dimension, "distance_metric", field.metric]
            told += ["M", field.links, "ef_construction", field.tries] if field.uses_hnsw else []
            for name, value in field.tuning.items():
                if name not in ("M", "EF_CONSTRUCTION"):
                    told += [name.lower(), int(value) if value.isdecimal() else value]
    as_is = field.sortable and field.kind in ("TEXT", "TAG") and not (field.caseless or field.exact)
    words = {"SORTABLE": field.sortable, "UNF": as_is, "CASESENSITIVE": field.exact, "NOSTEM": field.nostem}
    words |= {"NOINDEX": field.silent, "PARTITIONKEY": field.partitions} | dict.fromkeys(field.hints, True)
    return told + [word for word, holds in words.items() if holds]


def describe_index(schema: Schema, workers: list[Progress]) -> dict[Value, Value]:
    """Builds the reply of FT.INFO from all workers' states."""
    figures = [worker.figure for worker in workers]
    documents, size = sum(figure.documents for figure in figures), sum(figure.bytes for figure in figures)
    left, parts = sum(worker.left for worker in workers), sum(worker.parts for worker in workers)
    refused = sum(figure.refused for figure in figures)
    definition: list[Value] = ["key_type", schema.kind, "prefixes", [*schema.prefixes], "default_score", "1"]
    definition += ["default_language", schema.language] if schema.language != "english" else []
    own: dict[Value, Value] = {"stopwords_list": [*schema.stopwords]} if schema.stopwords != STOPWORDS.split() else {}
    return {
        "index_name": schema.name,
        "index_options": [*schema.hints],
        "index_definition": definition,
        "attributes": [describe_field(field) for field in schema.fields],
        "num_docs": documents,
        "max_doc_id": documents,
        "num_terms": max(figure.terms for figure in figures),
        "num_records": documents,
        "inverted_sz_mb": f"{size / MIB:.6g}",
        "total_index_memory_sz_mb": f"{size / MIB:.6g}",
        "vectors_in_graph": sum(figure.drawn for figure in figures),
        "hash_indexing_failures": refused,
        "indexing": int(left > 0),
        "percent_indexed": f"{1 - left / max(parts, 1):.6g}",
        "state": "full" if any(figure.full for figure in figures) else "filling" if left else "ready",
        **own,
    }
