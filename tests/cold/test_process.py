"""What the storage process has done when it answers."""
# Proves: M17

import asyncio
import os
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from workers.cold.process import Process
from workers.cold.wire import Fetch, Open, Put, ToStorage
from workers.sidecar.link import Link
from workers.sidecar.wire import Begin


async def ask(*questions: tuple[ToStorage, object], deadline_ms: int = 60_000) -> list[object]:
    loop, (here, there) = asyncio.get_running_loop(), socket.socketpair()
    process = Process(Begin("storage-0", 0, 0, deadline_ms, "info", "text", 0, []))
    link = Link(lambda _: None, lambda _: None, lambda: None)
    await loop.create_unix_connection(lambda: process.link, sock=there)
    transport, _ = await loop.create_unix_connection(lambda: link, sock=here)
    try:
        return [await link.call(question, answer) for question, answer in questions]
    finally:
        transport.close()
        await process.ended.wait()


def test_an_object_in_a_directory_is_on_disk_before_the_log_names_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced, fsync = set[str](), os.fsync

    def note(fd: int) -> None:
        synced.add(os.readlink(f"/proc/self/fd/{fd}"))
        fsync(fd)

    monkeypatch.setattr(os, "fsync", note)
    url = f"file://{tmp_path}/new/some%20folder"
    answers = asyncio.run(ask((Open(url), None), (Put("c/1/a", b"old"), None), (Fetch("c/1/a"), list[bytes])))
    assert answers[-1] == [b"old"]
    new = tmp_path / "new" / "some folder"
    assert {str(path) for path in (new / "c/1/a", new / "c/1", new / "c", new, new.parent, tmp_path)} <= synced


class Slow(BaseHTTPRequestHandler):
    """A bucket behind a slow line."""

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        time.sleep(1)
        self.send_response(200)
        self.send_header("etag", '"1"')
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


def test_writing_may_take_longer_than_a_client_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Slow)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    place = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}", "NO_PROXY": "127.0.0.1"}
    keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
    for name, value in (place | keys).items():
        monkeypatch.setenv(name, value)
    try:
        asyncio.run(ask((Open("s3://bucket/prefix"), None), (Put("c/1/a", b"old"), None), deadline_ms=1000))
    finally:
        server.shutdown()
        server.server_close()
