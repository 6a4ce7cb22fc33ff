"""Changes dictionaries and sets so that undoing costs as much as the changes did. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial


class ReversibleChanges:
    """Later changes of the same collections must be undone first."""

    def __init__(self) -> None:
        self._reversals: list[Callable[[], object]] = []

    def update[K, V](self, target: dict[K, V], changes: Mapping[K, V]) -> None:
        if changes:
            replaced = {key: target[key] for key in changes if key in target}
            self.on_undo(partial(_restore, target, [key for key in changes if key not in target], replaced))
            target.update(changes)

    def update_nested[K, V](self, target: dict[K, dict[str, V]], key: K, changes: Mapping[str, V]) -> None:
        if key in target:
            self.update(target[key], changes)
        else:
            target[key] = dict(changes)
            self.on_undo(partial(target.pop, key))

    def add[K](self, target: set[K], members: Iterable[K]) -> None:
        if added := set(members) - target:
            self.on_undo(partial(target.difference_update, added))
            target |= added

    def remove[K](self, target: set[K], members: Iterable[K]) -> None:
        if target and (removed := target.intersection(members)):
            self.on_undo(partial(target.update, removed))
            target -= removed

    def on_undo(self, reversal: Callable[[], object]) -> None:
        self._reversals.append(reversal)

    def undo(self) -> None:
        while self._reversals:
            self._reversals.pop()()


def _restore[K, V](target: dict[K, V], added: list[K], replaced: dict[K, V]) -> None:
    for key in added:
        del target[key]
    target.update(replaced)
