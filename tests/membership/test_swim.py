"""SWIM on a simulated network, and its datagrams against forgery, replay and truncation."""

# Proves: M40

import random

import pytest

from nodedb_node.membership.swim import datagrams
from nodedb_node.membership.swim.datagrams import DatagramCodec, DropReason
from nodedb_node.membership.swim.detector import FailureDetector
from nodedb_node.membership.swim.messages import UPDATES_MAX, MemberState, MemberUpdate, Message, MessageKind
from nodedb_node.transport.credentials.sealing import SealingKey
from tests.seeds import run_seed
from tests.sim.swim import PERIOD_US, Network

ALIVE, SUSPECT, DEAD = MemberState
# SWIM's guarantees are statistical, so the simulated runs have fixed seeds.
SEEDS = range(3)


def all_alive(network):
    return all(network.agree(number, ALIVE) for number in network.members)


@pytest.mark.slow
def test_a_thousand_members_with_loss_learn_of_a_death_and_of_no_other():
    network = Network(1000, seed=1, loss=0.05)
    network.kill(1)
    network.until(lambda: network.agree(1, DEAD), 30)
    assert not network.called_dead and any(member.own.refutations for member in network.members.values())


@pytest.mark.parametrize("size", [2, 3, 5, 40])
def test_new_members_meet_and_a_restart_refutes_a_death(size):
    network = Network(size, seed=size, loss=0.05 if size > 2 else 0, acquainted=False)
    assert network.views(1) == {None: size - 1}
    network.until(lambda: all_alive(network), 8)
    network.kill(1)
    assert network.until(lambda: network.agree(1, DEAD), 20) >= 4
    assert not network.called_dead
    network.start(1)
    network.until(lambda: all_alive(network), 8)


def test_a_member_that_starts_learns_who_is_dead():
    network = Network(20, seed=1)
    network.kill(1)
    network.until(lambda: network.agree(1, DEAD), 20)
    network.start(2)
    network.until(lambda: network.agree(1, DEAD), 15)


@pytest.mark.parametrize("cut", [{(1, 2)}, {(1, 2), (2, 1)}])
def test_a_cut_link_makes_no_suspect_and_is_shown_at_both_ends(cut):
    network = Network(5, seed=1)
    network.cut = cut
    network.run(100)
    assert not network.verdicts
    pairs = [(one, other) for one in network.numbers for other in network.numbers if one != other]
    assert [pair for pair in pairs if network.members[pair[0]].status(pair[1]).indirect] == [(1, 2), (2, 1)]
    network.cut = set()
    network.until(lambda: not network.members[1].status(2).indirect, 10)


@pytest.mark.parametrize("seed", SEEDS)
def test_loss_one_way_cuts_and_short_stalls_kill_nobody(seed):
    network, rng = Network(30, seed, loss=0.05), random.Random(seed)
    network.cut = {tuple(rng.sample(network.numbers, 2)) for _ in range(30)}
    for _ in range(30):
        network.stall(rng.choice(network.numbers), rng.uniform(0.5, 4))
        network.run(5)
    assert network.verdicts and not network.called_dead


@pytest.mark.parametrize("seed", SEEDS)
def test_a_long_stall_is_the_death_of_the_stalled_member_only(seed):
    network = Network(10, seed)
    network.stall(1, 60)
    network.run(59)
    assert network.agree(1, DEAD)
    network.until(lambda: all_alive(network), 10)
    assert network.called_dead == {1}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_member_that_hears_nothing_slows_down_and_kills_nobody_for_the_others(seed):
    network = Network(20, seed)
    network.cut = {(other, 1) for other in network.numbers}
    for _ in range(100):
        network.run(1)
        assert all(network.members[2].status(other).state is not DEAD for other in range(3, 21))
    assert network.members[1].slowness > 4 and network.members[2].slowness < 2


@pytest.mark.parametrize("side", [{1}, {1, 2, 3, 4, 5}])
def test_a_healed_partition_spreads_no_old_verdicts(side):
    network = Network(15, seed=1)
    network.partition(side)
    network.until(lambda: all(network.members[one].status(other).state is DEAD for one, other in network.cut), 400)
    network.cut = set()
    network.verdicts.clear()
    network.until(lambda: all_alive(network), 30)
    assert not network.called_dead


def detector(life=5):
    found = FailureDetector(1, life, PERIOD_US, random.Random(run_seed()).random, 0)
    found.set_members({2, 3})
    return found


