"""`export --follow` and `import --follow` succeed only if both sides are equal when they end.

They run in the test's process, which changes a server after the comparison has read its last key.
"""

import signal
from functools import partial

import pytest

from nodedb_node import client
from nodedb_node.cli.export_follow import RedisExporter
from nodedb_node.cli.import_follow import FollowOptions, RedisFollower, parse_redis_url
from nodedb_node.errors import StartError
from nodedb_node.follow.watch import NodeWatch
from tests.clients import reference
from tests.process.node import wait_for
from tests.process.pem import Authority
from tests.process.test_export_follow import LATE_MS, differing
from tests.process.test_import_follow import DISKLESS, LIBRARY, redis
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply

pytestmark = pytest.mark.process

DATA = """SET k 1 EX 9000; HSET h a 1 b 2; XADD x 1 a 1; XADD x 2 a 1; XGROUP CREATE x g 0
    ; XREADGROUP GROUP g c COUNT 1 STREAMS x >"""
CONSUME = "XREADGROUP GROUP g c STREAMS x >"
EVICT = "CONFIG SET maxmemory-policy volatile-lru maxmemory 1; PING; CONFIG SET maxmemory 0"


@pytest.fixture
def ours(node, monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with Connection(node.port, 60) as link:
        run(link, "FLUSHALL; FUNCTION FLUSH")
        yield link


@pytest.fixture
def meanwhile(monkeypatch):
    """A list of functions, of which one is called at the end of each comparison."""
    actions, changed_names = [], NodeWatch.changed_names

    def act_first(watch):
        if actions:
            actions.pop()()
        return changed_names(watch)

    monkeypatch.setattr(NodeWatch, "changed_names", act_first)
    return actions


def run(link, lines):
    assert not any(isinstance(one, ErrorReply) for one in link.pipeline([line.split() for line in lines.split(";")]))


def follow(verb, node, port, url="redis://127.0.0.1:{}"):
    """Copies and compares, as after an early Ctrl-C."""
    servers = parse_redis_url(url.format(port)), partial(client.Connection.to, "127.0.0.1", node.port)
    options = FollowOptions(replace=False, discard=True, compare=True, finish=False)
    follower = RedisExporter(*servers) if verb == "export" else RedisFollower(*servers, options)
    follower._stopping = True
    follower.run(discard=True) if verb == "export" else follower.run()


@pytest.mark.parametrize(
    ("verb", "side", "change", "error"),
    [
        ("export", "node", CONSUME, "still being written"),
        ("export", "node", "XREADGROUP GROUP g c STREAMS x 0", "still being written"),
        ("export", "redis", EVICT, "has evicted 1 keys"),
        ("export", "redis", "INCR k", "written by another client"),
        ("import", "node", CONSUME, "differs from Redis in 1 keys"),
        ("import", "node", "INCR k; SET more 1", "differs from Redis in 2 keys"),
        ("import", "redis", EVICT, "still being written"),
        ("import", "redis", "HDEL h a", "still being written"),
    ],
)
def test_a_change_behind_the_comparison_is_an_error(node, ours, meanwhile, tmp_path, verb, side, change, error):
    with redis(tmp_path, *DISKLESS) as (port, theirs):
        run(ours if verb == "export" else theirs, DATA)
        meanwhile += [partial(run, ours if side == "node" else theirs, change)] * 3
        with pytest.raises(StartError, match=error):
            follow(verb, node, port)


def test_an_export_repairs_a_redis_that_has_lost_its_keys(node, ours, meanwhile, tmp_path):
    run(ours, DATA)
    with redis(tmp_path) as (port, theirs):
        meanwhile.append(partial(run, theirs, "FLUSHALL"))
        follow("export", node, port)
        assert differing(ours, theirs) == [] and not meanwhile


@pytest.mark.parametrize("version", [reference.NEWER, reference.VALKEY])
def test_expiring_keys_and_fields_go_both_ways_by_tls(node, ours, meanwhile, tmp_path, capsys, version):
    authority, tls_port = Authority(tmp_path), free_ports(1)
    cert, key = authority.leaf("server")
    tls = f"--tls-port {tls_port} --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {authority.ca}"
    url = "rediss://127.0.0.1:{{}}?ssl_ca_certs={}&ssl_certfile={}&ssl_keyfile={}".format(
        authority.ca, *authority.leaf("client")
    )
    run(ours, f"{DATA}; HPEXPIREAT h {LATE_MS} FIELDS 1 b; PEXPIREAT h {LATE_MS + 1}")
    with (
        reference.redis_server("--dir", str(tmp_path), *DISKLESS, *tls.split(), version=version) as port,
        Connection(port, 60) as theirs,
    ):
        with pytest.raises(StartError, match="certificate verify failed"):
            follow("export", node, tls_port, "rediss://127.0.0.1:{}")
        unnamed = url.replace("127.0.0.1", "127.1")  # the same address, which the certificate does not name so
        with pytest.raises(StartError, match=r"is not trusted.*ssl_check_hostname=false"):
            follow("import", node, tls_port, unnamed)
        url = f"{unnamed}&ssl_check_hostname=false" if version == reference.VALKEY else url
        for verb, source, target in (("export", ours, theirs), ("import", theirs, ours)):
            run(source, "SET soon 1 PX 1500; HSETEX brief PX 1500 FIELDS 2 a 1 b 2")
            meanwhile.append(lambda: wait_for(lambda: theirs.call("DBSIZE") == 3, "the expiry", 60))
            follow(verb, node, tls_port, url)
            assert differing(ours, theirs) == [] and "was written" not in capsys.readouterr().err
            assert target.call("HPEXPIRETIME", "h", "FIELDS", 2, "a", "b") == [-1, LATE_MS]


def test_an_export_names_the_commands_that_it_needs(node, ours, tmp_path):
    run(ours, DATA)
    with redis(tmp_path, "--rename-command", "FUNCTION", "") as (port, theirs):
        follow("export", node, port)
        ours.call("FUNCTION", "LOAD", LIBRARY % ("lib", "f"))
        with pytest.raises(StartError, match="must allow FUNCTION"):
            follow("export", node, port)
        run(theirs, "ACL SETUSER default -dump")
        with pytest.raises(StartError, match="DUMP for the comparison"):
            follow("export", node, port)
        assert differing(ours, theirs) == []
