"""Prints one line for each step of a program: its result, or its error."""

from collections.abc import Callable


def step(name: str, run: Callable[[], object]) -> None:
    try:
        print(f"{name}: {run()!r}", flush=True)
    except Exception as error:  # noqa: BLE001 - the later steps still run
        print(f"{name}: FAILED {str(error)!r}", flush=True)


def error_of(run: Callable[[], object]) -> str:
    """The first line of the error that a step is expected to raise."""
    try:
        run()
    except Exception as error:  # noqa: BLE001 - the test compares it with PostgreSQL's
        return str(error).partition("\n")[0]
    raise AssertionError("there was no error")
