"""The transport's pure parts on their own: backoff, breaker, registry, queues, calls, reply cache and session
states."""

from hypothesis import given
from hypothesis import strategies as st

from nodedb_node.ids import NodeId, Process
from nodedb_node.rpc.frame import Flag, Frame, Kind
from nodedb_node.rpc.hello import CloseReason, Refusal
from nodedb_node.transport.answers import ANSWER_BYTES_MAX, ANSWERS_MAX, RequestDeduplicator
from nodedb_node.transport.backoff import (
    BACKOFF_FIRST_US,
    BACKOFF_MAX_US,
    OPEN_US,
    QUICK_DIALS,
    STABLE_US,
    BreakerState,
    CircuitBreaker,
    ReconnectBackoff,
)
from nodedb_node.transport.pyquic import missing_aioquic_attributes
from nodedb_node.transport.queues import QUEUE_BYTES_MAX, PendingCall, PendingCalls, QueuedFrame, TrafficClassQueue
from nodedb_node.transport.registry import Admission, ConnectionRegistry, PeerProcessKey, ProcessStart
from nodedb_node.transport.session import TABLE, Session, SessionEvent, SessionState

ALICE, BOB = NodeId("a" * 40), NodeId("b" * 40)


def test_aioquic_has_the_private_attributes_that_we_use() -> None:
    """Fails when another version is installed, or lacks what pyquic.py uses without a promise."""
    assert missing_aioquic_attributes() == []


def test_the_wait_between_dials_doubles_to_its_bound() -> None:
    backoff, now = ReconnectBackoff(lambda: 1.0), 0
    waits = []
    for _ in range(QUICK_DIALS + 10):
        assert backoff.due_us() == now
        backoff.on_dial_started()
        assert backoff.due_us() is None
        backoff.failed(now, "no")
        due = backoff.due_us()
        assert due is not None
        waits.append(due - now)
        now = due
    assert waits[:QUICK_DIALS] == [BACKOFF_FIRST_US] * QUICK_DIALS
    assert waits[QUICK_DIALS : QUICK_DIALS + 4] == [BACKOFF_FIRST_US * 2**n for n in range(4)]
    assert waits[-1] == BACKOFF_MAX_US
    backoff.wake(now - 1)
    assert backoff.due_us() == now - 1


def test_only_a_long_lived_session_is_redialled_without_backoff() -> None:
    backoff = ReconnectBackoff(lambda: 1.0)
    backoff.on_dial_started()
    backoff.up(0)
    backoff.lost(STABLE_US, "gone")
    assert backoff.due_us() == STABLE_US
    backoff.on_dial_started()
    backoff.up(STABLE_US)
    backoff.lost(STABLE_US + 1, "gone")
    assert backoff.due_us() == STABLE_US + 1 + BACKOFF_FIRST_US


# Proves: M33
def test_the_breaker_lets_one_probe_through() -> None:
    breaker = CircuitBreaker()
    for _ in range(3):
        assert breaker.admit(0) == 0
        breaker.unreachable(0)
    assert breaker.state is BreakerState.OPEN
    assert breaker.admit(1) > 0
    assert breaker.admit(OPEN_US) == 0
    assert breaker.admit(OPEN_US) > 0
    breaker.unreachable(OPEN_US)
    assert breaker.admit(OPEN_US + 1) > 0
    assert breaker.admit(2 * OPEN_US) == 0
    breaker.connected()
    assert [breaker.admit(0), breaker.admit(0)] == [0, 0]


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 3), st.sampled_from([b"x", b"y"])), max_size=12))
def test_both_sides_keep_the_same_connection(dials: list[tuple[bool, int, bytes]]) -> None:
    """In any order of greetings, the generation only grows, a clone is refused, and the newest start is active."""
    registry = ConnectionRegistry(ALICE)
    key = PeerProcessKey(BOB, Process(0))
    newest, nonces = 0, {}
    for link, (dialled, generation, nonce) in enumerate(dials):
        before = registry.active(key)
        found = registry.admit(key, ProcessStart(generation, nonce), link, dialled, 0)
        clone = generation == newest and nonces.get(generation, nonce) != nonce
        if generation < newest:
            assert isinstance(found, Refusal) and found.why is CloseReason.STALE_GENERATION
        elif clone:
            assert isinstance(found, Refusal) and found.why is CloseReason.CLONE
            assert registry.active(key) == before
        else:
            assert isinstance(found, Admission)
            assert all(why is CloseReason.REPLACED for _, why in found.close)
            assert bool(found.active) == (registry.active(key) == link)
            if generation > newest:
                assert found.active
            newest = generation
            nonces.setdefault(generation, nonce)


