"""Parses FT.AGGREGATE's arguments, and decides whether each column comes from the index or the documents. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from workers.engines.search import expression, reducers, scorers
from workers.engines.search.request import parse_parameters
from workers.engines.search.schema import ArgumentReader, Schema, SchemaError, parse_language, to_str
from workers.engines.search.scorers import parse_scorer
from workers.engines.search.steps import Apply, Filter, Group, Limit, Sort, Step
from workers.engines.search.wire import ROWS_MAX

SCORE = "__score"  # the column that ADDSCORES adds
DEFAULT_ROWS = 10  # rows that SORTBY returns without MAX, as in Redis


@dataclass
class Aggregation:
    """The parsed arguments of FT.AGGREGATE."""

    query: str
    argv: list[bytes] = field(default_factory=list)  # the arguments after the query
    everything: bool = False  # LOAD *
    loaded: dict[str, str] = field(default_factory=dict)  # LOAD: column name -> field name
    # Columns that steps read before any step creates them, in order.
    read: dict[str, None] = field(default_factory=dict)
    steps: list[Step] = field(default_factory=list)
    cursor: int = 0  # rows per cursor read; 0 = no cursor
    idle_ms: int = 300_000
    timeout_ms: int = 0
    parameters: dict[str, bytes] = field(default_factory=dict)
    scores: bool = False
    verbatim: bool = False
    scorer: str = scorers.USUAL
    language: str = ""
    limited: bool = False
    dialect: int = 0  # 0 selects the default

    @property
    def loads_fields(self) -> bool:
        return self.everything or any(name not in ("__key", SCORE) for name in self.loaded.values())


class Parser:
    """Parses FT.AGGREGATE's arguments, starting at the query. Raises SchemaError."""

    def __init__(self, argv: list[bytes]) -> None:
        self.words = ArgumentReader(map(to_str, argv))
        self.found = Aggregation(self.words.take("the query"), argv[1:])
        # Columns that steps have created; None after GROUPBY, when no more are loaded.
        self.made: set[str] | None = set()
        self.ungrouped = 0  # the first step after the last GROUPBY
        while self.words:
            self.parse_option(self.words.take("an option").upper())
        self.set_sort_limits()

    def add_step(self, step: Step) -> None:
        if self.made is not None:
            self.found.read |= {name: None for name in step.reads if name not in self.made}
            self.made |= {step.name} if isinstance(step, Apply) else set()
        self.found.steps.append(step)

    def set_sort_limits(self) -> None:
        """Sets the row limit of each SORTBY since the last GROUPBY. A LIMIT lifts the default of ten."""
        steps, needed = self.found.steps, ROWS_MAX
        usual = ROWS_MAX if any(isinstance(step, Limit) for step in steps[self.ungrouped :]) else DEFAULT_ROWS
        for at in reversed(range(self.ungrouped, len(steps))):
            if isinstance(step := steps[at], Sort):
                steps[at] = replace(step, most=min(needed, step.most or usual))
            needed = step.end if isinstance(step, Limit) else needed if isinstance(step, Apply) else ROWS_MAX

    def parse_option(self, option: str) -> None:
        words, found = self.words, self.found
        match option:
            case "VERBATIM":
                found.verbatim = True
            case "ADDSCORES":
                found.scores = True
            case "LOAD":
                self.parse_load()
            case "GROUPBY":
                self.parse_groupby()
            case "SORTBY":
                self.parse_sortby()
            case "APPLY":
                parsed = expression.parse(words.take("the expression"))
                self.add_step(
                    Apply(*parsed, words.take("the name after AS") if words.accept_keyword("AS") else "expression")
                )
            case "FILTER":
                self.add_step(Filter(*expression.parse(words.take("the expression"))))
            case "LIMIT":
                first, count = words.take_integer("LIMIT", 0, ROWS_MAX), words.take_integer("LIMIT", 0, ROWS_MAX)
                found.limited = True
                self.add_step(Limit(first, first + count))
            case "WITHCURSOR":
                found.cursor = words.take_integer("COUNT", 1, ROWS_MAX) if words.accept_keyword("COUNT") else 1000
                found.idle_ms = (
                    words.take_integer("MAXIDLE", 1, 300_000) if words.accept_keyword("MAXIDLE") else found.idle_ms
                )
            case "TIMEOUT":
                found.timeout_ms = words.take_integer("TIMEOUT", 0, 1 << 31)
            case "PARAMS":
                found.parameters |= parse_parameters(words)
            case "DIALECT":
                found.dialect = words.take_integer("DIALECT", 1, 4)
            case "LANGUAGE":
                found.language = parse_language(words)
            case "WITHCOUNT" | "WITHOUTCOUNT":
                pass  # all rows are known anyway
            case "SCORER":
                found.scorer = parse_scorer(words)
            case _:
                raise SchemaError(f"ERR FT.AGGREGATE does not support {option[:64]}")

    def parse_load(self) -> None:
        if self.words.accept_keyword("*"):
            self.found.everything = True
            return
        names = ArgumentReader(self.words.take_counted_list("fields"))
        while names:
            name = names.take("a field").removeprefix("@")
            self.found.loaded[names.take("the name after AS") if names.accept_keyword("AS") else name] = name

    def parse_groupby(self) -> None:
        names = [reducers.parse_field_name(name) for name in self.words.take_counted_list("fields")]
        reduced = list[reducers.Reducer]()
        while self.words.accept_keyword("REDUCE"):
            reduced.append(reducers.parse_reducer(self.words))
        self.set_sort_limits()
        self.add_step(Group([*dict.fromkeys(names)], reduced))
        self.made, self.ungrouped = None, len(self.found.steps)

    def parse_sortby(self) -> None:
        words = ArgumentReader(self.words.take_counted_list("fields and directions"))
        names, down = list[str](), list[bool]()
        while words:
            names.append(reducers.parse_field_name(words.take("a field")))
            down.append(words.accept_keyword("ASC", "DESC") == "DESC")
        self.add_step(
            Sort(names, down, self.words.take_integer("MAX", 0, ROWS_MAX) if self.words.accept_keyword("MAX") else 0)
        )


