"""The console of the admin page: who may send queries, and what a browser shows of their replies."""

import itertools
import json
import os
import select
import signal
import socket
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager

import httpx
import pytest

from nodedb_node.admin.query import REQUESTS_MAX
from tests.process import browser
from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        client = running.start().client()
        client.hset("user:1", mapping={"name": MARKUP, "plan": "pro"})
        client.set(b"binary\xff", b"\x00\xfe")
        client.execute_command("JSON.SET", "order:1", "$", '{"id":9007199254740993,"items":[]}')
        for second in range(20):
            client.execute_command("TS.ADD", "cpu:a", 1_767_225_600_000 + 1000 * second, second % 7)
        client.execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~user:*", "+@read")
        yield running


def query(node, *commands, headers=None, **more):
    body = {"commands": [command.split() for command in commands], **more}
    url = f"http://127.0.0.1:{node.http_port}/query"
    return httpx.post(url, json=body, headers=headers, trust_env=False, timeout=60)


def test_a_query_has_the_rights_of_its_user(node):
    replies = query(node, "HGET user:1 plan", "DEL user:1", "TYPE order:1", user="reader", password="secret").json()
    assert replies[0] == "pro" and [reply["error"][:6] for reply in replies[1:]] == ["NOPERM"] * 2
    assert query(node, "PING", user="reader", password="wrong").status_code == 403
    token = {"authorization": f"Bearer {(node.data_dir / 'admin.token').read_text().strip()}"}
    client = node.client(single_connection_client=True)
    client.execute_command("ACL", "SETUSER", "default", "resetpass", ">other")
    try:
        assert query(node, "PING", headers=token).status_code == 403
    finally:
        client.execute_command("ACL", "SETUSER", "default", "nopass")


@pytest.mark.parametrize(
    ("headers", "status"),
    [({"origin": "http://a.example"}, 403), ({"content-type": "text/plain"}, 415), ({"host": "a.example"}, 401)],
)
def test_other_web_pages_cannot_send_queries(node, headers, status):
    assert query(node, "SET forged 1", headers=headers).status_code == status
    assert not node.client().exists("forged")


def test_what_a_request_cannot_do_is_refused(node):
    for commands in ["MONITOR"], ["MULTI", "SET a 1"], ["SQL BEGIN"]:
        assert query(node, *commands).status_code == 400
    assert query(node, "SQL BEGIN", "MULTI", "EXEC").status_code == 400
    for begin in "-- safe\nBEGIN", "/* a /* b */ */begin/**/", ";\u00a0START TRANSACTION", " " * 5000 + "BEGIN;":
        body = {"commands": [["SQL", begin]]}
        assert httpx.post(f"http://127.0.0.1:{node.http_port}/query", json=body, timeout=60).status_code == 400
    assert query(node, "MULTI", "INCRBY n 9007199254740993", "EXEC", db=3).json()[2] == ["9007199254740993"]
    assert query(node, "SETRANGE long 3000000 x", "GET long", db=3).status_code == 413
    assert query(node, "SET a 1", db=16).status_code == 400


@pytest.fixture(scope="module")
def tab(tmp_path_factory):
    with browser.tab(tmp_path_factory.mktemp("browser")) as opened:
        yield opened


def result(tab):
    tab.wait("document.getElementById('took').innerText.endsWith(' ms')")
    return tab.text("#result")


def ask(tab, language, text):
    tab.fill(language=language, text=text)
    tab.click("#run")
    return result(tab)


def count(tab, selector):
    return tab.value(f"document.querySelectorAll('{selector}').length")


def test_keys_are_shown_by_their_types_and_stay_text(node, tab):
    tab.open(f"http://127.0.0.1:{node.http_port}/console", width=375)
    for key, shown in ("user:1", MARKUP), ("binary\\xff", "\\x00\\xfe"), ("order:1", '"id": 9007199254740993,'):
        tab.click("#keys button", key)
        assert shown in result(tab) and count(tab, "img") == 0
    tab.click("#keys button", "cpu:a")
    assert "series · 20 samples" in result(tab) and count(tab, "#result .curve") == 1
    assert tab.value("document.documentElement.scrollWidth") <= 375
    tab.fill(pattern="user:*")
    tab.click("#filter button")
    tab.wait("document.getElementById('found').innerText === '1 key'")
    tab.fill(user="reader", password="secret")
    tab.click("#login button")
    assert "NOPERM" in ask(tab, "Commands", "GET order:1")


