"""Buckets that are slow, refuse requests, or ignore conditions. The store is a small server on the loopback."""

import asyncio
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest

from nodedb_node.backup import objects
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import archiving
from nodedb_node.mirror.archive.layout import ArchiveOwner
from nodedb_node.mirror.archive.shelf import ArchiveStorage
from workers.engines.cold import process as cold
from workers.engines.cold.wire import Open, Put

URL = "s3://a-bucket-with-a-rather-long-name/" + "folder/" * 30 + "shop"


class Bucket(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        threading.Event().wait(self.server.delay_s)
        code = self.server.refusal
        body = f"<Error><Code>{code}</Code><Message>It says why.</Message></Error>".encode() if code else b""
        self.send_response(400 if code else 200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body)

    def do_DELETE(self):
        self.server.deleted.append(self.path.rpartition("/")[2])
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def bucket(monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Bucket) as server:
        server.refusal, server.delay_s, server.deleted = "", 0, []
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        place = {"AWS_ENDPOINT": f"http://127.0.0.1:{server.server_port}", "NO_PROXY": "127.0.0.1"}
        for name, value in (keys | place).items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def test_a_refusal_shows_the_code_of_the_store(bucket):
    bucket.refusal = "ExpiredToken"
    with pytest.raises(Refused, match=r"cannot be used: ExpiredToken: It says why\.$"):
        ArchiveStorage(URL, create=True).write("one", 1)


def test_an_upload_gets_time_by_its_size(bucket, monkeypatch):
    monkeypatch.setattr(objects, "REQUEST_S", 0.1)
    bucket.delay_s = 0.3
    assert ArchiveStorage(URL, create=True).write("one", os.urandom(1 << 20)).size > 1 << 20


def test_an_upload_of_old_samples_gets_time_by_its_size(bucket, monkeypatch):
    async def upload():
        process = cold.Process()
        for request in (Open(URL, ""), Put("one", bytes(1 << 20))):
            assert await process._handle_request(msgspec.msgpack.encode(request)) is None

    for module in (objects, cold):
        monkeypatch.setattr(module, "REQUEST_S", 0.1)
    bucket.delay_s = 0.3
    asyncio.run(upload())


def test_plain_http_is_allowed_unless_it_is_forbidden(bucket, monkeypatch):
    monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
    assert ArchiveStorage(URL, create=True).write("one", 1)
    monkeypatch.setenv("AWS_ALLOW_HTTP", "false")
    with pytest.raises(Refused, match="AWS_ALLOW_HTTP"):
        ArchiveStorage(URL, create=True)


def test_a_store_that_ignores_conditions_is_refused(bucket):
    with pytest.raises(Refused, match="If-None-Match"):
        archiving._refuse_overwriting_store(ArchiveStorage(URL, create=True), ArchiveOwner(("a",)))


def test_objects_are_deleted_in_a_store_without_bulk_deletion(bucket):
    ArchiveStorage(URL, create=True).delete(["one", "two"])
    assert sorted(bucket.deleted) == ["one", "two"]
