"""The names of SQL's keys hold values, so only users who may read the rows see them."""

import pytest
import redis

from tests.process.node import PATIENT, Node
from tools.support.raw import RawConnection

pytestmark = pytest.mark.process

ROW, ENTRY = b"sql:table:logins:token", b"sql:index:logins:1:ann@example.com"
USERS = {
    "~app:* +@all": set(),
    "~app:* %W~* +@all": set(),
    "~* +@all -sql -@hash -dump": set(),
    "~app:* %R~sql:table:logins:* +@all": {ROW},
    "%R~* +@all": {ROW, ENTRY},
}


@pytest.fixture(scope="module", params=[1, 2])
def node(request, tmp_path_factory):
    """A lone worker lists the keys for its scripts in C."""
    with Node(tmp_path_factory.mktemp("node"), PATIENT, workers=request.param) as running:
        yield running.start()


@pytest.fixture(params=USERS)
def visible(request, admin):
    admin.execute_command(f"ACL SETUSER app reset on nopass &* {request.param}")
    return USERS[request.param]


@pytest.fixture
def admin(node):
    with redis.Redis(port=node.port) as client:
        client.flushall()
        yield client


def test_listings(node, admin, visible):
    admin.mset({ROW: 1, ENTRY: 1})
    with redis.Redis(port=node.port, username="app", password="any") as app:

        def drawn():
            script = "return redis.call('randomkey')"
            return {key for _ in range(10) for key in (app.randomkey(), app.eval(script, 0))}

        assert drawn() <= (visible or {None})
        admin.set("other", 1)
        wanted = {b"other", *visible}
        assert drawn() <= wanted
        assert {*app.keys()} == {*app.scan_iter(count=1)} == {*app.pipeline().keys().execute()[0]} == wanted
        assert {*app.eval("return redis.call('keys', '*')", 0)} == wanted
        assert {*app.eval("return redis.call('scan', 0)[2]", 0)} == wanted
        slot = admin.execute_command("CLUSTER KEYSLOT", ROW)
        assert len(app.execute_command("CLUSTER GETKEYSINSLOT", slot, 9)) == (ROW in visible)


@pytest.mark.parametrize(
    "command", [b"PSUBSCRIBE __keyspace*", b"SUBSCRIBE __keyevent@0__:set", b"CLIENT TRACKING ON BCAST"]
)
def test_events(node, admin, visible, command):
    admin.config_set("notify-keyspace-events", "KEA")
    with RawConnection(node.port) as app:
        app.run(b"HELLO", b"3", b"AUTH", b"app", b"any")
        app.run(*command.split())
        for key in ROW, ENTRY, b"app:last":
            admin.set(key + b"{one vShard}", 1)
        heard = b""
        while b"app:last" not in heard:
            heard += app.next()
    assert {key for key in (ROW, ENTRY) if key in heard} == visible


def test_geofence_crossings(node, admin, visible):
    with RawConnection(node.port) as app:
        app.run(b"HELLO", b"3", b"AUTH", b"app", b"any")
        app.run(b"SUBSCRIBE", b"__fence__:city")
        for key in ROW, b"app:last":
            admin.publish("__fence__:city", b"enter " + key)
        assert (ROW in app.next()) == (ROW in visible)