def test_a_key_is_found_by_its_name_and_a_large_value_shows_its_beginning(node, tab):
    client = node.client(db=5)
    client.set("text[1]", "x" + "é" * 40_000)
    for _ in range(4):
        client.rpush("list", *["y" * 200_000] * 25)
    client.execute_command("JSON.SET", "json", "$", '{"a":"' + "z" * 3_000_000 + '"}')
    tab.open(f"http://127.0.0.1:{node.http_port}/console")
    for key, shown in ("text[1]", "xééé"), ("list", "yyy… (200000 bytes)"), ("json", '"a": "zzz'):
        tab.fill(pattern=key, db=5)
        tab.wait(f"document.getElementById('keys').innerText.startsWith({key!r})")
        tab.click("#keys button", key)
        assert shown in result(tab)


def test_queries_give_tables_and_drawings(node, tab):
    tab.open(f"http://127.0.0.1:{node.http_port}/console")
    assert ask(tab, "Commands", 'SET "a b" "\\xc3\\xa9\\n\'"\nSTRLEN \'a b\'').split()[-1] == "4"
    wait_for(lambda: "1 row" in ask(tab, "SQL", "SELECT 1"), "the SQL process", 90)
    assert ask(tab, "SQL", "CREATE TABLE users (name text, plan text) WITH (prefix = 'user:')") == "OK"
    wait_for(lambda: f"user:1\t{MARKUP}\tpro" in ask(tab, "SQL", "SELECT * FROM users"), "the table", 90)
    tab.fill(graph="g")
    create = f"MERGE p = (:Person {{name: '{MARKUP}'}})-[:KNOWS]->(:Person {{name: 'Bob'}}) RETURN p"
    wait_for(lambda: '-[:KNOWS]->(:Person {name: "Bob"})' in ask(tab, "Cypher", create), "the graph", 90)
    assert (count(tab, "#result circle"), count(tab, "#result .edge"), count(tab, "img")) == (2, 1, 0)


def test_queries_wait_in_order_while_the_node_is_busy(node, tab):
    tab.open(f"http://127.0.0.1:{node.http_port}/console")
    tab.wait("document.getElementById('declared').innerText.length > 0")
    tab.value(
        "{ const real = fetch; fetch = (...all) => real(...all).then((one) => ((window.last = one.status), one)) }"
    )
    client = node.client()

    def occupy():
        wait_for(lambda: query(node, "BLPOP gate 0").status_code == 200, "a turn", 90)

    with ThreadPoolExecutor(REQUESTS_MAX) as pool:
        try:
            for _ in range(REQUESTS_MAX):
                pool.submit(occupy)
            wait_for(lambda: query(node, "PING").status_code == 429, "a busy node")
            for word in "a", "b":
                tab.fill(text=f"APPEND order {word}")
                tab.click("#run")
                tab.wait("window.last === 429")
        finally:
            client.rpush("gate", *range(REQUESTS_MAX))
    assert result(tab).split()[-1] == "2" and client.get("order") == b"ab"


def open_console(node, tab, port=None):
    tab.open(f"http://127.0.0.1:{port or node.http_port}/console")
    tab.wait("document.getElementById('declared').innerText.length > 0")


def wait_for_text(tab, selector, text):
    tab.wait(f"document.querySelector({json.dumps(selector)})?.innerText.includes({json.dumps(text)})")


def test_select_moves_the_selector_and_other_lasting_effects_are_refused(node, tab):
    node.client(db=7).set("doomed", 1)
    open_console(node, tab)
    for text in "SELECT 7", "FLUSHDB":  # the second run begins before the first has its reply
        tab.value(f"document.getElementById('text').value = {text!r}; document.getElementById('run').click()")
    assert result(tab) == "OK" and node.client().exists("user:1") and not node.client(db=7).exists("doomed")
    for text, db in ("MULTI\nSELECT 8\nDISCARD", "7"), ("MULTI\nSELECT 8\nEXEC", "8"), ("SELECT 16\nFLUSHDB", "8"):
        shown = ask(tab, "Commands", text)
        assert tab.value("document.getElementById('db').value") == db
    assert "Nothing was run" in shown
    assert "use Log in" in ask(tab, "Commands", "AUTH reader secret")
    for command in "WATCH a", "HELLO 3", "client reply off", "READONLY", "SQL SET", "SQL ROLLBACK":
        assert query(node, command).status_code == 400, command
    assert query(node, "WATCH a", "MULTI", "EXEC", "CLIENT ID").status_code == 200


def test_a_double_click_runs_a_query_once(node, tab):
    open_console(node, tab)
    tab.fill(db=9, text="INCR clicks")
    tab.double_click("#run", between=lambda: result(tab))
    assert ask(tab, "Commands", "GET clicks") == "1"
    tab.fill(text="INCR clicks")
    tab.value("for (const _ of [1, 2]) document.getElementById('ask').requestSubmit()")
    assert result(tab) == "2" and ask(tab, "Commands", "GET clicks") == "2"


