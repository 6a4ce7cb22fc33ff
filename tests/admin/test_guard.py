"""Who may ask the admin endpoints what: loopback everything, others with the token, health for everybody in
one word."""

import asyncio
import base64
from pathlib import Path

import pytest
from starlette.types import Receive, Scope, Send

from nodedb_node.admin.guard import TRUSTED, RequestGuard, is_loopback
from nodedb_node.admin.token import AdminToken
from nodedb_node.errors import StartError

TOKEN = b"a-token-of-some-length"


def asked(path: str, client: str | None, *authorization: bytes, hosts: tuple[bytes, ...] = ()) -> tuple[int, object]:
    """Status, and whether details may be told (None: it never reached the application)."""
    seen: list[object] = []
    statuses: list[int] = []
    refused: list[str] = []

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        seen.append(scope[TRUSTED])
        await send({"type": "http.response.start", "status": 200, "headers": []})

    async def send(message: dict) -> None:  # type: ignore[type-arg]
        if message["type"] == "http.response.start":
            statuses.append(message["status"])

    async def receive() -> dict:  # type: ignore[type-arg]
        return {"type": "http.request"}

    headers = [(b"authorization", value) for value in authorization]
    headers.append((b"x-forwarded-for", b"127.0.0.1"))
    headers += [(b"host", host) for host in hosts]
    scope = {"type": "http", "method": "GET", "path": path, "headers": headers}
    scope["client"] = (client, 1) if client else None
    guard = RequestGuard(app, lambda shown: shown == TOKEN, refused.append, ["db7.example.net", "Db7", ""])
    asyncio.run(guard(scope, receive, send))  # type: ignore[arg-type]
    assert bool(refused) == (statuses == [401])
    return statuses[0], seen[0] if seen else None


@pytest.mark.parametrize("client", ["127.0.0.1", "127.8.8.8", "::1", "::ffff:127.0.0.1"])
def test_loopback_may_ask_everything(client: str) -> None:
    assert is_loopback(client)
    assert asked("/status", client) == (200, True)


@pytest.mark.parametrize(
    "host",
    [b"127.0.0.1:6480", b"10.1.2.3", b"[::1]:6480", b"localhost:6480", b"LOCALHOST.", b"db7", b"db7.example.net:1"],
)
def test_names_of_this_host_need_no_token_from_loopback(host: bytes) -> None:
    assert asked("/status", "127.0.0.1", hosts=(host,)) == (200, True)


@pytest.mark.parametrize(
    "hosts", [(b"evil.example",), (b"127.0.0.1.evil.example:6480",), (b"",), (b"db7", b"evil"), (b"[x",)]
)
def test_a_page_whose_name_is_made_to_mean_loopback_reads_nothing(hosts: tuple[bytes, ...]) -> None:
    assert asked("/status", "127.0.0.1", hosts=hosts) == (401, None)
    assert asked("/readyz", "127.0.0.1", hosts=hosts) == (200, False)
    assert asked("/status", "127.0.0.1", b"Bearer " + TOKEN, hosts=hosts) == (200, True)


# Proves: U14
@pytest.mark.parametrize("client", ["192.0.2.1", "2001:db8::1", "::ffff:192.0.2.1", "", "localhost", None])
def test_others_need_the_token(client: str | None) -> None:
    for path in ("/", "/status", "/metrics", "/livez/", "/nosuch"):
        assert asked(path, client) == (401, None)
        assert asked(path, client, b"Bearer " + TOKEN) == (200, True)
        assert asked(path, client, b"Basic " + base64.b64encode(b"any:" + TOKEN)) == (200, True)
        for wrong in (
            TOKEN,
            b"Basic " + TOKEN,
            b"Basic " + base64.b64encode(TOKEN),
            b"Basic ",
            b"Basic \xff=",
            b"Bearer",
            b"Bearer ",
            b"Bearer x" + TOKEN,
        ):
            assert asked(path, client, wrong) == (401, None)
        assert asked(path, client, b"Bearer " + TOKEN, b"Bearer " + TOKEN) == (401, None)


def test_everybody_may_ask_for_health_in_one_word() -> None:
    for path in ("/livez", "/readyz"):
        assert asked(path, "192.0.2.1") == (200, False)


def test_a_token_is_made_once_and_read_again_when_it_was_replaced(tmp_path: Path) -> None:
    token = AdminToken("", str(tmp_path))
    file = tmp_path / "admin.token"
    made = file.read_bytes().strip()
    assert file.stat().st_mode & 0o777 == 0o600 and len(made) == 64
    assert token.matches(made) and not token.matches(made[:-1]) and not token.matches(b"")
    assert AdminToken("", str(tmp_path)).matches(made)
    file.write_bytes(b"another-token-of-some-length\n")
    assert token.matches(b"another-token-of-some-length") and not token.matches(made)
    file.write_bytes(b"\n")
    assert not token.matches(b"") and token.matches(b"another-token-of-some-length")


def test_a_token_that_is_no_secret_ends_the_start(tmp_path: Path) -> None:
    short = tmp_path / "token"
    short.write_text("short\n")
    for path in (short, tmp_path / "nosuch"):
        with pytest.raises(StartError):
            AdminToken(str(path), str(tmp_path))
