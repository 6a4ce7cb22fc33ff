"""The life of a group's replica on one worker: its states, their transitions, and what each state may do. Pure.

Invariant: a replica has exactly one state, which changes only by `Replica.handle`. replicas.py carries out the steps.
No state is stored, as a copy could disagree with the facts: the log's tombstone, the store's marks of damage, and the
vShards' indexes. A start turns those into the same events as a running worker does.
"""

from dataclasses import dataclass
from enum import Enum, IntEnum, auto

from nodedb_node.ids import GroupId
from nodedb_node.raft.messages import LogIndex, Micros


class State(IntEnum):
    LIVE = 0  # all vShards are at the applied entry
    EMPTY = auto()  # it has applied nothing
    INCOMPLETE = auto()  # some vShards are ahead of the applied entry, and skip entries until the others catch up
    INSTALLING = auto()  # a snapshot is replacing the rows
    DIVERGED = auto()  # its hash differs from a majority's
    DAMAGED = auto()  # some vShards are damaged on disk, and it waits for a leader to replace it
    STOPPED = auto()  # it waits likewise, and the other vShards cannot be trusted either
    REMOVED = auto()  # it is no longer a member, but keeps its rows for a while, in case it is added again
    DISCARDED = auto()  # it is no longer a member, and no successor may have its rows
    DELETING = auto()  # the log gets its tombstone, and then the store deletes its rows
    ABSENT = auto()  # only the tombstone is left
    ANNOUNCED = auto()  # another node has reported the split that makes the group; its parent still has the rows
    ORPHANED = auto()  # it got vShards from its parent without being a member, and starts when they are empty


class Event(Enum):
    FOUND_EMPTY = auto()
    FOUND_INCOMPLETE = auto()
    FOUND_COMPLETE = auto()
    FOUND_DAMAGE = auto()
    STOP = auto()  # the engine has stopped applying entries because of damage
    BEGIN_INSTALL = auto()
    END_INSTALL = auto()
    DIFFER = auto()
    AGREE = auto()
    REMOVE = auto()
    WRITE_TOMBSTONE = auto()
    END_DELETION = auto()
    ORPHAN = auto()
    START = auto()  # a new Raft replica begins with the rows that are here


_BY_ROWS = {Event.FOUND_EMPTY: State.EMPTY, Event.FOUND_INCOMPLETE: State.INCOMPLETE, Event.FOUND_COMPLETE: State.LIVE}
_INSTALL = {Event.BEGIN_INSTALL: State.INSTALLING}
_UNTRUSTED = _INSTALL | {Event.STOP: State.STOPPED, Event.REMOVE: State.DISCARDED}
_INTACT = _BY_ROWS | _INSTALL | {
    Event.FOUND_DAMAGE: State.DAMAGED,
    Event.STOP: State.STOPPED,
    Event.REMOVE: State.REMOVED,
    Event.START: State.INCOMPLETE,
}  # fmt: skip

# After START and END_INSTALL, a replica counts as incomplete until its rows have been examined.
TRANSITIONS: dict[State, dict[Event, State]] = {
    State.LIVE: _INTACT | {Event.DIFFER: State.DIVERGED},
    State.EMPTY: _INTACT,
    State.INCOMPLETE: _INTACT,
    State.INSTALLING: {Event.END_INSTALL: State.INCOMPLETE},
    State.DIVERGED: _UNTRUSTED | {Event.AGREE: State.LIVE, Event.FOUND_DAMAGE: State.STOPPED},
    State.DAMAGED: _UNTRUSTED | _BY_ROWS,  # a split may give the damaged vShards away
    State.STOPPED: _UNTRUSTED,
    State.REMOVED: _INSTALL | {
        Event.FOUND_DAMAGE: State.DISCARDED,
        Event.WRITE_TOMBSTONE: State.DELETING,
        Event.START: State.INCOMPLETE,
    },
    State.DISCARDED: _INSTALL | {Event.WRITE_TOMBSTONE: State.DELETING},
    State.DELETING: {Event.END_DELETION: State.ABSENT},
    State.ABSENT: {Event.START: State.INCOMPLETE, Event.FOUND_DAMAGE: State.DELETING},
    State.ANNOUNCED: {Event.START: State.INCOMPLETE, Event.ORPHAN: State.ORPHANED},
    State.ORPHANED: {Event.START: State.INCOMPLETE},
}  # fmt: skip

# These events report lasting facts. A state may ignore them, since they are reported again. Others must be listed.
OBSERVATIONS = frozenset({*_BY_ROWS, Event.FOUND_DAMAGE, Event.STOP, Event.DIFFER, Event.AGREE, Event.REMOVE})

# What a replica may do. It is checkpointed in every state, since the store never lowers a vShard's index by that.
NOT_STARTED = frozenset({State.ANNOUNCED, State.ORPHANED})
TAKES_MESSAGES = frozenset(State) - NOT_STARTED - {State.DELETING, State.ABSENT}  # and so votes
APPLIES = TAKES_MESSAGES - {State.INSTALLING}
SERVES_AS_LEADER = frozenset({State.LIVE, State.EMPTY, State.DAMAGED})  # and so splits
# An incomplete leader needs a commit to become complete, and its only follower may need a snapshot for that.
SENDS_SNAPSHOTS = SERVES_AS_LEADER | {State.INCOMPLETE}
SERVES_AS_FOLLOWER = frozenset({State.LIVE, State.EMPTY, State.REMOVED})
REPORTS_HASH = frozenset({State.LIVE, State.DIVERGED})
WANTS_REFILL = frozenset({State.DAMAGED, State.STOPPED})
HANDS_OVER = WANTS_REFILL | {State.DIVERGED}


@dataclass(slots=True)
class Replica:
    group: GroupId
    state: State
    since_us: Micros = 0  # when it entered that state
    tombstone_turn: int = 0  # the log write that has its tombstone
    has_job: bool = False  # the executor is deleting its rows
    whole_at: LogIndex = 0  # its last log index when it left quarantine

    def allows(self, event: Event) -> bool:
        return event in TRANSITIONS[self.state]

    def handle(self, event: Event, now_us: Micros) -> bool:
        """Returns whether the state has changed."""
        assert self.allows(event) or event in OBSERVATIONS, f"group {self.group}: {event.name} in {self.state.name}"
        before, self.state = self.state, TRANSITIONS[self.state].get(event, self.state)
        if self.state is not before:
            self.since_us = now_us
        return self.state is not before


def event_for_position(applied: LogIndex, reach: LogIndex) -> Event:
    """reach: the highest index among the replica's vShards."""
    if applied < reach:
        return Event.FOUND_INCOMPLETE
    return Event.FOUND_COMPLETE if applied else Event.FOUND_EMPTY
