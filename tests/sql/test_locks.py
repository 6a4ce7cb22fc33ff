"""The lock table under random requests, and its clients over a network that loses, delays and repeats calls."""

import asyncio
import itertools
import random
import secrets
from collections import Counter
from contextlib import suppress
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import structs

from nodedb_node.native.kernels import slot_of_key
from tests.sql.simulated_cluster import simulate
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.client import LockClient
from workers.engines.sql.locks.leases import ANNOUNCE_LOSS, BRIEF_S, LEASE_S, LOSS_KEY, Leadership
from workers.engines.sql.locks.server import LockServer
from workers.engines.sql.locks.session_locks import UNREACHABLE, SessionLocks
from workers.engines.sql.locks.table import Acquire, LockTable, Outcome, Strength
from workers.engines.sql.txn.lock_loss import commit_while_locked
from workers.engines.sql.txn.marks import UNKNOWN
from workers.sidecar.link import Refused

KEY_SHARE, SHARE, NO_KEY_UPDATE, UPDATE = Strength
COMPATIBLE = [{KEY_SHARE}, {SHARE}, {KEY_SHARE, SHARE}, {KEY_SHARE, NO_KEY_UPDATE}]


def new_mark():
    """A mark of the loss key that no call has confirmed."""
    return secrets.token_bytes(12)


def run_transactions(seed, is_ordered):
    """Six sessions run transactions in a random interleaving. Returns the count of each outcome."""
    rng, table, tickets, counts = random.Random(seed), LockTable(), itertools.count(), Counter()
    held, waiting = {session: [] for session in range(6)}, {}

    def end(session):
        for request in [*held[session], *filter(None, [waiting.pop(session, None)])]:
            table.release(session, request.ticket)
        held[session] = []

    def take_outcomes():
        while table.outcomes:
            session, ticket, outcome = table.outcomes.pop(0)
            counts[outcome] += 1
            if session in waiting and waiting[session].ticket == ticket:
                held[session] += [waiting.pop(session)] * (outcome is Outcome.GRANTED)
        locks = [(session, *lock) for session, requests in held.items() for one in requests for lock in one.locks]
        for one, other in itertools.combinations(locks, 2):
            assert one[0] == other[0] or one[1] != other[1] or {one[2], other[2]} in COMPATIBLE

    for _ in range(200):
        session = rng.randrange(6)
        last = held[session][-1].locks[-1][0] if is_ordered and held[session] else ""
        names = [name for name in rng.sample(["a", "b", "key c", "key d", "key e"], rng.randint(1, 3)) if name > last]
        if rng.random() < (0.03 if session in waiting else 0.3):
            end(session)
        elif names and session not in waiting:
            locks = [(name, rng.choice([*Strength])) for name in (sorted(names) if is_ordered else names)]
            waiting[session] = Acquire(next(tickets), 1, locks, rng.random() < 0.9)
            table.acquire(session, waiting[session])
        take_outcomes()
    while running := [session for session in held if held[session] and session not in waiting]:
        end(running[0])
        take_outcomes()
    assert not waiting, "a deadlock was missed, or a waiter was not woken"
    assert not any(vars(table).values())
    return counts


@pytest.mark.parametrize("is_ordered", [False, True])
def test_locks_exclude_and_only_cycles_fail(is_ordered):
    counts = sum((run_transactions(seed, is_ordered) for seed in range(100)), Counter())
    assert counts[Outcome.GRANTED] and counts[Outcome.BUSY] and bool(counts[Outcome.DEADLOCK]) != is_ordered


def test_a_reader_queues_behind_a_writer_unless_that_would_deadlock():
    table, requests = LockTable(), [(1, "a", SHARE), (3, "b", UPDATE), (2, "a", UPDATE), (3, "a", SHARE)]
    for ticket, (session, *lock) in enumerate(requests):
        table.acquire(0, Acquire(ticket, session, [tuple(lock)]))
    assert [ticket for _, ticket, _ in table.outcomes] == [0, 1]
    table.acquire(0, Acquire(4, 1, [("b", SHARE)]))
    assert table.outcomes[2:] == [(0, 3, Outcome.GRANTED)]


