"""A node with two workers says how long its clients wait, what for, and which command, client and key cause it."""

import contextlib
import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby

import httpx
import psycopg
import pytest

from tests.process import browser
from tests.process.node import PATIENT, Node, wait_for
from tools.support.delays import InjectedDelays
from tools.support.wire import Connection

pytestmark = pytest.mark.process

MARKUP = "<img src=x onerror=alert(1)>\x1b[2J"
WORK = "local n = 0 for i = 1, 300000 do n = n + i end return redis.call('GET', KEYS[1])"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), dict(PATIENT), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9}
        running.start().client().execute_command("ACL", "SETUSER", "watcher", "on", ">secret", "~public:*", "+@all")
        yield running


@pytest.fixture
def ask(node):
    with Connection(node.port, 60) as link:
        yield link.call
        link.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000)


@pytest.fixture
def watcher(node):
    with Connection(node.port, 60) as link:
        link.call("AUTH", "watcher", "secret")
        yield link.call


@contextlib.contextmanager
def repeating(node, *command):
    stop = threading.Event()

    def repeat():
        while not stop.wait(0.005):
            link.call(*command)

    with Connection(node.port, 60) as link, ThreadPoolExecutor(1) as pool:
        link.call("CLIENT", "SETNAME", "culprit")
        done = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        done.result()


def metric(node, name, label=""):
    lines = httpx.get(f"http://127.0.0.1:{node.http_port}/metrics", trust_env=False, timeout=60).text.splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(f"nodedb_{name}{{") and label in line)


def run_verb(*words):
    argv = [sys.executable, "-m", "nodedb_node", *words]
    return subprocess.run(argv, capture_output=True, text=True, timeout=90, check=True).stdout


def slow_commands(ask):
    return [entry[3] for entry in ask("SLOWLOG", "GET", -1)]


def test_latency_counts_reads_but_no_wait_that_the_client_asks_for(node, ask):
    before = metric(node, "command_seconds_count")
    ask("BLPOP", "nothing", 0.05)
    ask("LATENCY", "TOP", 100)
    for number in range(20):
        ask("GET", number)
    assert metric(node, "command_seconds_count") == before + 20


def test_a_paused_client_is_no_sign_of_a_slow_node(node, ask):
    with Connection(node.port, 60) as link, ThreadPoolExecutor(1) as pool:
        ask("CLIENT", "PAUSE", 50_000, "WRITE")
        pool.submit(link.call, "SET", "paused", 1)
        try:
            wait_for(lambda: b" argv-mem=10 " in ask("CLIENT", "LIST", "TYPE", "normal"), "the paused command", 30)
            wait_for(
                lambda: json.loads(ask("LATENCY", "TOP", 600))["limited_by"]["name"] == "none", "no bottleneck", 15
            )
        finally:
            ask("CLIENT", "UNPAUSE")


def test_scripts_and_engines_are_in_the_slow_log_and_the_statistics(node, ask):
    ask("FUNCTION", "LOAD", f"#!lua name=reports\nredis.register_function('total', function(KEYS) {WORK} end)")
    ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    scripts = [[b"eval", WORK.encode()], [b"evalsha_ro", ask("SCRIPT", "LOAD", WORK)], [b"fcall", b"total"]]
    commands = [[*script, b"1", key, b"more"] for script in scripts for key in (b"a", b"b")]  # one on each worker
    for command in [*commands, [b"sql", b"SELECT 1"], [b"graph.query", b"g", b"RETURN 1"], [b"keys", b"x*"]]:
        ask("CONFIG", "RESETSTAT")
        ask(*command)
        assert slow_commands(ask).count(command) == 1
        counted = node.client().info("commandstats")[f"cmdstat_{command[0].decode()}"]
        assert counted["calls"] == 1 and counted["usec"] > 0


def test_a_transaction_of_many_fast_commands_is_slow(node, ask):
    def is_logged():  # it is not if one of its commands happens to be slow too
        transaction = node.client().pipeline()
        for _ in range(3000):
            transaction.incr("counter")
        transaction.execute()
        return [b"exec"] in slow_commands(ask)

    ask("CONFIG", "SET", "slowlog-log-slower-than", 100)
    wait_for(is_logged, "EXEC in the slow log", 60)
    assert node.client().info("commandstats")["cmdstat_exec"]["usec"] >= 100


def test_the_postgresql_port_shows_its_statements_and_lock_waits(node, ask):
    ask("SQL", "SELECT 1")
    ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    address = f"host=127.0.0.1 port={node.port + 9} user=default application_name=billing"

    def connect():
        with contextlib.suppress(psycopg.OperationalError):  # the port opens after the node is ready
            return psycopg.connect(address, autocommit=True)

    with wait_for(connect, "the port", 60) as second, ThreadPoolExecutor(1) as pool, connect() as first:
        first.execute("SELECT pg_advisory_lock(1)")
        pool.submit(second.execute, "SELECT pg_advisory_lock(1)")
        wait_for(lambda: metric(node, "waiting_clients", '"locks"') == 1, "a client that waits for a lock", 60)

    def logged():
        return sorted(entry[3] for entry in ask("SLOWLOG", "GET", -1) if entry[5] == b"billing")

    # Each SQL process reports its statements a moment later. None may arrive during the next test.
    expected = [[b"SQL", b"COMMIT"]] * 2 + [[b"SQL", b"SELECT pg_advisory_lock(1)"]] * 2
    wait_for(lambda: logged() == expected, "both statements and their commits in the slow log", 60)