def test_a_user_sees_its_own_keys_and_leaves_nothing_behind(node, tab):
    node.client().execute_command("ACL", "SETUSER", "app", "on", ">pw", "~user:*", "%W~order:*", "+@all")
    open_console(node, tab)
    tab.fill(user="app", password="wrong")
    tab.click("#login button")
    wait_for_text(tab, "#refused", "WRONGPASS")
    assert "Not logged in" in tab.text("#acting")
    tab.fill(user="app", password="pw")
    tab.click("#login button")
    wait_for_text(tab, "#found", "1 key")
    assert tab.text("#keys").split() == ["user:1", "hash"] and tab.text("#acting") == "Logged in as app"
    assert ask(tab, "Commands", "ACL WHOAMI") == "app"
    tab.click("#logout")
    assert tab.value("['text', 'password'].map((id) => document.getElementById(id).value)") == ["", ""]
    assert tab.value("document.getElementById('result').textContent") == ""
    assert ask(tab, "Commands", "ACL WHOAMI") == "default"


@contextmanager
def proxy_that_cuts(port, word):
    """Forwards to a port, but closes a connection in place of the reply to a request with this word, once."""
    has_cut, is_closed = threading.Event(), threading.Event()

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", port)) as upstream:
                ends, cuts = {self.request: upstream, upstream: self.request}, False
                while data := (ready := select.select(ends, [], [])[0][0]).recv(65536):
                    if is_closed.is_set() or (cuts and ready is upstream):  # the browser keeps spare connections
                        has_cut.set()
                        return
                    cuts |= word in data and not has_cut.is_set()
                    ends[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_address[1]
        finally:
            is_closed.set()
            server.shutdown()


def test_a_write_whose_reply_is_lost_is_said_to_be_in_doubt_and_runs_once(node, tab):
    with proxy_that_cuts(node.http_port, b"in-doubt") as port:
        open_console(node, tab, port)
        tab.fill(db=10)
        assert "may have run" in ask(tab, "Commands", "INCR in-doubt")
    assert node.client(db=10).get("in-doubt") == b"1"
    assert "may have run" in ask(tab, "Commands", "INCR in-doubt"), "nothing listens now"


def test_a_query_without_writes_creates_no_graph(node, tab):
    open_console(node, tab)
    tab.fill(graph="mistyped")
    wait_for(lambda: 'no graph "mistyped"' in ask(tab, "Cypher", "MATCH (n) RETURN n"), "the graph process", 90)
    assert not node.client().exists("mistyped")


def test_no_two_strings_look_alike(node, tab):
    values = [
        b"ab",
        b"a\0b",
        b"a\\x00b",
        b"\0" * 4,
        b"",
        b'""',
        b"ab ",
        "a\u200bb".encode(),
        b"\\\xff",
        b"a\nb",
        b"(nil)",
    ]
    shown = ["ab", r"a\x00b", r"a\\x00b", r"\x00" * 4, '""', r'"\"\""', '"ab "', r"a\xe2\x80\x8bb", r"\\\xff", r"a\nb"]
    node.client(db=11).mset({value: value for value in values})
    open_console(node, tab)
    tab.fill(db=11)
    wait_for_text(tab, "#found", "11 keys")
    names = tab.value("[...document.querySelectorAll('#keys span')].map((one) => one.textContent)")
    assert sorted(names) == sorted([*shown, '"(nil)"'])
    assert ask(tab, "Commands", r'GET "a\x00b"') == r"a\x00b"
    assert "\\r" not in ask(tab, "Commands", "INFO server")


def test_lists_follow_writes_and_find_parts_of_names(node, tab):
    open_console(node, tab)
    tab.fill(db=12, pattern="user")
    ask(tab, "Commands", "MSET user:9 a other b")
    wait_for_text(tab, "#found", "1 key")
    ask(tab, "Commands", "FLUSHDB")
    wait_for_text(tab, "#found", "0 keys")
    tab.fill(db=0)
    assert tab.value("document.getElementById('result').hidden")
    wait_for(lambda: "1 row" in ask(tab, "SQL", "SELECT 1"), "the SQL process", 90)
    ask(tab, "SQL", "CREATE TABLE fresh (id int PRIMARY KEY)")
    assert ask(tab, "SQL", "DELETE FROM fresh") == "0 rows affected"
    tab.fill(text="my draft")
    tab.click("#declared button", "fresh")
    assert "0 rows" in result(tab) and tab.value("document.getElementById('text').value") == "my draft"


def labels(tab):
    return tab.value("[...document.querySelectorAll('#result svg text')].map((one) => one.textContent)")


def test_sql_values_and_charts_show_what_is_so(node, tab):
    open_console(node, tab)
    wait_for(lambda: "true\tfalse\t1\t1.5" in ask(tab, "SQL", "SELECT true, false, 1, 1.5::double"), "SQL", 90)
    rows = "SELECT * FROM (VALUES (DATE '2026-01-01', 'a', {}), (NULL, 'b', NULL), (DATE '2026-01-02', 'c', {}))"
    assert "leaves out 1 row" in ask(tab, "SQL", rows.format(1234567.1, 1234567.9))
    assert labels(tab)[:3] == ["1234567.1", "1234567.5", "1234567.9"]
    ask(tab, "SQL", rows.format(4_000_000_000, 4_999_000_000))
    assert tab.value("[...document.querySelectorAll('#result svg text')].every((one) => one.getBBox().x >= 0)")
    assert "no column has numbers" in ask(tab, "SQL", rows.format("'x'", "'y'"))


def test_cypher_values_and_drawings_show_what_is_so(node, tab):
    open_console(node, tab)
    tab.fill(graph="drawn")
    create = f"MERGE (a {{name: 'a{'😀' * 20}'}}) MERGE (b {{name: 'b'}}) MERGE (a)-[x:X]->(b) MERGE (b)-[y:Y]->(a)"
    wait_for(lambda: "[:X]" in ask(tab, "Cypher", f"{create} RETURN a, b, x, y"), "the graph process", 90)
    assert f"a{'😀' * 15}…" in labels(tab)
    places = "[...document.querySelectorAll('#result svg text:not(.name)')].map((one) => one.getBBox())"
    assert tab.value(f"(([x, y]) => Math.hypot(x.x - y.x, x.y - y.y))({places})") > 20
    times = "date('2026-03-04'), localtime('05:06:07'), localdatetime('2026-03-04T05:06:07'), duration('P1M2DT3H')"
    assert "2026-03-04\t05:06:07\t2026-03-04T05:06:07\tP1M2DT3H" in ask(tab, "Cypher", f"RETURN {times}")
    tab.click("#keys button", "drawn")
    assert "at most 30 nodes" in result(tab)


def test_a_quiet_node_counts_every_call_of_a_key(node):
    """A sample of one call in sixteen would miss most of these keys, and overstate the others."""
    client, names = node.client(db=13), [f"quiet:{number}" for number in range(8)]

    def are_counted_alike():
        with ThreadPoolExecutor(1) as pool:
            report = pool.submit(node.client().execute_command, "LATENCY", "TOP", 1000)
            while not wait([report], 0.2).done:  # the pace of a quiet client
                for name in names:
                    client.get(name)
        rates = [key["calls_per_second"] for key in json.loads(report.result())["keys"] if key["name"] in names]
        return len(rates) == len(names) and max(rates) < 7

    wait_for(are_counted_alike, "exact counts", 90)


def test_the_page_says_first_what_clients_can_do(node, tab):
    url = f"http://127.0.0.1:{node.http_port}"
    status = httpx.get(f"{url}/status", trust_env=False).json()
    tab.open(f"{url}/")
    wait_for_text(tab, "#connect", f"redis-cli -h 127.0.0.1 -p {node.port}")
    assert "keys" in tab.text("#tiles").lower().split()
    member = {"clients": "host:1", "workers": 1, "led": 5, "worker_groups": [], "report": None, "zone": ""}
    nodes = [
        member | {"number": 1, "here": True, "reached": 1, "liveness": "alive"},
        member | {"number": 2, "here": False, "reached": 1, "liveness": "alive"},
        member | {"number": 3, "here": False, "reached": 0, "liveness": "dead", "liveness_seconds": 9},
    ]
    for leaders, line in ([2], "All keys are served"), ([2, 3], "Some keys are not served"), ([0, 3], "No keys are"):
        replicas = [
            replica | {"role": "follower", "leader": leader}
            for replica, leader in zip(status["replicas"], itertools.cycle(leaders))
        ]
        document = json.dumps(status | {"nodes": nodes, "replicas": replicas, "warnings": ["node 3 is dead"]})
        tab.value(
            f"fetch = async () => Response.json({document}); document.dispatchEvent(new Event('visibilitychange'))"
        )
        wait_for_text(tab, "#notes p", line)
    assert "leads 0 groups · DEAD" in tab.text("#map")


def test_the_page_shows_sidecars_and_events(node, tab):
    node.client().execute_command("FT.CREATE", "long_name" * 8, "PREFIX", 1, "user:", "SCHEMA", "name", "TEXT")
    tab.open(f"http://127.0.0.1:{node.http_port}/", width=375)
    tab.wait("document.getElementById('processes').innerText.includes('index-0')")
    tab.wait("document.getElementById('interval').innerText.length > 0")  # the node has taken its first sample
    os.kill(node.pids()["worker-1"], signal.SIGKILL)
    tab.wait("document.getElementById('events').innerText.includes('worker-1 was restarted')")
    tab.wait("document.getElementById('indexes').innerText.includes('long_name')")
    assert tab.value("document.documentElement.scrollWidth") <= 375
