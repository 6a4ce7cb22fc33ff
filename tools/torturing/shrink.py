"""Reduces the events of a failed round to fewer that still fail. Pure: the caller runs the candidates."""

from collections.abc import Callable, Iterator

import msgspec

from tools.torturing.events import Batch, Command, Event, Step
from tools.torturing.keys import key_arguments

# Runs events from an empty database; returns them up to the one that failed, or None if none did.
Attempt = Callable[[list[Event]], list[Event] | None]


def shrink(events: list[Event], culprit: Command, attempt: Attempt, has_time: Callable[[], bool]) -> list[Event] | None:
    """None: the failure did not come again. `culprit` is the command whose reply was wrong, if there is one."""
    smallest = next(filter(None, (attempt(one) for one in _candidate_reductions(events, culprit) if has_time())), None)
    if smallest is None:
        return None
    for count, without in ((len, _without_events), (_count_commands, _without_commands)):
        size = count(smallest) // 2
        while size and has_time():
            at = 0
            while at < count(smallest) and has_time():
                failed = attempt(without(smallest, range(at, at + size)))
                smallest, at = (failed, at) if failed else (smallest, at + size)
            size //= 2
    return smallest


def _candidate_reductions(events: list[Event], culprit: Command) -> Iterator[list[Event]]:
    """Candidates that are quick to run come first."""
    quick = [event for event in events[:-1] if isinstance(event, Batch)] + events[-1:]
    yield events[-1:]
    for key in key_arguments(culprit)[:1]:
        for part in (key, key[: key.rfind(b"~")]):  # the key, and then its family
            yield _keep_steps_with_key(quick, part)
    yield quick
    yield events


def _keep_steps_with_key(events: list[Event], part: bytes) -> list[Event]:
    """The steps that name a key with this part, which includes the rival's keys beside it."""

    def commands_to_keep(step: Step) -> tuple[Command, ...]:
        return step.commands if any(part in key for one in step.commands for key in key_arguments(one)) else ()

    return _filter_step_commands(events, commands_to_keep)


def _without_events(events: list[Event], gone: range) -> list[Event]:
    return events[: gone.start] + events[gone.stop :]


def _count_commands(events: list[Event]) -> int:
    batches = [event for event in events if isinstance(event, Batch)]
    return sum(len(step.commands) for batch in batches for step in (*batch.steps, *batch.rival))


def _without_commands(events: list[Event], gone: range) -> list[Event]:
    numbers = iter(range(_count_commands(events)))
    return _filter_step_commands(events, lambda step: tuple(one for one in step.commands if next(numbers) not in gone))


def _filter_step_commands(events: list[Event], remaining: Callable[[Step], tuple[Command, ...]]) -> list[Event]:
    """The events with the commands that remain of each step; empty steps and batches are left out."""

    def filter_steps(steps: tuple[Step, ...]) -> tuple[Step, ...]:
        return tuple(Step(step.way, commands, step.salt) for step in steps if (commands := remaining(step)))

    kept: list[Event] = []
    for event in events:
        if isinstance(event, Batch):
            event = msgspec.structs.replace(event, steps=filter_steps(event.steps), rival=filter_steps(event.rival))
        if not isinstance(event, Batch) or event.steps or event.rival:
            kept.append(event)
    return kept
