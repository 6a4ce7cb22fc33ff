"""Snapshots count only if the sequencer stood still while they were taken."""

import asyncio

import msgspec
import pytest

from workers.resp import ReplyError
from workers.sidecar.wire import Share
from workers.sql.isolation import between_transactions, serve_pause

SHARES = [Share(1, 1, b"\xfe"), Share(2, 0, b"\x01")]


class Sequencer:
    def __init__(self, before, after) -> None:
        self.before, self.after, self.paused = before, after, set()

    def pause(self, token, duration_ms):
        self.paused.add(token)
        return self.before.pop(0) if len(self.before) > 1 else self.before[0]

    def resume(self, token):
        self.paused.discard(token)
        return self.after


def snapshot_at(sequencer, fails=False, deadline_ms=4000):
    async def ask(worker, request):
        assert request.share == SHARES[1]
        return msgspec.msgpack.encode(await serve_pause(sequencer, request))

    async def snapshot():
        assert sequencer.paused
        if fails:
            raise ReplyError("TRYAGAIN a process died")
        return "rows"

    return asyncio.run(between_transactions(ask, SHARES, deadline_ms, snapshot))


def test_the_snapshot_waits_for_transactions_under_way() -> None:
    sequencer = Sequencer([None, None, b"1"], b"1")
    assert snapshot_at(sequencer) == "rows" and not sequencer.paused


@pytest.mark.parametrize(
    ("before", "after", "options"),
    [(b"1", b"2", {}), (b"1", b"", {}), (None, b"1", {"deadline_ms": 40}), (b"1", b"1", {"fails": True})],
    ids=["pause expired", "leader replaced", "transaction stuck", "process died"],
)
def test_any_doubt_means_a_retry_and_ends_the_pause(before, after, options) -> None:
    sequencer = Sequencer([before], after)
    with pytest.raises(ReplyError, match="TRYAGAIN"):
        snapshot_at(sequencer, **options)
    assert not sequencer.paused
