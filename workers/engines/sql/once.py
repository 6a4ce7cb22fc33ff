"""Caches values that are costly to make, and that several threads need at the same moment. Does I/O: a lock."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")


def compute_once(function: Callable[P, T]) -> Callable[P, T]:
    """Like functools.cache, under which each thread that arrives before the first result would compute it again."""
    cached, lock = cast(Callable[P, T], functools.cache(function)), threading.Lock()

    @functools.wraps(function)
    def locked(*arguments: P.args, **keywords: P.kwargs) -> T:
        with lock:
            return cached(*arguments, **keywords)

    return locked
