"""What a script's calls see of the node, and what the node records of them."""

from pathlib import Path

import pytest
import redis

from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process

PLACES = pytest.mark.parametrize("keys", [("a",), ("b",), ("a", "b")], ids=["second worker", "first worker", "both"])


@PLACES
@pytest.mark.parametrize("in_multi", [False, True])
def test_time_rises_from_script_to_script(node: Node, keys: tuple[str, ...], in_multi: bool) -> None:
    script = """redis.call('incr', KEYS[1])
        local first, second = redis.call('time'), redis.call('time')
        assert(first[1] == second[1] and first[2] == second[2] and tonumber(first[2]) < 1000000)
        return first[1] * 1000000 + first[2]"""
    with node.client() as client, client.pipeline(transaction=in_multi) as pipe:
        for _ in range(100):
            pipe.eval(script, len(keys), *keys)
        times = pipe.execute()
    assert times == sorted(set(times))


def test_time_rises_from_worker_to_worker(node: Node) -> None:
    script = "local time = redis.call('time') return time[1] * 1000000 + time[2]"
    with node.client() as client:
        times = [client.eval(script, len(keys), *keys) for keys in ["a", "b", "b", "a", "ab"] * 100]
    assert times == sorted(set(times))


def test_scan_honours_count_and_a_later_script_continues_it(node: Node) -> None:
    script = """local cursor, pages = ARGV[1], {}
        repeat
            local page = redis.call('scan', cursor, 'match', 'page:*', 'count', 40)
            cursor = tonumber(page[1])
            pages[#pages + 1] = redis.call('unlink', 'none', unpack(page[2]))
        until cursor == 0 or #pages == 2
        return {cursor, pages}"""
    with node.client() as client:
        client.flushall()
        client.mset({f"page:{n}": "text" for n in range(210)})
        cursor, sizes = client.eval(script, 0, 0)
        while cursor:
            cursor, more = client.eval(script, 0, cursor)
            sizes += more
        assert sum(sizes) == 210 and max(sizes) < 80
        assert client.keys("page:*") == []


def test_a_step_of_scan_is_that_of_a_client(node: Node) -> None:
    script = """local page = redis.call('scan', tonumber(redis.call('get', 'place')), 'match', 'paged:*', 'count', 90)
        redis.call('set', 'place', page[1])
        return page"""
    with node.client() as client:
        client.flushall()
        client.mset({f"paged:{{{n % 3}}}{n}": 1 for n in range(600)} | {"place": 0})
        cursor = None
        while cursor != 0:
            cursor, keys = client.scan(cursor or 0, "paged:*", 90)
            assert client.eval(script, 0) == [b"%d" % cursor, keys]


@pytest.mark.parametrize("in_multi", [[True], [False, False, True]])
def test_scripts_that_list_all_keys_share_a_scan_with_others(node: Node, in_multi: list[bool]) -> None:
    keys, pages, cursor = [b"paged:{%d}%d" % (n % 7, n) for n in range(1600)], [], None
    whole = """local cursor, n = '0', 0
        repeat local page = redis.call('scan', cursor) cursor, n = page[1], n + #page[2] until cursor == '0'
        return n"""
    with node.client() as client:
        client.flushall()
        client.mset(dict.fromkeys(keys, 1))
        while cursor != b"0":
            with client.pipeline(transaction=in_multi[len(pages) % len(in_multi)]) as pipe:
                ((cursor, page),) = pipe.eval("return redis.call('scan', ARGV[1])", 0, cursor or 0).execute()
            pages.append(page)
        assert client.eval(whole, 0) == len(keys)
    assert len(pages) < 20 * len(in_multi) and {key for page in pages for key in page} == set(keys)


@PLACES
def test_an_entry_of_keys_is_limited_only_as_a_key(node: Node, keys: tuple[str, ...]) -> None:
    data, script = "x" * 70_000, "redis.call('mset', 'a', 1, 'b', 1) return #KEYS[1]"
    with node.client() as client:
        assert client.eval(script, 1 + len(keys), data, *keys) == len(data)
        assert client.pipeline().eval(script, 1 + len(keys), *keys, data).execute() == [1]
        with pytest.raises(redis.ResponseError, match="key is longer"):
            client.eval("return redis.call('get', KEYS[1])", 1 + len(keys), data, *keys)


def test_a_call_takes_all_that_unpack_gives_and_json_keeps_empty_arrays(node: Node) -> None:
    fills = "local all = {} for i = 1, 7999 do all[i] = i end return redis.call('rpush', 'full', unpack(all))"
    recodes = "return cjson.encode(cjson.decode('[[],{}]'))"
    with node.client() as client:
        assert client.eval(fills, 0) == 7999
        assert client.eval(f"cjson.decode_array_with_array_mt(true) {recodes}", 0) == b"[[],{}]"
        assert client.eval(recodes, 0) == b"[{},{}]"


