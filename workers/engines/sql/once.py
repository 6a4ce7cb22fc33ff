"""Caches values that are costly to make. Does I/O: a lock."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import cast


def compute_once[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Like functools.cache, under which each thread that arrives before the first result would compute it again."""
    cached, lock = cast(Callable[P, T], functools.cache(function)), threading.Lock()

    @functools.wraps(function)
    def locked(*arguments: P.args, **keywords: P.kwargs) -> T:
        with lock:
            return cached(*arguments, **keywords)

    return locked


def cached_on_argument[A, T](function: Callable[[A], T]) -> Callable[[A], T]:
    """Keeps the result in the argument, which must never change, so that both live equally long."""
    name = f"{function.__module__}.{function.__qualname__}"

    @functools.wraps(function)
    def cached(argument: A) -> T:
        try:
            found: T = argument.__dict__[name]
        except KeyError:
            found = argument.__dict__[name] = function(argument)
        return found

    return cached
