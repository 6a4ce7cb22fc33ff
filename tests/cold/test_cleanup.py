"""Objects that no series needs: when they go."""
# Proves: M17

import asyncio
from typing import Any

from workers.engines.cold.cleanup import delete_unreferenced
from workers.engines.cold.wire import Delete, Fetch, ListObjects, Put

DAY = 86_400


class Objects:
    """Storage in memory."""

    def __init__(self, *names: str) -> None:
        self.held = dict.fromkeys(names, b"")

    async def call(self, question: Any, _: Any) -> Any:
        match question:
            case ListObjects(folder):
                return [name for name in self.held if name.startswith(f"{folder}/")]
            case Fetch(name):
                return [self.held[name]]
            case Put(name, data):
                self.held[name] = data
            case Delete(names):
                for name in names:
                    del self.held[name]
        return None


def look(storage: Objects, day: int, *needed: str, led: bool = True) -> list[str]:
    async def named() -> set[str] | None:
        return set(needed) if led else None

    return asyncio.run(delete_unreferenced(storage, "c/1", named, day * DAY, 10 * DAY))


def test_an_object_goes_when_nobody_has_needed_it_for_long() -> None:
    storage = Objects("c/1/a", "c/1/b", "c/2/c")
    assert look(storage, 1, "c/1/a") == []
    assert look(storage, 5, "c/1/a") == []
    assert look(storage, 10, "c/1/a") == []
    assert look(storage, 11, "c/1/a") == ["c/1/b"]
    assert look(storage, 12, "c/1/a") == [] and {"c/1/a", "c/2/c"} <= set(storage.held)


def test_one_that_is_needed_again_begins_anew() -> None:
    storage = Objects("c/1/a")
    assert look(storage, 1) == look(storage, 9, "c/1/a") == look(storage, 12) == look(storage, 21) == []
    assert look(storage, 30, led=False) == []
    assert look(storage, 30) == ["c/1/a"]


def test_damaged_notes_delete_nothing_and_are_written_anew() -> None:
    storage = Objects("c/1/a")
    look(storage, 1)
    storage.held["c/1/unneeded"] = b"\0\0\0"
    assert look(storage, 20) == look(storage, 29) == []
    assert look(storage, 30) == ["c/1/a"]
