"""Settings that make a node take its rare paths all the time, for tools/torture and tools/drill."""

import os
import random

KIB, MIB = 1 << 10, 1 << 20
KEY_FAMILIES = (
    "key~in~<round>~*",  # tools/torturing/keys.py
    "family:<number>:*",  # tools/drilling/histories.py
    "drill:<owner>:*",  # the documents of searches
    "batch:<client>:*",  # rows that SQL writes
    "drill-graph=graphs",
    "awaited-1*",  # some keys of blocking commands
    "cached-1-*",  # the keys that one client tracks
)


def tiny_limits(rng: random.Random) -> dict[str, str]:
    """Environment variables for one start of a node."""
    dirty = rng.choice((64 * KIB, 128 * KIB, 256 * KIB, MIB))
    limits = {
        "NODEDB_STORE_DIRTY_BYTES_MAX": dirty,  # checkpoints overlap with writes
        "NODEDB_STORE_MEMORY_BYTES_MAX": max(rng.choice((1, 2)) * MIB, 2 * dirty),  # rows are evicted
        "NODEDB_STORE_LOG_BYTES_MAX": MIB,  # followers that lag need snapshots
        "NODEDB_STORE_TXN_ROWS_MAX": rng.choice((100, 1000)),  # checkpoints stage their vShards
        "NODEDB_STORE_TXN_BYTES_MAX": rng.choice((64 * KIB, MIB)),
        "NODEDB_WAL_SEGMENT_BYTES": 20 * MIB,  # the smallest that holds the largest entry
        "NODEDB_RING_BYTES": 256 * KIB,  # messages between workers overflow their ring
        "NODEDB_INDEX_MEMORY_BYTES_MAX": 256 * MIB,  # the default would shrink with the rows' memory
        "NODEDB_INDEX_VECTOR_SET_MEMBERS_MIN": rng.choice((2, 20)),  # the vector process answers VSIM
        "NODEDB_CLIENTS_COPY_BYTES_MAX": rng.choice((0, 0, 2 * KIB)),  # scripts fetch collections page by page
        "NODEDB_CLIENTS_STAGE_BYTES": rng.choice((1, 1, 8)) * KIB,  # results move to their vShards in chunks
        "NODEDB_KEYS_FAMILIES": ",".join(KEY_FAMILIES),
        "MALLOC_PERTURB_": rng.choice((1, 3, 0x81, 0xA5)),  # glibc and csrc/base/slab.c fill memory with junk
        "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0",  # memory from the thread cache would not be filled
        "NODEDB_WAL_JOURNAL": os.environ.get("NODEDB_WAL_JOURNAL", rng.choice(("on", "auto"))),
    }
    return {name: str(value) for name, value in limits.items()}
