"""When an empty node joins, founds a cluster or waits, and what it needs for that."""

import itertools

import pytest

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.secret import derive_key_from_secret_file
from nodedb_node.membership import forming, joinwire
from nodedb_node.membership.cluster import Node
from nodedb_node.membership.forming import (
    CreateCluster,
    JoinCluster,
    NodePresence,
    ProbeReply,
    RetryLater,
    decide_next_step,
)
from nodedb_node.membership.joinwire import BY_SECRET, JoinRequest, PresenceRequest

FOUNDERS = A, B, C = "a:1", "b:1", "c:1"
SECRET = b"0123456789abcdef" * 2
STATES = {
    "empty": lambda name: ProbeReply(name, name, NodePresence(name, "", FOUNDERS)),
    "member": lambda name: ProbeReply(name, name, NodePresence(name, "cluster")),
    "joining": lambda name: ProbeReply(name, name, NodePresence(name, "", FOUNDERS, has_seen_cluster=True)),
    "silent": lambda name: ProbeReply(name, why="timed out", is_silent=True),
    "stranger": lambda name: ProbeReply(name, name, why=forming.OTHER_SECRET),
}
empty, member, joining, silent, stranger = STATES.values()


def own(name):
    return empty(name).presence


def test_only_the_first_founder_founds_and_only_when_the_others_are_empty():
    for name, seen in itertools.product([*FOUNDERS, "d:1"], (False, True)):
        others = [*(other for other in FOUNDERS if other != name), "seed:1"]
        for states in itertools.product(STATES, repeat=len(others)):
            replies = [STATES[state](other) for state, other in zip(states, others, strict=True)]
            step = decide_next_step(NodePresence(name, "", FOUNDERS, seen), replies)
            if "member" in states:
                assert step == JoinCluster(tuple(reply for reply in replies if reply == member(reply.name)))
            elif (name, seen, states[:2]) == (A, False, ("empty", "empty")) and states[2] in ("empty", "silent"):
                assert isinstance(step, CreateCluster)
            else:
                assert isinstance(step, RetryLater) and step.why


@pytest.mark.parametrize(
    ("presence", "replies", "why"),
    [
        (own(A), [empty(B), silent(C)], "no answer from c:1 (timed out)"),
        (own(A), [empty(B)], "no answer from c:1"),
        (own(A), [empty(B), stranger(C)], "c:1 does not accept this node: the secrets differ"),
        (own(A), [empty(B), joining(C)], "c:1 has seen a cluster"),
        (own(A), [empty(B), empty(B)._replace(name=C)], "the node at c:1 calls itself b:1"),
        (own(A), [empty(B), ProbeReply(C, C, NodePresence(C, "", (C, B, A)))], "c:1 has other [peers] founders"),
        (
            own(A),
            [member(B), ProbeReply(C, C, NodePresence(C, "other"))],
            "b:1 and c:1 have this secret but belong to differ",
        ),
        (own(B), [empty(A), empty(C)], "a:1 founds it"),
        (NodePresence(A), [empty(B)], "no seed is a member"),
    ],
)
def test_a_node_that_waits_says_why(presence, replies, why):
    assert why in decide_next_step(presence, replies).why


def test_one_address_of_a_name_is_enough():
    assert isinstance(decide_next_step(own(A), [empty(B), silent(C), empty(C)]), CreateCluster)


def test_names_are_compared_as_dns_does():
    assert forming.canonical_host_port("DB-1.Example.", 6490) == "db-1.example:6490"


def test_the_secret_is_not_sent_and_a_recorded_request_is_useless():
    key, asked, challenge = forming.derive_key_from_secret(SECRET), b"1" * 12, b"2" * 12
    request = JoinRequest("1", Node(0, "a" * 40, "a", 1, 2, 3, 4), 0)
    question = joinwire.encrypt_frame(BY_SECRET, key, PresenceRequest(), asked)
    presence = joinwire.presence_reply_frame(joinwire.decode_frame(question[4:]), key, own(A), challenge)
    joins = joinwire.encrypt_frame(BY_SECRET, key, request, b"3" * 12, challenge)
    assert not any(hidden in sent for hidden in (SECRET, key) for sent in (question, presence, joins))
    assert joinwire.decrypt_message(joinwire.decode_frame(presence[4:]), key, NodePresence, asked) == own(A)
    assert joinwire.decrypt_message(joinwire.decode_frame(joins[4:]), key, JoinRequest, challenge) == request
    for frame, kind in ((presence, NodePresence), (joins, JoinRequest)):
        with pytest.raises(ValueError):
            joinwire.decrypt_message(joinwire.decode_frame(frame[4:]), key, kind, b"4" * 12)
    with pytest.raises(ValueError, match="the secrets differ"):
        joinwire.presence_reply_frame(
            joinwire.decode_frame(question[4:]), forming.derive_key_from_secret(SECRET + b"x"), own(A), challenge
        )


def test_the_file_must_hold_a_long_secret(tmp_path):
    file = tmp_path / "secret"
    for content, code, why in (
        (None, ExitCode.NO_INPUT, "cannot be read"),
        (b"sesame\n", ExitCode.CONFIG, "has 6 characters, and needs 32"),
        (b"x" * 5000, ExitCode.CONFIG, "larger than 4096 bytes"),
    ):
        if content:
            file.write_bytes(content)
        with pytest.raises(StartError, match=why) as refused:
            derive_key_from_secret_file(str(file))
        assert refused.value.code is code
    file.write_bytes(SECRET + b"\r\n")
    assert derive_key_from_secret_file(str(file)) == forming.derive_key_from_secret(SECRET)
