"""What transactions do to keys, as plain functions, and whether a history of them is strictly serializable.

All keys are one state: a history is right if one order of all transactions gives every answer that was given, and none
comes before one that was answered when it began. Values are text made of marks of MARK characters, of which each
transaction has one: lists grow by them, registers hold one. So a list tells in which order it was written, and most
histories leave little to search.
"""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any

from tests.sim.linearizability import Operation, Verdict, check

MARK = 6
WRITES = ("append", "set", "follow")

# A request is a sequence of these steps, and its answer the sequence of theirs:
#   ("get", key)                   the value, "" = there is none
#   ("append", key, mark)          the length afterwards
#   ("set", key, mark)             "OK"
#   ("copy", key, target)          1; the key has a value
#   ("is", key, value)             None; if it is not, nothing of the transaction is done
#   ("follow", key, keys, mark)    the value, and the length of that one of the keys to which it says to append


def mark_of(number: int) -> str:
    return f"{number:0{MARK}x}"


def chosen(value: str, keys: Sequence[str]) -> str:
    """The key that a "follow" finds."""
    return keys[len(value) // MARK % len(keys)]


def do(values: dict[str, str], request: Sequence[tuple[Any, ...]]) -> list[Any] | None:
    """Does the transaction to the values; its answers, or None: a condition was not met."""
    answers: list[Any] = []
    for verb, key, *rest in request:
        value = values.get(key, "")
        if verb == "is":
            if value != rest[0]:
                return None
            answers.append(None)
        elif verb == "get":
            answers.append(value)
        elif verb == "copy":
            values[rest[0]] = value
            answers.append(1)
        elif verb == "set":
            values[key] = rest[0]
            answers.append("OK")
        else:
            found = key if verb == "append" else chosen(value, rest[0])
            values[found] = values.get(found, "") + rest[-1]
            answers.append(len(values[found]) if verb == "append" else (value, len(values[found])))
    return answers


def judge(history: Sequence[Operation], final: Mapping[str, str], lists: Iterable[str]) -> Verdict:
    """Whether the history is strictly serializable. final: the values after all of it; lists: keys that only grow."""
    keys = sorted(final)
    ends = {key: final[key] for key in lists}

    def step(state: tuple[str, ...], request: Any, answer: Any, known: bool) -> Hashable | None:
        values = dict(zip(keys, state, strict=True))
        found = do(values, request)
        if found is None:
            return None if known else state
        if known and found != list(answer):
            return None
        if any(not end.startswith(values[key]) for key, end in ends.items()):
            return None
        return tuple(values.values())

    last = max((op.return_us or op.call_us for op in history), default=0) + 1
    end = Operation(0, last, last + 1, tuple(("get", key) for key in keys), tuple(final[key] for key in keys))
    read = seen(history, final)
    left = [op for op in history if op.return_us is not None or marks_in(op.request) & read]
    return check([*left, end], step, ("",) * len(keys))


def overtaking(
    write: Operation, unknown_us: int, history: Sequence[Operation], final: Mapping[str, str]
) -> Operation | None:
    """An operation that began after the write had got UNKNOWN, and found a list still without its mark."""
    places = {
        key: at
        for verb, key, *rest in write.request
        if verb == "append"
        for at in range(0, len(final[key]), MARK)
        if final[key][at : at + MARK] == rest[0]
    }
    for op in history if places else ():
        if op.return_us is not None and op.call_us > unknown_us:
            for (verb, key, *_), answer in zip(op.request, op.answer, strict=True):
                if verb in ("get", "append") and (len(answer) if verb == "get" else answer) <= places.get(key, -1):
                    return op
    return None


def marks_in(request: Iterable[Any]) -> set[str]:
    return {step[-1] for step in request if step[0] in WRITES}


def seen(history: Sequence[Operation], final: Mapping[str, str]) -> set[str]:
    """Marks that somebody has read. A transaction without an answer whose mark nobody has seen may be left out: an
    order with it is one without it, too."""
    texts = [*final.values()]
    for op in history:
        texts += [step[-1] for step in op.request if step[0] == "is"]
        for answer in op.answer or ():
            texts += [answer] if isinstance(answer, str) else [answer[0]] if isinstance(answer, tuple) else []
    return {text[at : at + MARK] for text in texts for at in range(0, len(text), MARK)}
