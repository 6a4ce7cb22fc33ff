"""Deletes objects that no series references any more, after a grace period for backups that may still need them.

Invariant: an object is deleted only if every check since it was first found unreferenced has found the same. The
findings are stored next to the objects, so they survive a change of leader.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Any, Protocol

import msgspec

from workers.engines.cold.wire import Delete, Fetch, ListObjects, Put

NOTES = "unneeded"  # a JSON object in each folder, with the time since which each object is unreferenced


class ObjectStore(Protocol):
    """The interface to object storage, which storage.py implements."""

    async def call(self, question: Any, answer: Any) -> Any: ...


def unreferenced_since(
    since: dict[str, int], there: Collection[str], needed: Collection[str], now_s: int
) -> dict[str, int]:
    """Returns the time since which each existing, unreferenced object has been unreferenced."""
    return {name: since.get(name, now_s) for name in there if name not in needed}


async def delete_unreferenced(
    storage: ObjectStore, folder: str, needed: Callable[[], Awaitable[set[str] | None]], now_s: int, keep_s: int
) -> list[str]:
    """Deletes the objects that have been unreferenced for `keep_s`, and returns their names. `needed` returns the
    referenced objects, or None if this worker cannot know them."""
    notes = f"{folder}/{NOTES}"
    # Listed first, so that objects added during the scan are safe.
    there = set(await storage.call(ListObjects(folder), list[str]))
    if not there:
        return []
    named = await needed()
    if named is None:
        return []
    before = dict[str, int]()
    if notes in there:
        (data,) = await storage.call(Fetch(notes), list[bytes])
        with suppress(msgspec.DecodeError):  # if the notes are damaged, all grace periods restart
            before = msgspec.json.decode(data, type=dict[str, int])
    since = unreferenced_since(before, there - {notes}, named, now_s)
    gone = [name for name, when in since.items() if now_s - when >= keep_s]
    if gone:
        await storage.call(Delete(gone), None)
    left = {name: when for name, when in since.items() if name not in gone}
    if left != before:
        await storage.call(Put(notes, msgspec.json.encode(left)), None)
    return gone
