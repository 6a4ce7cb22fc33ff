"""What the storage process has done when it answers."""
# Proves: M17

import asyncio
import os
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import msgspec
import pytest

from workers.engines.cold.process import Process
from workers.engines.cold.wire import Fetch, ListObjects, Open, Put, ToStorage
from workers.sidecar.link import Link, Refused


async def ask(*questions: tuple[ToStorage, object]) -> list[object]:
    loop, (here, there) = asyncio.get_running_loop(), socket.socketpair()
    process = Process()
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
    opening = Open(f"file://{tmp_path}/new/some%20folder", str(tmp_path / "data"))
    answers = asyncio.run(ask((opening, None), (Put("c/1/a", b"old"), None), (Fetch("c/1/a"), list[bytes])))
    assert answers[-1] == [b"old"]
    new = tmp_path / "new" / "some folder"
    assert {str(path) for path in (new / "c/1/a", new / "c/1", new / "c", new, new.parent, tmp_path)} <= synced


@pytest.mark.parametrize("leaves_mount_point", [False, True])
def test_a_directory_whose_share_has_vanished_is_not_created_again(tmp_path: Path, leaves_mount_point: bool) -> None:
    folder, share = tmp_path / "old samples", tmp_path / "share"

    async def send(process: Process, request: ToStorage) -> object:
        return await process._handle_request(msgspec.msgpack.encode(request))

    async def start(node: str) -> Process:
        await send(process := Process(), Open(folder.as_uri(), str(tmp_path / node)))
        return process

    async def run() -> None:
        writer, reader = await start("writer"), await start("reader")
        await send(writer, Put("c/a", b"old"))
        await send(reader, Fetch("c/a"))
        folder.rename(share)
        if leaves_mount_point:
            folder.mkdir()
        processes = writer, reader, await start("writer")
        for process in processes:
            for request in (Put("c/b", b"new"), Fetch("c/a"), ListObjects("c")):
                with pytest.raises(Refused, match=r"TRYAGAIN .* has vanished"):
                    await send(process, request)
        assert folder.exists() == leaves_mount_point and not [*folder.glob("*")]
        share.rename(folder)
        for process in processes:
            await send(process, Put("c/b", b"new"))
            assert await send(process, Fetch("c/a")) == [b"old"]

    asyncio.run(run())


class Bucket(BaseHTTPRequestHandler):
    """A bucket that is busy at first, and answers each GET with 404 and the last part of the path as its code."""

    busy = 0

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        Bucket.busy -= 1
        self.respond(503 if Bucket.busy >= 0 else 200, b"")

    def do_GET(self) -> None:
        self.respond(404, f"<Error><Code>No{self.path.rpartition('/')[2]}</Code></Error>".encode())

    def respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("etag", '"1"')
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Bucket)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    place = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}", "NO_PROXY": "127.0.0.1"}
    keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
    for name, value in (place | keys).items():
        monkeypatch.setenv(name, value)
    yield Open("s3://bucket/prefix", ""), None
    server.shutdown()
    server.server_close()


def test_a_write_outlasts_a_bucket_that_is_busy(bucket) -> None:
    Bucket.busy = 3
    asyncio.run(ask(bucket, (Put("c/1/a", b"old"), None)))
    assert Bucket.busy == -1


@pytest.mark.parametrize(("code", "text"), [("SuchBucket", "TRYAGAIN the bucket"), ("SuchKey", "ERR the object")])
def test_a_missing_bucket_is_not_taken_for_a_missing_object(bucket, code: str, text: str) -> None:
    with pytest.raises(Refused, match=text):
        asyncio.run(ask(bucket, (Fetch(code), list[bytes])))