def test_the_slow_log_hides_what_its_reader_may_not_read(ask, watcher):
    ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    ask("SLOWLOG", "RESET")
    ask("SET", "public:1", "known")
    ask("SET", "secret:1", "hidden")
    ask("KEYS", "secret:*")
    ask("AUTH", "watcher", "a wrong password")
    assert sorted(argv for argv in slow_commands(watcher) if argv[0].isupper()) == [
        [b"KEYS", b"(redacted)"],
        [b"SET", b"(redacted)"],
        [b"SET", b"public:1", b"known"],
    ]


def test_the_slow_log_hides_arguments_that_may_name_undeclared_keys(ask, watcher):
    ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    ask("SLOWLOG", "RESET")
    ask("EVAL", "return redis.call('set', ARGV[1], ARGV[2])", 1, "public:1", "secret:1", "secret value")
    ask("EVAL_RO", "return redis.call('get', 'secret:1')", 1, "public:1")
    ask("SORT", "public:list", "BY", "secret:1")
    names = {b"EVAL", b"EVAL_RO", b"SORT"}
    wait_for(lambda: names <= {argv[0].upper() for argv in slow_commands(watcher)}, "the entries", 60)
    assert "secret" not in str(slow_commands(watcher)) and "secret value" in str(slow_commands(ask))


def test_hotkeys(ask, watcher):
    def by_bytes(call):
        [fields] = call("HOTKEYS", "GET")
        return fields[fields.index(b"by-net-bytes") + 1][::2]

    start = "HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "COUNT", 2
    assert ask("HOTKEYS", "GET") is None and ask("HOTKEYS", "STOP") is None
    assert "between 1 and 64" in str(ask(*start, "COUNT", 0)) and "syntax" in str(ask(*start, "SLOTS", 2, 1))
    assert "duplicate slot" in str(ask(*start, "SLOTS", 2, 1, 1))
    assert "already specified" in str(ask(*start, "SLOTS", 1, 1, "SLOTS", 1, 2))
    ask(*start)
    assert "already in progress" in str(ask(*start)) and "stop tracking first" in str(ask("HOTKEYS", "RESET"))
    ask("SELECT", 3)
    for key, size in ("a", 3000), ("b", 2000), ("public:1", 1000):
        ask("SET", key, "x" * size)
    ask("HOTKEYS", "STOP")
    ask("SET", "late", "x" * 9000)
    assert by_bytes(ask) == [b"a", b"b"] and by_bytes(watcher) == [b"public:1"]
    ask(*start, "SLOTS", 1, ask("CLUSTER", "KEYSLOT", "b"))
    ask("GET", "a")
    ask("GET", "b")
    ask("HOTKEYS", "STOP")
    assert by_bytes(ask) == [b"b"]
    ask("HOTKEYS", "RESET")
    assert ask("HOTKEYS", "GET") is None


VALUE = "v" * 10_000
READ_ALL = "for _, key in ipairs(KEYS) do redis.call('GET', key) end "


@pytest.mark.parametrize("keys", [["{a}1"], ["{b}1"], ["{a}1", "{b}1"]])
@pytest.mark.parametrize("kind", ["reading script", "writing script", "transaction"])
def test_a_command_counts_once_however_often_it_runs(ask, kind, keys):
    ask("MSET", "{a}1", VALUE, "{b}1", VALUE)
    ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    reads = [[b"GET", key.encode()] for key in keys]
    for number in range(3):  # the node learns how to run a script
        ask("SLOWLOG", "RESET")
        ask("HOTKEYS", "START", "METRICS", 1, "NET")
        if kind == "transaction":
            for command in ["MULTI"], *reads, ["EXEC"]:
                ask(*command)
        elif kind == "reading script":
            ask("EVAL", READ_ALL, len(keys), *keys, VALUE)
        else:
            ask("EVAL", READ_ALL + "redis.call('SET', KEYS[1], ARGV[1])", len(keys), *keys, f"{VALUE}{number}")
        ask("HOTKEYS", "STOP")
        sizes = ask("HOTKEYS", "GET")[0][-1][1::2]
        ask("HOTKEYS", "RESET")
        assert sum(sizes) // len(VALUE) == (len(keys) if kind == "transaction" else 1)
        logged = sorted(argv[:2] for argv in slow_commands(ask) if argv[0] in (b"GET", b"SET", b"restore"))
        if kind == "writing script":
            assert logged.pop() == [b"SET", keys[0].encode()]
            if len(keys) > 1:  # it may first have read without locks
                logged = [argv for argv, _ in groupby(logged)]
        assert logged == reads


