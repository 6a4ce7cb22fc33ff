"""The parts of tools/torture that need no node. tools/test full runs the tool itself."""

import itertools

import pytest

from tools.torturing import events, ways
from tools.torturing.events import Audit, Batch, Finding, Inconclusive, Step, Way
from tools.torturing.mutant import mutated_file_texts
from tools.torturing.mutations import MUTATIONS
from tools.torturing.plan import RoundGenerator
from tools.torturing.replies import replies_match
from tools.torturing.shrink import shrink
from tools.torturing.ways import ExecutedCommand

INCR, GET = (b"INCR", b"key~1~a:n"), (b"GET", b"key~1~a:n")
OK, QUEUED = b"+OK\r\n", b"+QUEUED\r\n"


def first_events(seed, count=40):
    return list(itertools.islice(RoundGenerator(seed, 1, nodes=1).events(), count))


@pytest.mark.parametrize("name", MUTATIONS)
def test_each_fault_can_still_be_put_back(name):
    assert mutated_file_texts(MUTATIONS[name])


def test_a_seed_repeats_its_events_and_so_does_a_saved_round():
    drawn = first_events(7)
    assert drawn == first_events(7) != first_events(8)
    assert events.load(events.encode_round(1, drawn)) == (1, drawn)


def test_a_failure_shrinks_to_the_commands_that_cause_it():
    drawn = first_events(7)
    drawn.insert(10, Batch((Step(Way.MULTI, ((b"PING",), INCR, (b"PING",))),)))
    drawn += [Batch((Step(Way.PLAIN, (GET,)),)), Audit()]

    def attempt(some):
        sent = [one for event in some if isinstance(event, Batch) for step in event.steps for one in step.commands]
        return some if INCR in sent and GET in sent else None

    smallest = shrink(drawn, (), attempt, lambda: True)
    assert smallest == [Batch((Step(Way.MULTI, (INCR,)),)), Batch((Step(Way.PLAIN, (GET,)),))]


def test_witnesses_get_only_what_the_node_says_it_ran():
    script, multi = Step(Way.SCRIPT, (INCR, GET), salt=1), Step(Way.MULTI, (INCR,), salt=1)
    ran = ways.executed_commands(script, 0, [b"*2\r\n:1\r\n$1\r\n1\r\n"])
    assert ran == [ExecutedCommand(INCR, 0, b":1\r\n", True), ExecutedCommand(GET, 0, b"$1\r\n1\r\n", True)]
    assert not ways.executed_commands(script, 0, [b"-ERR the script took too much time and was rolled back\r\n"])
    with pytest.raises(ways.RetryStep):
        ways.executed_commands(multi, 0, [OK, QUEUED, b"-TRYAGAIN no leader; send it again\r\n"])
    with pytest.raises(Inconclusive):
        ways.executed_commands(multi, 0, [OK, QUEUED, b"-UNKNOWN the outcome of this write is not known\r\n"])
    with pytest.raises(Finding):
        ways.executed_commands(multi, 0, [OK, QUEUED, b"*0\r\n"])


def test_replies_may_differ_only_as_lua_and_clocks_explain():
    assert replies_match(ExecutedCommand((b"LPOP", b"k", b"2"), 0, b"$-1\r\n", scripted=True), b"*-1\r\n")
    assert not replies_match(ExecutedCommand((b"LPOP", b"k", b"2"), 0, b"$-1\r\n"), b"*-1\r\n")
    assert replies_match(ExecutedCommand((b"TTL", b"k"), 0, b":5000\r\n"), b":5030\r\n")
    assert not replies_match(ExecutedCommand((b"TTL", b"k"), 0, b":5\r\n"), b":-1\r\n")
    assert not replies_match(ExecutedCommand(INCR, 0, b":1\r\n", scripted=True), b":2\r\n")


def test_an_underscore_in_the_reply_of_a_script_is_not_taken_for_nil():
    ran = ExecutedCommand((b"SMEMBERS", b"key"), 0, b"*2\r\n$1\r\n_\r\n$1\r\na\r\n")._replace(scripted=True)
    assert replies_match(ran, b"*2\r\n$1\r\na\r\n$1\r\n_\r\n")
    assert not replies_match(ran, b"*2\r\n$1\r\na\r\n$-1\r\n")
