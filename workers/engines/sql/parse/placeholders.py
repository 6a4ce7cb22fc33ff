"""Records what binding a query does with its parameters, so that the result can serve other values.

A parameter is a string constant whose text is a Placeholder. A rule may convert that text, or inspect it. Invariant: a
template is filled only with values for which every inspection gives the same answer, so the binder would take the same
decisions for them. Does I/O: it draws a random marker.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from workers.engines.sql.parse.scanner import quote_literal


class Step(NamedTuple):
    """A conversion, whose result is a further value, or an inspection, whose result must stay the same."""

    source: int  # the number of a value
    function: Callable[[str], Any]
    is_conversion: bool
    answer: object = None


class QueryTemplate(NamedTuple):
    """A printed query with gaps for values."""

    steps: Sequence[Step]
    parts: Sequence[str]  # texts alternate with the numbers of values

    def fill(self, given: Sequence[str]) -> str | None:
        """The query, or None if these values must be bound anew. Raises SqlError for an invalid value."""
        values = [*given]
        for step in self.steps:
            result = step.function(values[step.source])
            if step.is_conversion:
                values.append(result)
            elif result != step.answer:
                return None
        return self.with_values(values)

    def with_values(self, values: Sequence[str]) -> str:
        """The query, for values that include the results of the conversions."""
        return "".join(quote_literal(values[int(part)]) if at % 2 else part for at, part in enumerate(self.parts))


class Recorder:
    """The values of one query while it is bound."""

    def __init__(self, values: Sequence[str]) -> None:
        self.values, self.steps = [*values], list[Step]()
        self._marker = secrets.token_hex(16)  # no client can put it into a string of its own

    def gap(self, placeholder: Placeholder) -> str:
        """The text to print for a placeholder."""
        return f"{self._marker}{placeholder.number}"

    def template(self, printed: str) -> QueryTemplate:
        pieces = printed.split(f"'{self._marker}")
        return QueryTemplate(self.steps, [pieces[0], *(part for one in pieces[1:] for part in one.split("'", 1))])


class Placeholder:
    """The text of a parameter. The functions that it is given must be pure, since they run again for other values."""

    def __init__(self, recorder: Recorder, number: int) -> None:
        self._recorder, self.number = recorder, number

    def convert(self, function: Callable[[str], str]) -> Placeholder:
        values = self._recorder.values
        values.append(function(values[self.number]))
        self._recorder.steps.append(Step(self.number, function, True))
        return Placeholder(self._recorder, len(values) - 1)

    def inspect[T](self, function: Callable[[str], T]) -> T:
        answer = function(self._recorder.values[self.number])
        self._recorder.steps.append(Step(self.number, function, False, answer))
        return answer

    def __str__(self) -> str:
        """Reads the whole text, which ties the template to this value."""
        return self.inspect(str)

    def __deepcopy__(self, _: object) -> Placeholder:
        return self
