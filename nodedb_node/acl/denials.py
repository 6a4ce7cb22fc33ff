"""The refusals that clients got lately: ACL LOG's entries, newest first.

Invariant: bounded; repetitions within a minute are one entry with a count, so that one noisy client does not push out
what others did. Pure: times come with the entries.
"""

import msgspec

from nodedb_node.acl.messages import AclLogEntry

ENTRIES_MAX = 128
LOOK_BACK = 10  # recent entries that are searched for a duplicate, as in Redis
SAME_MS = 60_000


class AclLog:
    """The node's ACL LOG."""

    def __init__(self) -> None:
        self._entries: list[AclLogEntry] = []
        self._next_number = 0

    def add(self, new: AclLogEntry) -> None:
        for number, old in enumerate(self._entries[:LOOK_BACK]):
            if _is_duplicate(old, new):
                del self._entries[number]
                new = msgspec.structs.replace(new, count=old.count + 1, number=old.number, first_ms=old.first_ms)
                break
        else:
            new = msgspec.structs.replace(new, number=self._next_number, first_ms=new.at_ms)
            self._next_number += 1
        self._entries.insert(0, new)
        del self._entries[ENTRIES_MAX:]

    def newest(self, count: int) -> list[AclLogEntry]:
        return self._entries[: max(0, count)]

    def reset(self) -> None:
        self._entries.clear()


def _is_duplicate(old: AclLogEntry, new: AclLogEntry) -> bool:
    words = (old.reason, old.context, old.object, old.username) == (new.reason, new.context, new.object, new.username)
    return words and abs(new.at_ms - old.at_ms) <= SAME_MS