def test_a_request_for_a_row_passes_a_waiter_but_cannot_starve_it():
    table = LockTable()

    def is_granted(session, strength):
        table.acquire(0, Acquire(session, session, [("key row", strength)]))
        return (0, session, Outcome.GRANTED) in table.outcomes

    assert is_granted(1, NO_KEY_UPDATE) and not is_granted(2, UPDATE)
    assert is_granted(3, KEY_SHARE)
    table.release(0, 1)
    assert not is_granted(4, KEY_SHARE)
    table.release(0, 3)
    assert table.outcomes[-1] == (0, 2, Outcome.GRANTED)


class Network:
    def __init__(self, seed):
        self.rng, self.term, self.cut, self.run = random.Random(seed), 1, set(), AsyncMock(return_value=b"+OK")
        self.clients, self.is_upgraded, self.is_calm = {}, True, False
        self.server = LockServer(lambda: Leadership(self.term, self.term - 1), self.reclaims, self.run, 1.0, 2.0)

    def client(self, node):
        self.clients[node] = LockClient((node, 0), self.send)
        return self.clients[node]

    def reclaims(self, term):
        return [partial(self.announce, node, term) for node in self.clients] if self.is_upgraded else None

    async def announce(self, node, term):
        if node in self.cut:
            raise Refused("TRYAGAIN")
        await self.clients[node].reclaim_locks(term)

    async def hop(self, call):
        await asyncio.sleep(0.001 if self.is_calm else self.rng.choices((0.001, 0.1, 2.5), (90, 9, 1))[0])
        if call.place[0] in self.cut or (not self.is_calm and self.rng.random() < 0.05):
            raise Refused("TRYAGAIN")

    async def deliver(self, call):
        with suppress(Refused):
            await self.hop(call)
            reply = await self.server.handle_request(call)
            await self.hop(call)
            return reply

    async def send(self, call):
        """A call arrives even if its sender has given up."""
        if (reply := await asyncio.shield(self.deliver(call))) is None:
            raise Refused("TRYAGAIN")
        return reply


@pytest.mark.parametrize("seed", range(3))
def test_an_advisory_lock_has_one_holder_through_partitions_and_new_leaders(seed):
    network, holders, counts = Network(seed), set(), Counter()

    async def session(client):
        locks = SessionLocks(client, 4)
        locks.on_loss = lambda: holders.discard(locks)
        while counts.total() < 30:
            with suppress(SqlError):
                await locks.acquire_advisory("a", UPDATE, None, True)
                assert not holders
                holders.add(locks)
                await asyncio.sleep(network.rng.choice((0, 3 * LEASE_S)))
                counts["kept" if locks in holders else "lost"] += 1
                holders.discard(locks)
                await locks.release_all_advisory()

    async def main():
        sessions = asyncio.gather(*map(session, [network.client(node) for node in range(3)] * 2))
        while not sessions.done():
            await asyncio.sleep(network.rng.uniform(0, 3 * LEASE_S))
            network.cut = {network.rng.randrange(4)}
            network.term += network.rng.randrange(2)
        await sessions

    simulate(main())
    assert counts["kept"] and counts["lost"]


def test_a_lost_advisory_lock_is_not_passed_on_behind_its_session():
    async def main():
        network = Network(1)
        network.is_calm = True
        holder, other = (SessionLocks(network.client(node), 30) for node in (1, 2))
        await holder.acquire_advisory("a", UPDATE, None, True)
        network.cut = {1}
        holder.on_loss = network.cut.clear  # the link returns before the lease ends at the table
        await asyncio.sleep(2 * LEASE_S)
        assert not await other.acquire_advisory("a", UPDATE, None, False)
        await holder.release_all_advisory()
        assert await other.acquire_advisory("a", UPDATE, None, False)
        with pytest.raises(SqlError, match="lost an advisory lock"):
            await holder.are_still_held(new_mark())

    simulate(main())