def ping(*updates, receiver_life=5):
    return Message(MessageKind.PING, 1, 1, 7, 0, receiver_life, updates)


def test_messages_admit_nobody_and_a_removed_member_is_forgotten():
    one = detector()
    one.receive(2, ping(MemberUpdate(9, 1, 0, ALIVE), MemberUpdate(3, 1, 0, DEAD)), 0)
    assert one.status(9) is None and one.status(3).state is SUSPECT
    one.set_members({2})
    one.outbox.clear()
    for now_us in range(0, 30 * PERIOD_US, PERIOD_US // 4):
        one.tick(now_us)
    assert one.status(3) is None and {to for to, _ in one.outbox} == {2}


def test_a_recording_from_before_a_restart_changes_nothing():
    one = detector(life=6)
    one.receive(2, ping(MemberUpdate(3, 1, 0, DEAD), MemberUpdate(1, 6, 0, SUSPECT, 2)), 0)
    probe = next(message.probe for _, message in one.outbox if message.kind is MessageKind.PING)
    one.receive(2, Message(MessageKind.ACK, probe, 2, 7, 0, 5), 0)
    assert (one.status(2), one.status(3), one.own.refutations, one.changes) == (None, None, 0, [])


# ---- datagrams ----

KEYS = {number: SealingKey.make() for number in (1, 2, 3)}


def codec(own, life=1, key=None):
    found = DatagramCodec(own, life)
    others = {number: one.public for number, one in KEYS.items() if number != own}
    found.set_secrets({number: (key or KEYS[own]).shared_secret(public, b"test") for number, public in others.items()})
    return found


def test_the_largest_message_fits():
    large, small = (1 << 62) - 1, (1 << 32) - 1
    message = Message(
        MessageKind.NACK,
        large,
        small,
        large,
        large,
        large,
        (MemberUpdate(small, large, large, DEAD, small),) * UPDATES_MAX,
    )
    assert codec(2).decode(codec(1).encode(2, message)) == (1, message)


def test_forged_and_truncated_datagrams_are_refused_and_leave_the_window_alone():
    receiver, message = codec(2), ping(MemberUpdate(3, 1, 0, DEAD))
    good = codec(1).encode(2, message)
    flipped = [good[:at] + bytes([good[at] ^ 1 << bit]) + good[at + 1 :] for at in range(len(good)) for bit in range(8)]
    cut = [good[:length] for length in range(len(good))]
    assert all(isinstance(receiver.decode(bad), DropReason) for bad in [*flipped, *cut, good + b"\0", good * 30])
    assert receiver.decode(codec(1, life=9, key=KEYS[3]).encode(2, message)) is DropReason.FORGED, "by another member"
    assert receiver.decode(codec(1).encode(3, message)) is DropReason.FORGED, "meant for another member"
    assert receiver.decode(codec(2).encode(1, message)) is DropReason.UNKNOWN_SENDER, "reflected"
    assert receiver.decode(codec(1, life=9).encode(2, ping(MemberUpdate(-1, 1, 0, DEAD)))) is DropReason.MALFORMED
    assert receiver.decode(good) == (1, message)


def test_a_copy_s_datagram_does_not_make_the_original_s_look_replayed():
    original, receiver = codec(1), codec(2)
    assert receiver.decode(original.encode(2, ping())) == (1, ping())
    assert receiver.decode(codec(1, life=2).encode(2, ping()), lambda sender, life: life > 1) is DropReason.DUPLICATE
    assert receiver.life(1) == 1 and receiver.decode(original.encode(2, ping())) == (1, ping())


def test_each_datagram_is_accepted_once_in_any_order_within_the_window():
    sender, receiver, rng = codec(1), codec(2), random.Random(run_seed())
    sent = [sender.encode(2, ping()) for _ in range(3 * datagrams.WINDOW)]
    accepted, highest = set(), 0
    for step in range(2 * len(sent)):
        at = max(0, step // 2 - rng.choice([0, 1, 5, rng.randrange(2 * datagrams.WINDOW)]))
        new = at not in accepted and at > highest - datagrams.WINDOW
        assert receiver.decode(sent[at]) == ((1, ping()) if new else DropReason.REPLAYED)
        accepted.add(at)
        highest = max(highest, at)
    assert receiver.decode(codec(1, life=2).encode(2, ping())) == (1, ping())
    assert receiver.decode(sender.encode(2, ping())) is DropReason.REPLAYED, "of the life before"