def test_simultaneous_dials_keep_the_smaller_node_s_connection() -> None:
    for first in (True, False):
        ours, theirs = ConnectionRegistry(ALICE), ConnectionRegistry(BOB)
        kept = []
        for registry, peer in ((ours, BOB), (theirs, ALICE)):
            key = PeerProcessKey(peer, Process(0))
            mine = registry is ours
            order = [("alice's", mine), ("bob's", not mine)]
            for number, (_, dialled) in enumerate(order if first else order[::-1], 1):
                registry.admit(key, ProcessStart(1, b"n"), number, dialled, 0)
            active = registry.active(key)
            assert active is not None
            kept.append((order if first else order[::-1])[active - 1][0])
        assert kept == ["alice's", "alice's"]


def waiting(size: int, number: int = 0) -> QueuedFrame:
    return QueuedFrame(Frame(40, Flag.ONEWAY, Kind.LOG, 0, 0, bytes(size)), number, 0)


def test_a_queue_is_bounded_and_in_order() -> None:
    queue, taken = TrafficClassQueue(Kind.LOG), 0
    while queue.offer(waiting(1 << 20, taken)):
        taken += 1
    assert queue.bytes <= QUEUE_BYTES_MAX[Kind.LOG] and queue.refused == 1
    assert queue.offer(waiting(10), reserve=1 << 20)
    assert [one.number for one in queue.take(3 << 20)] == [0, 1, 2]
    queue.drop_oneway()
    assert all(one.number for one in queue)
    while list(queue.take(1 << 20)):
        pass
    assert (len(queue), queue.bytes) == (0, 0)


def test_a_call_ends_once() -> None:
    calls = PendingCalls()
    frame = Frame(40, Flag.REQUEST, Kind.QUERY, 1, 0, b"")
    for i in range(200):
        number = calls.next_number()
        calls.add(PendingCall(number, BOB, Process(0), frame, 1000 + i, lambda end: None, False))
    assert calls.end(1) is not None and calls.end(1) is None
    assert [call.number for call in calls.expired(1001)] == [2]
    assert calls.next_deadline_us() == 1002
    for number in range(3, 195):
        calls.end(number)
    assert len(calls) == 6 and calls.next_deadline_us() == 1194
    assert len(calls.expired(10_000)) == 6 and calls.next_deadline_us() is None


# Proves: N7
def test_the_reply_cache_is_bounded() -> None:
    cache, asker = RequestDeduplicator(), (ALICE, Process(0), 5)
    assert cache.begin(asker, 1) is True
    assert cache.begin(asker, 1) is False
    cache.end(asker, 1, (40, 2, b"answer"))
    assert cache.begin(asker, 1) == (40, 2, b"answer")
    assert cache.begin((ALICE, Process(0), 6), 1) is True
    cache.forget(ALICE, Process(0), before=6)
    assert cache.begin(asker, 1) is True
    for number in range(2, ANSWERS_MAX + 10):
        cache.begin(asker, number)
    assert cache.begin(asker, 1) is True, "the oldest fell out"
    large = RequestDeduplicator()
    for number in range(1, 8):
        large.begin(asker, number)
        large.end(asker, number, (40, 2, bytes(ANSWER_BYTES_MAX // 4)))
    assert large.begin(asker, 7) != True  # noqa: E712 - a reply, not a flag
    assert large.begin(asker, 1) is True


def test_every_session_state_can_close_and_only_a_greeting_opens_one() -> None:
    for state in SessionState:
        assert TABLE[(state, SessionEvent.LOST)] is SessionState.CLOSED
    assert {pair for pair, state in TABLE.items() if state is SessionState.UP and pair[0] is not SessionState.UP} == {
        (SessionState.GREETING, SessionEvent.WELCOME),
        (SessionState.AWAITING, SessionEvent.HELLO),
    }
    assert all(state is SessionState.CLOSED for (before, _), state in TABLE.items() if before is SessionState.CLOSED)
    session = Session(1, True, None, 0)
    assert not session.apply_state_event(SessionEvent.HELLO, 0) and session.state is SessionState.GREETING