@pytest.mark.parametrize("is_advisory", [False, True])
def test_a_commit_with_an_unknown_outcome_is_stopped_before_its_lock_is_free(is_advisory):
    async def main():
        network = Network(1)
        locks, successor = (SessionLocks(network.client(node), 30) for node in (1, 2))
        await (locks.acquire_advisory("a", UPDATE, 0, True) if is_advisory else locks.acquire({"a": UPDATE}, 0))
        keys = AsyncMock(release=Mock())
        keys.separate_client = lambda: keys
        keys.watch_key_versions.return_value = {LOSS_KEY: b"mark"}
        keys.commit.side_effect = SqlError(*UNKNOWN)
        keys.commit_without_watch.side_effect = [*[SqlError(*UNKNOWN)] * 50, None]
        with pytest.raises(SqlError, match="unknown"):
            await commit_while_locked(keys, locks, {}, [(b"DEL", b"row")], is_one_step=is_advisory)
        locks.release()
        await successor.acquire({"a": UPDATE}, 0)
        assert [call.args for call in keys.commit_without_watch.await_args_list] == [(ANNOUNCE_LOSS,)] * 51

    simulate(main())


def test_the_loss_of_a_row_lock_ends_a_mark_and_is_known_to_its_holder():
    async def main():
        network = Network(1)
        first, second = (SessionLocks(network.client(node), 30) for node in (1, 2))
        await first.acquire({"row": UPDATE}, 0)
        await asyncio.sleep(3 * LEASE_S)
        assert await first.are_still_held(new_mark()) and not await second.acquire({"row": SHARE}, 0, waits=False)
        network.run.reset_mock()
        network.cut = {1}
        await second.acquire({"row": UPDATE}, 0)
        network.run.assert_any_await([b"nd.sql.set", LOSS_KEY, b""])
        network.cut = set()
        assert not await first.are_still_held(new_mark()) and await second.are_still_held(new_mark())
        assert await SessionLocks(network.client(2), 30).acquire({"row": UPDATE}, 0, waits=False)  # its successor

    simulate(main())
    assert slot_of_key(LOSS_KEY) == 0


@pytest.mark.parametrize(
    ("is_upgraded", "cut", "tables", "is_kept", "has_grace"),
    [
        (True, set(), 1, True, False),
        (True, set(), 3, True, False),
        (True, {3}, 1, True, True),
        (True, {1}, 1, False, True),
        (True, {1}, 2, False, True),
        (False, set(), 1, False, True),
    ],
)
def test_a_new_table_keeps_the_locks_of_the_reachable_processes(is_upgraded, cut, tables, is_kept, has_grace):
    async def main():
        network, now = Network(1), asyncio.get_running_loop().time
        network.is_upgraded, network.is_calm = is_upgraded, True
        holder, other, _ = (SessionLocks(network.client(node), 30) for node in (1, 2, 3))
        await holder.acquire({"row": UPDATE}, 0)
        network.cut = cut
        for _ in range(tables):
            network.term, began_s = network.term + 1, now()
            assert await other.are_free({"row": UPDATE}) != is_kept
        await other.acquire({"free": UPDATE}, 0)
        assert now() - began_s < 1
        network.cut = cut - {1}
        assert await holder.are_still_held(new_mark()) == is_kept
        network.cut = cut
        await other.acquire_advisory("a", UPDATE, None, False)
        assert (now() - began_s > LEASE_S / 2) == has_grace

    simulate(main())


@pytest.mark.parametrize(("terms", "code"), [((2, 3, 4), None), ((2, 2, 2), UNREACHABLE[0])])
def test_a_session_waits_while_the_lock_table_moves_from_node_to_node(terms, code):
    async def main():
        network = Network(1)
        network.is_calm, network.cut = True, {1}
        client = network.client(1)
        locking = asyncio.create_task(SessionLocks(client, 4).acquire({"row": UPDATE}, 0))
        for network.term in terms:  # each table announces itself, and is gone before it has answered a call
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.create_task(client.reclaim_locks(network.term)), 2)
        network.cut = set()
        await asyncio.wait([locking])
        return locking.exception() and locking.exception().code

    assert simulate(main()) == code


def test_a_lock_from_before_the_preceding_table_counts_as_interrupted():
    async def main():
        network = Network(1)
        network.is_calm = True
        holder, other = (SessionLocks(network.client(node), 30) for node in (1, 2))
        await holder.acquire({"row": UPDATE}, 0)
        network.cut, network.term = {1}, 2
        assert await other.are_free({"row": UPDATE})
        network.cut, network.term = set(), 3
        assert not await other.are_free({"row": UPDATE}) and not await holder.are_still_held(new_mark())

    simulate(main())


