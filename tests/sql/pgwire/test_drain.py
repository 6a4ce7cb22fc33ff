"""How sessions end when their node sends them away."""

import asyncio
import time

import psycopg
import pytest

from tests.sql.pgwire import standin
from tests.sql.pgwire.talking import SYNC, bind, execute, greeting, parse, query
from tests.sql.pgwire.test_server import SLOW, connect, run, value
from workers.engines.sql.pgwire import wire
from workers.engines.sql.wire import DrainSessions

NEVER_S = 600
WRITE = "INSERT INTO cities VALUES ('city:2', 'Oslo')"


async def begin_drain(port, server, transactions_s=NEVER_S, commits_s=NEVER_S):
    """Returns the drain's task, once it has ended an idle session."""
    reader, writer = await log_in(port)
    writer.write(query("SHOW timezone"))
    await reader.readuntil(wire.ready_for_query("I"))
    draining = asyncio.create_task(server.drain(DrainSessions("go elsewhere", transactions_s, commits_s)))
    assert b"57P01" in await reader.read()
    writer.close()
    return draining


async def log_in(port):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(greeting(user="ann"))
    await reader.readuntil(wire.ready_for_query("I"))
    return reader, writer


class HeldCommit:
    def __init__(self, monkeypatch):
        self.has_begun = asyncio.Event()
        self.may_end = asyncio.Event()
        monkeypatch.setattr(standin.Session, "commit", self._commit)

    async def _commit(self):
        self.has_begun.set()
        await self.may_end.wait()

    async def begin(self, client):
        await client.execute(f"BEGIN; {WRITE}")
        reply = asyncio.create_task(client.execute("COMMIT"))
        await self.has_begun.wait()
        return reply


@pytest.mark.parametrize(
    ("beginning", "ending"),
    [(query(f"BEGIN; {WRITE}"), query("COMMIT")), (parse("SELECT 2") + bind() + execute(), SYNC)],
    ids=["block", "before Sync"],
)
def test_a_transaction_finishes_and_the_next_does_not_begin(beginning, ending):
    async def work(port, server):
        _, silent = await asyncio.open_connection("127.0.0.1", port)
        reader, writer = await log_in(port)
        writer.write(beginning)
        await reader.readexactly(1)
        draining = await begin_drain(port, server)
        writer.write(ending + query("SELECT 'too late'"))
        assert b"57P01" not in await reader.readuntil(wire.ready_for_query("I"))
        rest = await reader.read()
        assert b"57P01" in rest and b"too late" not in rest
        await draining
        writer.close()
        silent.close()

    run(work)


@pytest.mark.parametrize("check", ["", "SELECT 1", "select 1;", "-- ping"])
def test_a_connection_that_a_pool_has_just_checked_serves_one_more_transaction(monkeypatch, check):
    monkeypatch.setattr("workers.engines.sql.pgwire.server.CHECKED_S", NEVER_S)

    async def work(port, server):
        async with await connect(port) as client:
            await client.execute(WRITE)
            await client.execute(check)
            draining = await begin_drain(port, server)
            assert await value(client, "SELECT count(*) FROM users WHERE age < %s", 7) == 7
            await draining

    run(work)


@pytest.mark.parametrize("stalls_before_check", [False, True])
def test_a_stall_of_the_server_does_not_use_up_the_time_after_a_check(monkeypatch, stalls_before_check):
    checked_s = 0.5
    monkeypatch.setattr("workers.engines.sql.pgwire.server.CHECKED_S", checked_s)

    async def work(port, server):
        reader, writer = await log_in(port)
        draining = asyncio.create_task(server.drain(DrainSessions("go elsewhere", NEVER_S, NEVER_S)))
        await asyncio.sleep(0)
        if stalls_before_check:
            writer.write(query(""))
            time.sleep(checked_s)  # the stall, since the server shares this loop
            await reader.readuntil(wire.ready_for_query("I"))
        writer.write(query("SELECT 'in time'"))
        time.sleep(checked_s)
        assert b"in time" in await reader.read()
        await draining
        writer.close()

    run(work)


def test_a_checked_connection_that_stays_unused_does_not_hold_the_drain():
    async def work(port, server):
        async with await connect(port):
            await (await begin_drain(port, server))

    run(work)


def test_a_late_reader_gets_its_reply_although_it_has_sent_more():
    async def work(port, server):
        reader, writer = await log_in(port)
        writer.write(query("BEGIN"))
        await reader.readuntil(wire.ready_for_query("T"))
        draining = await begin_drain(port, server)
        writer.write(query("SELECT repeat('x', 900000); COMMIT") + query(" " * 100_000) * 200)
        await writer.drain()
        assert wire.command_complete("COMMIT") in await reader.read()
        await draining
        writer.close()

    run(work)


def test_the_time_limit_ends_transactions_and_statements_but_awaits_a_commit(monkeypatch):
    async def work(port, server):
        commit = HeldCommit(monkeypatch)
        async with await connect(port) as committer, await connect(port) as idle:
            reply = await commit.begin(committer)
            await idle.execute("BEGIN")
            reader, writer = await log_in(port)
            writer.write(query(f"SELECT repeat('x', 100000); {SLOW}"))
            await reader.readexactly(1)
            draining = await begin_drain(port, server, transactions_s=0)
            rest = await reader.read()
            assert b"57P01" in rest and b"57014" not in rest
            assert b"SERROR" not in rest and wire.ready_for_query("I") not in rest  # a pool would keep the connection
            writer.close()
            with pytest.raises(psycopg.OperationalError, match="go elsewhere"):
                await idle.execute("COMMIT")
            assert not draining.done()
            commit.may_end.set()
            assert (await reply).statusmessage == "COMMIT"
            await draining

    run(work)


def test_a_commit_that_outlasts_the_drain_is_reported_as_unknown(monkeypatch):
    async def work(port, server):
        commit = HeldCommit(monkeypatch)
        async with await connect(port) as committer:
            reply = await commit.begin(committer)
            draining = await begin_drain(port, server, transactions_s=0, commits_s=0)
            with pytest.raises(psycopg.errors.StatementCompletionUnknown):
                await reply
            commit.may_end.set()
            await draining

    run(work)
