"""Reads of all keys show one moment, while transactions go on."""

import re
import socket
import time

import pytest
import redis

from tests.process.moments import ENDS, assert_reads_see_whole_transactions, repeating
from tests.process.node import wait_for
from tools.support.raw import encode

pytestmark = pytest.mark.process


@pytest.fixture
def clients(node):
    with redis.Redis(port=node.port) as writer, redis.Redis(port=node.port, protocol=2) as reader:
        writer.flushall()
        yield writer, reader


def test_reads_see_whole_transactions(clients):
    assert_reads_see_whole_transactions(*clients, 60)


def test_a_flush_leaves_no_part_of_a_transaction(node, clients):
    writer, flusher = clients
    with redis.Redis(port=node.port, db=1) as other:
        other.set(ENDS[0], "stays")  # so this vShard is flushed in steps, after the other

    def write(number):
        pipeline = writer.pipeline(transaction=False)
        for _ in range(10):
            pipeline.eval("redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])", 2, *ENDS)
        pipeline.execute()

    with repeating(write):
        for _ in range(30):
            flusher.flushdb()
            assert len(set(flusher.mget(ENDS))) == 1


def test_keys_follows_a_key_that_moves_within_a_vshard_during_the_scan(clients):
    writer, reader = clients
    writer.mset({f"{{a}}other\r\n{number}": 1 for number in range(10_000)} | {"{a}job:0": 1})
    with repeating(lambda number: writer.rename(f"{{a}}job:{number}", f"{{a}}job:{number + 1}")):
        for _ in range(10):
            assert len(reader.keys("{a}job:*")) == 1
        names = reader.keys()
    assert len(names) == len(set(names)) == 10_001


def test_a_dump_has_each_key_once_and_whole_transactions(node, clients):
    writer, _ = clients
    accounts = [f"account:{end}{number}" for end in ENDS for number in range(4)]
    writer.mset(dict.fromkeys([*accounts, *map(str, range(10_000))], "v000000"))
    with repeating(lambda number: writer.mset(dict.fromkeys(accounts, f"v{number:06}"))):
        for _ in range(3):
            with socket.create_connection(("127.0.0.1", node.port), 60) as link, link.makefile("rb") as replies:
                link.sendall(encode([b"SYNC"]))
                versions = re.findall(rb"account:{\d+}\d.(v\d{6})", replies.read(), re.DOTALL)
            assert versions == versions[:1] * len(accounts) != []


@pytest.mark.parametrize("command", ["TS.ADD odd 1 1", "BF.ADD odd 1", "VADD odd VALUES 1 1 member"])
def test_a_dump_fails_rather_than_omit_a_key(clients, command):
    writer, reader = clients
    writer.execute_command(*command.split())
    with pytest.raises(redis.ResponseError, match="cannot hold the key odd "):
        reader.execute_command("SYNC")


def test_a_rename_that_would_end_a_rule_is_refused(clients):
    client, _ = clients
    for key in ENDS:
        client.ts().create(key)
    client.ts().createrule(*ENDS, "sum", 100)
    for key in ENDS:
        with pytest.raises(redis.ResponseError, match="would end a rule"):
            client.rename(key, f"{key}new")
    client.ts().deleterule(*ENDS)
    assert all(client.rename(key, f"{key}new") for key in ENDS)


def test_search_and_sql_see_no_expired_field(clients):
    _, client = clients
    ask, keys = client.execute_command, [f"offer:{number}" for number in range(200)]

    def sums():
        return ask("FT.SEARCH", "offers", "@price:[1 1]")[0], ask("SQL", "SELECT count(price) FROM offers")[-1][0]

    ask("FT.CREATE", "offers", "PREFIX", 1, "offer:", "SCHEMA", "price", "NUMERIC")
    ask("SQL", "CREATE TABLE offers (price bigint, name text) WITH (prefix = 'offer:')")
    expiry_ms = int(time.time() * 1000) + 2000
    pipeline = client.pipeline(transaction=False)
    for number, key in enumerate(keys):
        pipeline.hset(key, mapping={"price": 1, "name": key})
        pipeline.hpexpireat(key, expiry_ms + number % 2 * 10**9 - number, "price")
    pipeline.set("expired", 1, pxat=expiry_ms + 10).execute()
    wait_for(sums, "the sidecars")
    client.client_pause(600_000, all=False)  # so that nothing is deleted
    try:
        wait_for(lambda: not client.exists("expired"), "the expiry")
        assert sums() == (100, 100)
    finally:
        client.client_unpause()
    ask("SQL", "DROP TABLE offers")
