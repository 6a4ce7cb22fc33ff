"""The SQL port with real clients, over a session that is plain duckdb."""

import asyncio
from pathlib import Path

import psycopg
import pytest

from nodedb_node.config import ClientsSection
from tests.process.pem import Authority
from tests.sql.pgwire import standin
from tests.sql.pgwire.talking import greeting, query
from workers.engines.sql.pgwire.tls import Certificate

SLOW = "SELECT count(*) FROM range(100000000) a, range(100000) b WHERE a.range * b.range % 7 = 3"


def run(work, **options):
    """work(port, server), while the server runs."""

    async def main():
        server, port = await standin.serve(0, **options)
        try:
            async with asyncio.timeout(60):
                await work(port, server)
        finally:
            server.stop()

    asyncio.run(main())


async def connect(port, **options):
    given = {"host": "127.0.0.1", "user": "ann", "dbname": "d", "autocommit": True} | options
    return await psycopg.AsyncConnection.connect(port=port, **given)


async def value(client, text, *values):
    return (await (await client.execute(text, values)).fetchone())[0]


def test_a_client_cancels_its_question_and_goes_on() -> None:
    async def work(port, server):
        client = await connect(port)
        asked = asyncio.ensure_future(client.execute(SLOW))
        while not asked.done():  # the question may not have begun yet
            await client.cancel_safe()
            await asyncio.sleep(0.05)
        assert isinstance(asked.exception(), psycopg.errors.QueryCanceled)
        assert await value(client, "SELECT count(*) FROM users") == 1001
        await client.close()

    run(work)


def test_the_question_of_a_client_that_has_gone_ends() -> None:
    async def work(port, server):
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(greeting(user="ann") + query(SLOW))
        while not standin.Session.running:
            await asyncio.sleep(0.01)
        writer.transport.abort()
        while standin.Session.running or server.clients:
            await asyncio.sleep(0.01)

    run(work)


def test_more_clients_than_allowed_are_refused() -> None:
    async def work(port, server):
        clients = [await connect(port) for _ in range(2)]
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            await connect(port)
        await clients.pop().close()
        while len(server.clients) > 1:
            await asyncio.sleep(0.01)
        await (await connect(port)).close()

    run(work, connections_max=2)


def test_who_says_nothing_is_closed() -> None:
    async def work(port, server):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert b"57014" in await reader.read()
        writer.close()

    run(work, login_s=0.2)


def test_a_reader_that_pauses_gets_all_rows() -> None:
    """More than the buffers between the two hold."""

    async def work(port, server):
        client = await connect(port)
        async with client.cursor() as cursor:
            seen = 0
            async for _ in cursor.stream("SELECT repeat('x', 1000), i FROM range(30000) r(i)"):
                if not seen % 10_000:
                    await asyncio.sleep(0.05)
                seen += 1
        assert seen == 30_000
        await client.close()

    run(work)


def test_a_revoked_certificate_ends_its_connection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("workers.engines.sql.pgwire.tls.RECHECK_S", 0)
    monkeypatch.setattr("workers.engines.sql.pgwire.server.REVOCATIONS_S", 0.01)
    authority = Authority(tmp_path)
    leaves = {name: authority.leaf(name) for name in ("localhost", "stolen", "honest")}
    files = dict(zip(("tls_cert", "tls_key"), map(str, leaves["localhost"]), strict=True))
    files |= {"tls_ca": str(authority.ca), "tls_crl": str(authority.revoke())}
    shown = Certificate(ClientsSection(tls="only", tls_auth_clients="yes", **files))

    async def client(port, name):
        cert, key = leaves[name]
        key.chmod(0o600)
        return await connect(port, sslmode="require", sslcert=str(cert), sslkey=str(key))

    async def work(port, server):
        watching = asyncio.create_task(server.watch_revocations(shown.revoked))
        async with await client(port, "stolen") as stolen, await client(port, "honest") as honest:
            authority.revoke(leaves["stolen"][0])
            with pytest.raises(psycopg.OperationalError):
                while True:
                    await stolen.execute("SHOW timezone")
            assert await value(honest, "SHOW timezone") == "UTC"
        watching.cancel()

    run(work, tls=shown.context)


def test_tls_sessions_are_not_kept(tmp_path: Path) -> None:
    cert, key = Authority(tmp_path).leaf("localhost")
    context = Certificate(ClientsSection(tls="both", tls_cert=str(cert), tls_key=str(key))).context()

    async def work(port, server):
        async with await connect(port, sslmode="require"):
            assert context.session_stats()["number"] == 0

    run(work, tls=lambda: context)


def test_clients_speak_tls_where_it_is_offered(tmp_path: Path) -> None:
    cert, key = Authority(tmp_path).leaf("localhost")
    shown = Certificate(ClientsSection(tls="only", tls_cert=str(cert), tls_key=str(key)))

    async def work(port, server):
        with pytest.raises(psycopg.OperationalError, match="TLS"):
            await connect(port, sslmode="disable")
        client = await connect(port, sslmode="require", password="secret")
        assert client.pgconn.ssl_in_use
        assert await value(client, "SELECT count(*) FROM users WHERE age < %s", 7) == 7
        await client.close()

    run(work, tls=shown.context, only_tls=True, password="secret")