@pytest.mark.parametrize(("restarts", "hold_s", "all_finish"), [(True, 1, True), (True, 30, False), (False, 1, False)])
def test_the_sql_command_waits_while_the_queue_moves(restarts, hold_s, all_finish):
    async def update(client, rows):
        locks = SessionLocks(client, 30)
        locks.timeout_ms, locks.progress_restarts_timeout = 10_000, restarts
        await locks.acquire(dict.fromkeys(rows, UPDATE), 0)
        await asyncio.sleep(hold_s)
        locks.release()

    async def main():
        clients = [*map(Network(1).client, range(3))]
        updates = [update(clients[n % 3], ["hot"]) for n in range(60)]
        updates += [update(clients[0], ["other", "hot"]) for _ in range(2)]  # the second waits for one that waits
        return await asyncio.gather(*updates, return_exceptions=True)

    assert {error.code for error in simulate(main()) if error} == (set() if all_finish else {"55P03"})


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("joins_while_held", [False, True])
def test_a_released_lock_is_free_for_all_also_at_a_node_that_has_just_joined(seed, joins_while_held):
    async def pass_on(holder, successor):
        for _ in range(30):
            assert await holder.acquire({"row": UPDATE}, 0)
            await holder.release_everywhere()
            assert await successor.are_free({"row": UPDATE})

    async def main():
        network = Network(seed)
        client = network.client(1)
        holder = SessionLocks(client, 30)
        await pass_on(holder, SessionLocks(client, 30))
        if joins_while_held:
            assert await holder.acquire({"row": UPDATE}, 0)
        await pass_on(holder, SessionLocks(network.client(2), 30))

    simulate(main())


@pytest.mark.parametrize(("hold_s", "is_granted"), [(0.5, True), (3 * BRIEF_S, False)])
def test_a_request_that_may_not_wait_is_put_off_for_a_brief_lock_but_not_for_long(hold_s, is_granted):
    async def main():
        network, loop = Network(1), asyncio.get_running_loop()
        network.is_calm = True
        holder, other = (SessionLocks(network.client(node), 30) for node in (1, 2))
        holder.ask_early({"row": UPDATE}, is_brief=True)
        assert await holder.adopt_early([("row", UPDATE)], 0)
        loop.call_later(hold_s, holder.release)
        began_s = loop.time()
        assert await other.are_free({"row": UPDATE}) == is_granted
        assert loop.time() - began_s < min(hold_s, BRIEF_S) + 0.3
        assert await holder.acquire({"row": UPDATE}, 0, waits=False)  # the probe has left nothing

    simulate(main())


def test_a_table_that_awaits_no_brief_lock_is_told_of_a_release_before_the_statement_ends():
    async def main():
        network = Network(1)
        network.is_calm = True

        async def send(call):
            return structs.replace(await network.send(call), awaits_brief=False, wanted=[])

        locks = SessionLocks(LockClient((1, 0), send), 30)
        locks.ask_early({"row": UPDATE}, is_brief=True)
        assert await locks.adopt_early([("row", UPDATE)], 0)
        await locks.release_everywhere()
        assert not network.server._leases._table._requests

    simulate(main())


def test_on_a_mirror_rows_need_no_locks_and_advisory_locks_are_refused():
    async def main():
        locks = SessionLocks(LockClient((1, 0), AsyncMock(return_value=None)), 4)
        assert await locks.acquire({"row": UPDATE}, 0) and await locks.are_still_held(new_mark())
        with pytest.raises(SqlError, match="a mirror"):
            await locks.acquire_advisory("a", UPDATE, None, True)

    simulate(main())


@pytest.mark.parametrize("seed", range(5))
def test_a_probe_sees_held_locks_and_leaves_none(seed):
    async def main():
        network = Network(seed)
        prober, holder = (SessionLocks(network.client(node), 30) for node in (1, 2))
        assert await prober.are_free({"row": UPDATE})  # it is sent again after the registration
        assert await holder.acquire({"row": SHARE}, 0, waits=False)
        assert await prober.are_free({"row": SHARE}) and not await prober.are_free({"other": UPDATE, "row": UPDATE})
        assert await holder.acquire({"other": UPDATE, "row": UPDATE}, 0, waits=False)

    simulate(main())
