"""An audit judges the bytes in a store's file."""

import re
import struct
import threading
from pathlib import Path

import lmdb
import pytest

from nodedb_node.native.kernels import slot_of_key
from nodedb_node.rpc.orders import AuditReply
from nodedb_node.storage import audit as auditing
from nodedb_node.storage.audit import StoreAuditRunner, audit
from tests.storage.rows import fill, keys_of_group, open_store

GROUP = 3
KEYS = keys_of_group(GROUP, 200)
VICTIM = KEYS[77]
VSHARD = slot_of_key(VICTIM) // 16
WHOLE = AuditReply(done=True, share=1.0)
DIFFERS = [f"the store of worker 0: the rows of vShard {VSHARD} are not those that were written"]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "worker-0").mkdir()
    with open_store(tmp_path / "worker-0/store", [GROUP]) as store:
        fill(store, GROUP, [(key, b"%s has 1000" % key) for key in KEYS], 5)
        assert audit(str(tmp_path), 2) == WHOLE, "beside the open store; worker 1 has none yet"
    return tmp_path / "worker-0/store/data.mdb"


def audited(file: Path) -> AuditReply:
    return audit(str(file.parents[2]), 1)


def copies(data: bytearray, text: bytes) -> list[int]:
    """Returns each offset of the text. A split may leave an unused copy of a row, before or behind the real one."""
    return [found.start() for found in re.finditer(re.escape(text), data)]


# From the end of the row's key: the value, the type, the key, and the hash by which the key is found.
@pytest.mark.parametrize("offset", [5, 1, -1, -len(VICTIM) - 3])
def test_a_flipped_bit_is_found(file: Path, offset: int) -> None:
    data = bytearray(file.read_bytes())
    for at in copies(data, VICTIM + b"\0\1\0" + VICTIM):
        data[at + len(VICTIM) + offset] ^= 2
    file.write_bytes(data)
    (line,) = audited(file).damage
    assert str(VSHARD) in line, "a damaged key at the edge of its vShard also spoils the next one"


@pytest.mark.parametrize("truncated", [False, True])
def test_a_lost_page_is_damage_although_lmdb_crashes(file: Path, truncated: bool) -> None:
    data = bytearray(file.read_bytes())
    pages = [at // 4096 * 4096 for at in copies(data, VICTIM + b" has")]
    for page in pages:
        data[page : page + 4096] = bytes(4096)
    file.write_bytes(data[: pages[0]] if truncated else data)
    found = audited(file)
    assert found.damage and not found.problem


def test_a_vshard_in_the_middle_of_a_merge_is_judged_with_its_stage(file: Path) -> None:
    stage, name = 1000, struct.pack(">I", VSHARD)
    with lmdb.open(str(file.parent), max_dbs=3, lib_version=0, map_size=1 << 30) as environment:
        rows, meta = environment.open_db(b"rows"), environment.open_db(b"meta")
        with environment.begin(rows, write=True) as txn:
            key, value = next(row for row in txn.cursor() if row[0].endswith(VICTIM + b"\0"))
            txn.put(key, value + b" before the checkpoint")
            txn.put(struct.pack(">I", stage) + key[4:], value)
        assert audited(file).damage == DIFFERS
        with environment.begin(meta, write=True) as txn:
            txn.put(b"M" + name, struct.pack("<I", stage) + txn.get(b"V" + name))
        assert audited(file) == WHOLE


def test_a_request_gets_an_audit_that_begins_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    may_end, numbers = threading.Semaphore(0), iter("123")

    def counted(*_: object, **__: object) -> AuditReply:
        may_end.acquire()
        return AuditReply(done=True, problem=next(numbers))

    def result(token: str) -> str:
        may_end.release()
        while not (found := audits.poll(token)).done:
            pass
        return found.problem

    monkeypatch.setattr(auditing, "audit", counted)
    audits = StoreAuditRunner("", 1)
    assert not any(audits.poll(token).done for token in "abc")
    assert [result(token) for token in "abc"] == ["1", "2", "2"]
