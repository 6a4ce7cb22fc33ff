"""The rules of key families: their syntax, the keys that they match, and settings that contradict a stored table."""

import pytest

from nodedb_node import families
from nodedb_node._native import lib
from nodedb_node.config_sources import ConfigError, resolve
from nodedb_node.errors import StartError
from nodedb_node.families import BUILT_IN, ConfiguredKeyFamilies
from nodedb_node.host.datadir import open_data_dir
from nodedb_node.native.kernels import hash_slot, key_family_name, set_key_family_table, slot_of_key
from tools.support.wire import slot

OWN = ("a*", "ab*=long", "ab=one", "ab<word>/*", "cart:<user>:*", "größe:*")
KEYS = {
    b"bull:mail:wait": b"bull:mail",
    b"bull:mail:": b"bull:mail",
    b"bull:mail:17:lock": b"bull:mail",
    b"bull:video:17": b"bull:video",
    b"rq:job:1": b"rq",
    b"rq:": b"rq",
    b"dramatiq": b"dramatiq",
    b"dramatiq:default.msgs": b"dramatiq",
    b"celery": b"celery",
    b"celery\x06\x163": b"celery",
    b"unacked_index": b"celery",
    b"_kombu.binding.celery": b"celery",
    b"queue:default": b"sidekiq",
    b"stat:failed:2026-01-01": b"sidekiq",
    b"asynq:queues": b"asynq",
    b"a": b"a",
    b"ax": b"a",
    b"ab": b"one",
    b"abc": b"long",
    b"ab/": b"long",
    b"abc/d/e": b"abc",
    b"cart:7:items": b"cart:7",
    "größe:1".encode(): "größe:".encode(),
    b"rq:{}": b"rq",
    b"rq:{open": b"rq",
}
ORDINARY = (b"", b"r", b"rq", b"bull:17", b"bull::x", b"bulletin:1:x", b"celery-task-meta-1", b"dramatiq-results:1")
ORDINARY += (b"queue:7", b"stat:visits", b"unacked:1", b"cart:7", b"asynq:{default}:pending", b"rq:{tag}", b"RQ:job")


@pytest.fixture
def table():
    set_key_family_table(ConfiguredKeyFamilies(OWN).new_table())
    yield
    set_key_family_table(())


@pytest.mark.parametrize("database", [b"", b"\0once\0\3"])
def test_a_family_acts_as_a_hash_tag(table, database):
    for key, family in KEYS.items():
        if len(database + key) != 22:  # such a key has a longer prefix
            assert key_family_name(database + key) == family
            assert slot_of_key(database + key) == slot(b"{%s}" % family)
            assert hash_slot(database + key) == slot(key)


def test_other_keys_stay_in_their_hash_slots(table):
    assert [(key_family_name(key), slot_of_key(key)) for key in ORDINARY] == [(None, slot(key)) for key in ORDINARY]


def test_the_empty_table_matches_nothing():
    assert [(key_family_name(key), slot_of_key(key)) for key in KEYS] == [(None, slot(key)) for key in KEYS]


def test_the_largest_table_fits(table):
    own = tuple(f"{number:0128}*" for number in range(families.OWN_RULES_MAX))
    assert (families.RULES_MAX, families.TEXT_BYTES_MAX) == (lib.ND_FAMILY_RULES_MAX, lib.ND_FAMILY_TEXT_BYTES)
    set_key_family_table(ConfiguredKeyFamilies(own).new_table())
    assert key_family_name(b"%0128dx" % 39) == b"%0128d" % 39 and key_family_name(b"rq:x") == b"rq"


BAD = ["", "*", "a*b", "a?", "a{b}*", "a*={b}", "a=", "<x>:*", "a<x>*", "a<x>::*", "a<x>:*=b", "a" * 129, "a*,a*=b"]


@pytest.mark.parametrize("rules", [*([*text.split(",")] for text in BAD), [f"k{n}" for n in range(41)]])
def test_bad_rules_are_refused(rules):
    with pytest.raises(ConfigError, match=r"\[keys\] families"):
        resolve("", "", {}, {"keys": {"families": rules}})


def test_an_own_rule_replaces_a_built_in_one():
    made = ConfiguredKeyFamilies(("rq:*=jobs",)).new_table()
    assert "rq:*=rq" not in made and len(made) == len(BUILT_IN)
    assert ConfiguredKeyFamilies(("a*",), False).new_table() == ("a*",)


def test_settings_are_compared_with_a_stored_table():
    stored = ConfiguredKeyFamilies(("a*", "b*")).new_table()
    assert not ConfiguredKeyFamilies().conflict(()) and not ConfiguredKeyFamilies().conflict(stored)
    assert not ConfiguredKeyFamilies(("b*=b", "a*"), True).conflict(stored)
    assert "lacks the key families 'c*'" in ConfiguredKeyFamilies(("a*", "c*")).conflict(stored)
    assert "has the built-in" in ConfiguredKeyFamilies((), False).conflict(stored)
    assert "lacks the built-in" in ConfiguredKeyFamilies((), True).conflict(())
    assert ConfiguredKeyFamilies(("a*",)).unconfigured_rules(stored) == ["b*"]


@pytest.mark.parametrize(("old", "new"), [(',"families":["a*"]', ""), ("a*", "a**"), ('"format":2', '"format":1')])
def test_a_directory_whose_table_is_damaged_is_refused(tmp_path, old, new):
    open_data_dir(str(tmp_path), 1, ("a*",)).close()
    file = tmp_path / "node.json"
    file.write_text(file.read_text().replace(old, new).replace("crc32", "unchecked"))
    with pytest.raises(StartError, match=r"node\.json is damaged"):
        open_data_dir(str(tmp_path), 1)