def test_a_pause_of_writes_serves_reading_scripts_and_deletes_no_expired_key(node: Node) -> None:
    script = "#!lua flags=no-writes\nreturn redis.call('exists', 'a', 'b')"
    with node.client() as client:
        client.flushall()
        client.mset({"a": 1, "b": 1})
        client.execute_command("CLIENT PAUSE", 0, "ALL")
        client.set("brief", 1, px=100)
        client.set("longer", 1, px=700)
        client.execute_command("CLIENT PAUSE", 600_000, "WRITE")
        try:
            assert client.eval(script, 0) == client.evalsha(client.script_load(f"{script} "), 0) == 2
            assert client.pipeline().eval(script, 0).execute() == [2]
            left = client.pttl("brief")
            wait_for(lambda: not client.exists("longer"), "the expiry")
            assert client.dbsize() == 4 or left < 0
        finally:
            client.client_unpause()
        wait_for(lambda: client.dbsize() == 2, "the deletions")


def test_the_acl_log_names_a_transaction(node: Node) -> None:
    with node.client() as client:
        client.execute_command("ACL", "SETUSER", "queuer", "on", "nopass", "+@all")
        with redis.Redis(port=node.port, username="queuer", password="x") as other, pytest.raises(redis.RedisError):
            other.pipeline().get("a").execute()
        assert wait_for(client.acl_log, "the entry")[0]["context"] == "multi"


def test_keys_that_are_read_on_copies_count_as_used(node: Node) -> None:
    flags, groups = [f"flag:{n}" for n in range(40)], [f"group:{n}" for n in range(40)]
    with node.client() as client, client.pipeline(transaction=False) as pipe:
        client.flushall()
        client.config_set("maxmemory-policy", "allkeys-lfu", "maxmemory", "1mb")
        try:
            for block in range(30):
                if block == 2:  # both workers count accesses by now
                    client.mset(dict.fromkeys(flags, 1))
                    for key in groups:
                        client.sadd(key, 1)
                for _ in range(5):
                    pipe.eval("for _, key in ipairs(KEYS) do redis.call('get', key) end", len(flags), *flags)
                    pipe.sunion(groups)
                for number in range(100):
                    pipe.set(f"page:{block}:{number}", "x" * 1000)
                pipe.execute()
                wait_for(lambda: client.info("memory")["used_memory_dataset"] < 1.2 * 2**20, "keys to be evicted")
            assert client.info("stats")["evicted_keys"] > 1000
            assert client.exists(*flags) > 35 and client.exists(*groups) > 35
        finally:
            client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")


def assert_draws_keys(node: Node, *keys: str) -> None:
    draw = "local found = {} for i = 1, 8 do found[i] = redis.call('randomkey') end return found"
    names = [b"name%d" % number for number in range(50)]
    for protocol in (2, 3):
        with node.client(db=3, protocol=protocol) as client:
            client.flushdb()
            assert client.eval("return redis.call('RANDOMKEY') == false", len(keys), *keys) == 1
            client.mset(dict.fromkeys(names, 1))
            alone = client.eval(draw, len(keys), *keys)
            (queued,) = client.pipeline().eval(draw, len(keys), *keys).execute()
            for drawn in (alone, queued):
                assert len(drawn) == 8 and len(set(drawn)) > 1 and set(drawn) <= set(names)


@PLACES
def test_randomkey_draws_from_the_keys_of_all_workers(node: Node, keys: tuple[str, ...]) -> None:
    assert_draws_keys(node, *keys)


def test_randomkey_sees_the_writes_of_its_script_on_one_worker(tmp_path: Path) -> None:
    script = "local n = 0 for key in function() return redis.call('randomkey') or nil end do "
    script += "n = n + redis.call('del', key) end return n"
    with Node(tmp_path) as alone, alone.start().client(db=3) as client:
        assert_draws_keys(alone)
        assert client.eval(script, 0) == 50 and client.dbsize() == 0


@PLACES
def test_commandstats_counts_each_call_of_a_script_once(node: Node, keys: tuple[str, ...]) -> None:
    """However often the script has to run to find its keys."""
    reads = "redis.call('strlen', KEYS[1]) redis.call('strlen', 'undeclared') redis.call('strlen', 'other') "

    def calls(client: redis.Redis) -> list[int]:
        stats = client.info("commandstats")
        return [stats.get(f"cmdstat_{name}", {"calls": 0})["calls"] for name in ("strlen", "decr")]

    with node.client() as client:
        before = calls(client)
        for script in (reads, reads + "redis.call('decr', KEYS[1])", "redis.call('strlen', KEYS[1])"):
            for _ in range(3):
                client.eval(script, len(keys), *keys)
            client.pipeline().eval(script, len(keys), *keys).execute()
        assert [now - then for now, then in zip(calls(client), before, strict=True)] == [28, 4]
