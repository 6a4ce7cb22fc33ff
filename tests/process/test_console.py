"""The console of the admin page: who may send queries, and what a browser shows of their replies."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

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


def test_the_page_shows_sidecars_and_events(node, tab):
    node.client().execute_command("FT.CREATE", "long_name" * 8, "PREFIX", 1, "user:", "SCHEMA", "name", "TEXT")
    tab.open(f"http://127.0.0.1:{node.http_port}/", width=375)
    tab.wait("document.getElementById('processes').innerText.includes('index-0')")
    tab.wait("document.getElementById('interval').innerText.length > 0")  # the node has taken its first sample
    os.kill(node.pids()["worker-1"], signal.SIGKILL)
    tab.wait("document.getElementById('events').innerText.includes('worker-1 was restarted')")
    tab.wait("document.getElementById('indexes').innerText.includes('long_name')")
    assert tab.value("document.documentElement.scrollWidth") <= 375
