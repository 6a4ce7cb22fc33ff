"""Configurations as values: their encoding, their validation, and the result of a change.

Invariant: no configuration in force has a `validation_error`. A change of voters goes through a joint configuration,
and any other change takes a single step. membership.py tracks which configuration a replica has.
"""

from typing import Any

import msgspec

from nodedb_node.errors import UNREADABLE
from nodedb_node.ids import NodeNumber
from nodedb_node.raft.messages import ConfigChange, Configuration, LogIndex, Member, ReplicaId

MEMBERS_MAX = 64  # in all roles; it bounds the size of an entry and the cost of a quorum

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Configuration)


def encode(configuration: Configuration) -> bytes:
    """Returns the data of a CONFIG entry."""
    return _encoder.encode(configuration)


def decode(data: bytes) -> Configuration | None:
    """Returns the configuration, or None if the bytes are invalid. The empty configuration is valid, because a new
    member starts with it and may store it in a checkpoint."""
    try:
        configuration = _decoder.decode(data)
    except UNREADABLE:
        return None
    return None if validation_error(configuration) else configuration


def decode_entry(data: Any) -> Configuration | None:
    """Returns the configuration in a CONFIG entry's untrusted data, or None if it is invalid or has no voters."""
    configuration = decode(data) if isinstance(data, bytes) else None
    return configuration if configuration and configuration.voters else None


def initial_configuration(voters: list[NodeNumber]) -> Configuration:
    """Returns the initial configuration of a group."""
    return Configuration(voters=tuple(Member(node) for node in sorted(voters)))


def members(configuration: Configuration) -> dict[NodeNumber, ReplicaId]:
    """Returns the replica id of each member, in any role, sorted by node."""
    rows = configuration.voters + configuration.outgoing + configuration.learners + configuration.observers
    return dict(sorted((member.node, member.replica) for member in rows))


def validation_error(configuration: Configuration) -> str:
    """Returns why the configuration is invalid, or an empty string if it is valid."""
    parts = (configuration.voters, configuration.outgoing, configuration.learners, configuration.observers)
    if any(list(part) != sorted(part) or len({member.node for member in part}) != len(part) for part in parts):
        return "members are not in order or twice in one role"
    if not configuration.voters and (configuration.outgoing or configuration.learners or configuration.observers):
        return "no voters"
    current = [member.node for part in (parts[0], parts[2], parts[3]) for member in part]
    if len(set(current)) != len(current):
        return "a node with two roles"
    pairs = {member for part in parts for member in part}
    if len({member.node for member in pairs}) != len(pairs):
        return "a node with two replicas"
    if {member.node for member in configuration.outgoing} & {member.node for member in configuration.observers}:
        return "a voter cannot become an observer"
    return "too many members" if len(pairs) > MEMBERS_MAX else ""


def apply_change(configuration: Configuration, change: ConfigChange, index: LogIndex) -> Configuration | str:
    """Returns the configuration for the entry at `index` that makes the change, or the reason why the change is
    invalid. The result is joint if the voters change."""
    assert not configuration.outgoing, "one change at a time"
    assert index > 0
    voters, learners, observers = (
        {member.node: member for member in part}
        for part in (configuration.voters, configuration.learners, configuration.observers)
    )
    added = (*change.add_learners, *change.add_observers)
    named = (*added, *change.promote, *change.demote, *change.remove)
    if not named or len(set(named)) != len(named) or min(named) < 1:
        return "a change names each node once, and at least one"
    present = voters.keys() | learners.keys() | observers.keys()
    if set(added) & present:
        return "already a member: remove it first"
    if not set(change.promote) <= learners.keys():
        return "only a learner can become a voter"
    if not set(change.demote) <= voters.keys():
        return "only a voter can become a learner"
    if not set(change.remove) <= present:
        return "not a member"
    for node in change.remove:
        for part in (voters, learners, observers):
            part.pop(node, None)
    learners |= {node: Member(node, ReplicaId(index)) for node in change.add_learners}
    observers |= {node: Member(node, ReplicaId(index)) for node in change.add_observers}
    voters |= {node: learners.pop(node) for node in change.promote}
    learners |= {node: voters.pop(node) for node in change.demote}
    new = Configuration(_sorted_members(voters), (), _sorted_members(learners), _sorted_members(observers))
    if new.voters != configuration.voters:
        new = msgspec.structs.replace(new, outgoing=configuration.voters)
    return validation_error(new) or new


def leave_joint(configuration: Configuration) -> Configuration:
    """Returns the configuration that follows a joint one (thesis, 4.3)."""
    assert configuration.outgoing
    return msgspec.structs.replace(configuration, outgoing=())


def _sorted_members(part: dict[NodeNumber, Member]) -> tuple[Member, ...]:
    return tuple(sorted(part.values()))
