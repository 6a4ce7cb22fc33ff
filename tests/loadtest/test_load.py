"""The load test against servers that behave in known ways."""

import pytest
from msgspec.structs import replace
from redis.crc import key_slot

from nodedb_node.errors import ExitCode
from nodedb_node.loadtest.compare import format_result_comparison
from nodedb_node.loadtest.crew import LoadError
from nodedb_node.loadtest.report import render_headline, render_page
from nodedb_node.loadtest.result import Result
from nodedb_node.loadtest.run import Plan, run
from nodedb_node.loadtest.server import Door
from nodedb_node.loadtest.text import format_text_report
from tests.loadtest.forgetful import forgetful_server
from tests.loadtest.slowserver import slow_server


def ping(port, **options):
    door = Door(host="127.0.0.1", port=port)
    return run(Plan(door=door, commands=("PING",), warm_up=0, processes=1, **options))


def verified(port, **options):
    door = Door(host="127.0.0.1", port=port)
    plan = Plan(door=door, verify=True, mix="get=1,set=1", keys=300, clients=4, requests=600, warm_up=0, **options)
    return run(plan).verified


def test_percentiles_are_the_delays_of_the_server():
    with slow_server() as port:
        (step,) = ping(port, clients=40, rates=(1000.0,), requests=3000).steps
    assert step.totals.done == 3000
    found = step.percentiles_ms
    # What the machine adds is above the delay, never below it. `python -m tools.bench pauses` bounds it.
    assert found["50"] >= 5 * 0.98 and found["95"] >= 20 * 0.98 and found["99.9"] >= 50 * 0.98


def test_every_form_of_a_result_gives_its_knee_and_its_warnings():
    with slow_server() as port:
        result = ping(port, clients=4, rates=(200.0,), requests=20)
    closed = replace(result.steps[0], offered=None, per_second=4645.0, errors={"ERR a": 1, "ERR b": 3})
    knee = replace(closed, offered=1400.0, per_second=1392.0, late_ms_max=9e6, errors={"ERR a": 2})
    result = replace(result, steps=(closed, knee), knee=knee.per_second)
    page = render_page(result, "")
    for text in (page, "".join(format_text_report(result)), "".join(format_result_comparison(result, result))):
        assert "keeps up with 1,392" in text and "this machine is too busy" in text
    assert render_headline(knee) in page and page.count("3 times") == 2
    other = replace(result, steps=(closed,), knee=696.0)  # two searches for a knee share no offered rate
    compared = "\n".join(format_result_comparison(result, other))
    assert "0.50" in compared and "A at 1,392/s: the load itself" in compared


def test_a_comparison_names_each_run_by_its_workers_and_pins():
    redis = Result(made="today", target="db:1", plan={}, server={}, machine={}, steps=(), timeline=(), marks=())
    for cores, name in [
        (("2", "3"), "2 workers, pinned to CPUs 2, 3"),
        (("2", "0, 1"), "2 workers, 1 pinned to CPU 2"),
        (("0, 1", "0, 1"), "2 workers, not pinned"),
        ((), "2 workers, pins unknown"),
    ]:
        pins = (("control", "0"), *((f"worker-{number}", one) for number, one in enumerate(cores)))
        node = replace(redis, server={"nodedb_workers": "2"}, pins=pins, notes=("a warning",))
        lines = list(format_result_comparison(redis, node))
        assert lines[:3] == ["A  db:1  today", f"B  {name}  db:1  today", "   a warning"]


def test_checkpoints_are_not_awaited_where_none_can_be_seen():
    with forgetful_server(lambda key: False) as server:
        plan = Plan(door=Door(host="127.0.0.1", port=server.server_address[1]), checkpoints=1)
        with pytest.raises(LoadError, match="needs a nodedb-node"):
            run(plan)
        with pytest.raises(LoadError, match="choose one"):
            run(replace(plan, requests=5))
        assert server.values == {}


def test_a_stall_is_charged_to_all_who_were_due_meanwhile():
    """An open loop at 1000/s and a server that stands still for half a second: 500 requests waited, not one each."""
    with slow_server({500: 0.5}.items()) as port:
        (step,) = ping(port, clients=20, rates=(1000.0,), requests=2000).steps
    assert step.totals.done == 2000
    assert step.percentiles_ms["90"] > 200


def test_a_server_that_is_not_there_is_one_line():
    with pytest.raises(LoadError, match=r"no server answers on 127\.0\.0\.1:1 ") as caught:
        ping(1)
    assert caught.value.code is ExitCode.UNAVAILABLE


def test_verify_names_each_acknowledged_write_that_is_not_there():
    with forgetful_server(lambda key: key.endswith(b"077")) as server:
        found = verified(server.server_address[1], processes=2)
        assert (found.keys, found.wrong, found.unread) == (300, 1, 0)
        assert "s:000000000077: write" in found.missing[0]
        assert server.values == {}, "the keys are removed at the end"


def test_verify_finds_nothing_where_nothing_is_missing():
    with forgetful_server(lambda key: False) as server:
        assert verified(server.server_address[1], processes=1).wrong == 0


def test_clients_follow_to_a_node_that_joined_during_the_test():
    with forgetful_server(lambda key: False) as joined:

        def instead(words):
            port = b"%d" % old.server_address[1]
            match words:
                case [b"CLUSTER", b"SLOTS"]:
                    place = b"*2\r\n$9\r\n127.0.0.1\r\n:" + port + b"\r\n"
                    return (
                        b"*2\r\n*3\r\n:0\r\n:8191\r\n"
                        + place
                        + b"*3\r\n:8192\r\n:16383\r\n"
                        + place.replace(port, other)
                    )
                case [b"SET" | b"GET" | b"DEL", key, *_]:
                    return b"-MOVED %d 127.0.0.1:%d\r\n" % (key_slot(key), joined.server_address[1])

        with (
            forgetful_server(lambda key: False, instead) as old,
            forgetful_server(lambda key: False, instead) as second,
        ):
            other = b"%d" % second.server_address[1]
            found = verified(old.server_address[1], processes=1, cluster=True)
    assert (found.keys, found.wrong, found.unread) == (300, 0, 0)