class ColumnSources:
    """The columns that an aggregation begins with. Every process derives the same from the command."""

    def __init__(self, schema: Schema, wanted: Aggregation, json_texts: bool) -> None:
        """With `json_texts`, strings of JSON documents are read from the index too, which stores them unless they
        are arrays."""
        self.json_texts = json_texts
        self.names = wanted.loaded | {name: name for name in wanted.read if name not in wanted.loaded}
        self.held = {
            label: at
            for label, name in self.names.items()
            if (at := _stored_field_number(schema, name, json_texts)) >= 0
        }
        self.keys = [label for label, name in self.names.items() if name == "__key" and label not in self.held]
        others = {*self.held, *self.keys, SCORE}
        self.fetched = {label: name for label, name in self.names.items() if label not in others}
        self.optional = {*self.fetched} | {
            label for label, at in self.held.items() if schema.is_json and schema.fields[at].kind != "NUMERIC"
        }
        folded = {of.name for of in schema.fields if of.caseless}
        caseless = frozenset(label for label, name in self.names.items() if name in folded)
        self.steps = [replace(step, caseless=caseless) if isinstance(step, Sort) else step for step in wanted.steps]


def _stored_field_number(schema: Schema, name: str, json_texts: bool) -> int:
    """Returns the field's number if the index stores its values, or -1 if the documents must be read."""
    for number, of in enumerate(schema.fields):
        if of.name == name:
            as_text = (of.kind == "TAG" or (of.kind == "TEXT" and of.sortable)) and (json_texts or not schema.is_json)
            return number if of.kind == "NUMERIC" or as_text else -1
    numbers = (at for at, of in enumerate(schema.fields) if of.path == name and of.kind == "NUMERIC")
    return -1 if schema.is_json else next(numbers, -1)