def test_a_validated_mget_counts_once(ask):
    ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    for _ in range(3):
        ask("MSET", "{a}1", VALUE, "{b}1", VALUE)  # the next read cannot tell when this happened, so it is validated
        ask("SLOWLOG", "RESET")
        ask("HOTKEYS", "START", "METRICS", 1, "NET")
        ask("MGET", "{a}1", "{b}1")
        ask("HOTKEYS", "STOP")
        sizes = ask("HOTKEYS", "GET")[0][-1][1::2]
        ask("HOTKEYS", "RESET")
        assert [size // len(VALUE) for size in sizes] == [1, 1]
        assert sorted(argv[1] for argv in slow_commands(ask) if argv[0] == b"MGET") == [b"{a}1", b"{b}1"]


def test_top_and_the_list_of_vshards_name_the_culprit(node, ask, watcher):
    vshard = str(ask("CLUSTER", "KEYSLOT", MARKUP) // 16)
    listing = "vshard", "list", "--top", "1", "--data-dir", str(node.data_dir)
    with repeating(node, "EVAL", WORK, 1, MARKUP):
        text = run_verb("top", "--data-dir", str(node.data_dir))
        report = json.loads(watcher("LATENCY", "TOP", 200))
        wait_for(lambda: run_verb(*listing).splitlines()[1].split()[0] == vshard, "the script's vShard", 60)
    assert "\nEVAL " in text and "name=culprit" in text and MARKUP.replace("\x1b", "?") in text
    assert report["keys"] == [] and "may not read" in report["notes"][0]


def test_the_panel_shows_a_key_as_text_and_only_to_its_readers(node, tmp_path):
    with browser.tab(tmp_path) as tab, repeating(node, "EVAL", WORK, 1, MARKUP):
        tab.open(f"http://127.0.0.1:{node.http_port}/")
        tab.click("#top-watch")
        wait_for(lambda: MARKUP in tab.text("#top-keys") and "worker 1" in tab.text("#top-workers"), "the key", 90)
        assert tab.value("document.querySelectorAll('img').length") == 0
        tab.click("#top-watch")
        for password, note in ("wrong", "WRONGPASS"), ("secret", "may not read"):
            tab.fill(user="watcher", password=password)
            tab.click("#top-watch")
            tab.wait(f"document.getElementById('top-note').innerText.includes('{note}')")
            assert "img" not in tab.text("#top")


@pytest.mark.parametrize(
    ("library", "version", "last_field"),
    [
        ("go-redis(,go1.23.4)", "9.7.3", b"lib-ver"),
        ("go-redis(app,go1.25)", "9.18.0-beta.2", b"lib-ver"),
        ("go-redis(,go1.25)", "9.19.0", b"wait"),
        ("redis-py", "9.1.0", b"wait"),
    ],
)
def test_an_older_go_redis_gets_only_the_client_fields_that_it_knows(ask, watcher, library, version, last_field):
    ask("CLIENT", "SETINFO", "LIB-NAME", library)
    ask("CLIENT", "SETINFO", "LIB-VER", version)
    watcher("GET", key := b"secret:" + version.encode())
    (entry,) = wait_for(lambda: [one for one in ask("ACL", "LOG", 128) if key in one], "the denial", 60)
    for line in ask("CLIENT", "INFO"), entry[entry.index(b"client-info") + 1]:
        assert line.split()[-1].startswith(last_field + b"=")


def test_info_and_client_list_have_totals(node, ask):
    client = node.client()
    ask("CONFIG", "RESETSTAT")
    for key in "ab":
        ask("SET", key, 1)
        ask("LPOP", key)
        ask("LLEN", key)
    ask("EVAL", "return redis.error_reply('a:b=c')", 0)
    assert b" tot-cmds=9 " in ask("CLIENT", "INFO")
    ask("SUBSCRIBE", "news")
    info = client.info()
    assert info["errorstat_WRONGTYPE"] == {"count": 4} and "errorstat_a" not in info
    assert info["pubsub_channels"] == 1 and info["used_memory_peak"] >= info["used_memory"]
    wait_for(lambda: client.info("stats")["instantaneous_ops_per_sec"], "a rate", 60)


def test_a_client_that_waits_for_the_log_is_named_so_and_is_not_idle(tmp_path):
    delays = InjectedDelays(tmp_path)
    with Node(tmp_path, PATIENT, env=delays.settings) as node:
        node.start()
        delays.set(2500)
        pipeline = node.client().pipeline(transaction=False)
        assert pipeline.config_set("timeout", 1).set("a", 1).config_set("timeout", 0).execute() == [True] * 3
        wait_for(lambda: metric(node, "client_wait_seconds_total", '"log"') > 1, "time that is blamed on the log", 60)
        delays.set(0)
