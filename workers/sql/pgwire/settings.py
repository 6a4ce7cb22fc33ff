"""The settings of one connection, for SET and SHOW. Pure.

Invariant: a setting that would change results is refused unless the node can honour it. All others are stored and
shown, but have no effect.
"""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple

from workers.sql.lexer import SqlError, unquoted
from workers.sql.pgwire import zones
from workers.sql.wire import Dialect

VERSION = "15.0"
NUMBER = "150000"
FIXED = {  # with the only values that a client may give them
    "client_encoding": ("UTF8", {"utf8", "utf-8", "unicode"}),
    "standard_conforming_strings": ("on", {"on", "true", "yes", "1"}),
    "integer_datetimes": ("on", {"on"}),
    "server_version": (VERSION, {VERSION}),
    "server_version_num": (NUMBER, {NUMBER}),
}
GIVEN = {
    "application_name": "",
    "timezone": "UTC",
    "datestyle": "ISO, MDY",
    "intervalstyle": "postgres",
    "search_path": '"$user", public',
    "transaction_isolation": "read committed",
    "default_transaction_isolation": "read committed",
    "transaction_read_only": "off",
    "default_transaction_read_only": "off",
    "extra_float_digits": "1",
    "statement_timeout": "0",
    "lc_collate": "C",
    "lc_ctype": "C",
    "max_identifier_length": "63",
    "bytea_output": "hex",
    "row_security": "on",
}
REPORTED = {  # to the client, at the start and when they change
    "server_version": "server_version",
    "client_encoding": "client_encoding",
    "timezone": "TimeZone",
    "datestyle": "DateStyle",
    "intervalstyle": "IntervalStyle",
    "integer_datetimes": "integer_datetimes",
    "standard_conforming_strings": "standard_conforming_strings",
    "application_name": "application_name",
    "is_superuser": "is_superuser",
    "session_authorization": "session_authorization",
}
READ_ONLY, READ_ONLY_BY_DEFAULT = "transaction_read_only", "default_transaction_read_only"
SAVEPOINTS_MAX = 1_000
MAX, BYTES_MAX = 200, 1024  # of settings that a client invents
TIME = re.compile(r"(\d{1,9})\s*(ms|s|min|h|d|)")
UNITS = {"": 1, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}


def _plain(name: str) -> str:
    """Two settings have names of several words, too."""
    name = name.lower()
    return {"transaction isolation level": "transaction_isolation", "time zone": "timezone"}.get(name, name)


class Saved(NamedTuple):
    """The state at a savepoint."""

    name: str
    now: dict[str, str]
    lasting: dict[str, str]
    writes: int  # that the transaction had deferred


class Settings:
    """The settings of one client."""

    def __init__(self, user: str, started: dict[str, str]) -> None:
        """started: what the client wished for when it came; what cannot be is left out."""
        self._first = GIVEN | {name: value for name, (value, _) in FIXED.items()}
        self._first |= {"is_superuser": "off", "session_authorization": user}
        self._now = dict(self._first)
        self._lasting = dict(self._now)  # what is left after COMMIT: the same without SET LOCAL
        self._saved = list[Saved]()  # at BEGIN and at each savepoint
        for name, value in (_options(started.get("options", "")) | started).items():
            if name.lower() not in FIXED and name.lower() not in ("user", "database", "options", "replication"):
                self.put(name, value)
        self._first = dict(self._now)

    @property
    def dialect(self) -> Dialect:
        return Dialect(True, zones.resolved(self._now["timezone"])[1])

    @property
    def reported(self) -> dict[str, str]:
        return {shown: self._now[name] for name, shown in REPORTED.items()}

    @property
    def timeout_ms(self) -> int:
        """The time that a question may take; 0 = as the node has it."""
        found = TIME.fullmatch(self._now["statement_timeout"])
        return int(found[1]) * UNITS[found[2]] if found else 0

    def put(self, name: str, value: str, local: bool = False) -> None:
        """local: only until the transaction ends. Raises SqlError."""
        name = _plain(name)
        if name in FIXED:
            first, same = FIXED[name]
            if value.lower() not in same:
                raise SqlError("0A000", f"{name} cannot be changed from {first}", "convert the values in the client")
            return
        if len(value) > BYTES_MAX or (name not in self._now and len(self._now) >= MAX):
            raise SqlError("54000", "there are too many settings, or the value is too long")
        if name == "statement_timeout" and not TIME.fullmatch(value):
            raise SqlError("22023", f"statement_timeout must be a duration such as 5s or 500ms, not {value}")
        if name == "datestyle" and not value.upper().startswith("ISO"):
            raise SqlError("0A000", "only the ISO date style is supported")
        if name == "timezone":
            value = self._first[name] if value.lower() in ("default", "local") else zones.resolved(value)[0]
        value = "ISO, MDY" if name == "datestyle" else value
        if self._saved or not local:
            self._now[name] = value
        if not local:
            self._lasting[name] = value

    def save(self, savepoint: str = "", writes: int = 0) -> None:
        """Begins a transaction, or sets a savepoint in it. Raises SqlError."""
        if len(self._saved) > SAVEPOINTS_MAX:
            raise SqlError("54000", f"a transaction can have at most {SAVEPOINTS_MAX} savepoints")
        if savepoint and not self._saved:
            raise SqlError("25P01", "SAVEPOINT can only be used in transaction blocks")
        if savepoint or not self._saved:
            self._saved.append(Saved(savepoint, dict(self._now), dict(self._lasting), writes))

    def release(self, savepoint: str, roll_back: bool) -> int:
        """Forgets a savepoint and all later ones, or rolls back to it, and returns its `writes`. Raises SqlError."""
        places = [place for place, saved in enumerate(self._saved) if place and saved.name == savepoint]
        if not places:
            raise SqlError("3B001", f'savepoint "{savepoint}" does not exist')
        saved = self._saved[places[-1]]
        if roll_back:
            self._now, self._lasting = dict(saved.now), dict(saved.lasting)
        del self._saved[places[-1] + roll_back :]
        return saved.writes

    def begin(self, words: list[str]) -> None:
        """Begins a transaction, given the words after BEGIN."""
        if not self._saved:
            self.save()
            self.put(READ_ONLY, self._now[READ_ONLY_BY_DEFAULT], local=True)
        self._access_mode(READ_ONLY, words)

    def _access_mode(self, name: str, words: list[str]) -> None:
        if "only" in words or "write" in words:
            self.put(name, "on" if "only" in words else "off", local=name == READ_ONLY)

    @property
    def read_only(self) -> bool:
        return self._now[READ_ONLY if self._saved else READ_ONLY_BY_DEFAULT].lower() not in ("off", "false", "no", "0")

    def end(self, commit: bool) -> None:
        """Ends the transaction."""
        if self._saved and not commit:
            self._lasting = self._saved[0].lasting
        self._now, self._saved = dict(self._lasting), []

    def knows(self, name: str) -> bool:
        return _plain(name) in self._now or name.lower() == "all"

    def get(self, name: str) -> str:
        return self._now[_plain(name)]

    def all(self) -> dict[str, str]:
        return dict(sorted(self._now.items()))

    def reset(self, name: str, local: bool = False) -> None:
        if name.lower() == "all":
            self._now, self._lasting = dict(self._first), dict(self._first)
        elif _plain(name) in self._now:
            self.put(name, self._first.get(_plain(name), ""), local)

    def set(self, words: list[str]) -> None:
        """Runs SET, given the words after it. Raises SqlError."""
        local = words[:1] == ["local"]
        if words and words[0] in ("session", "local") and len(words) > 1:
            words = words[1:]
        match words:
            case ["time", "zone", "interval", offset, *_]:  # unlike a zone's name, it counts eastward
                clock = unquoted(offset)
                self.put("timezone", "GMT" + ("+" if clock[:1] == "-" else "-") + clock.lstrip("+-"), local)
            case ["time", "zone", *value]:
                self.put("timezone", _joined(value), local)
            case ["characteristics" | "transaction" as scope, *modes]:  # the protocol warns of isolation levels
                self._access_mode(READ_ONLY if scope == "transaction" else READ_ONLY_BY_DEFAULT, modes)
            case ["names", *value]:
                self.put("client_encoding", unquoted(value[0]) if value else "utf8")
            case [name, "=" | "to", *value] if value:
                if value == ["default"]:
                    self.reset(unquoted(name), local)
                else:
                    self.put(unquoted(name), _joined(value), local)
            case [name, ".", rest, "=" | "to", *value] if value:
                self.put(f"{unquoted(name)}.{unquoted(rest)}", _joined(value), local)
            case _:
                raise SqlError("42601", "SET needs a name and a value: SET name = 'value'")


def _options(text: str) -> dict[str, str]:
    """The settings in the startup parameter `options`: -c name=value, or --name=value."""
    try:
        pairs = [word.removeprefix("-c").removeprefix("--").partition("=") for word in shlex.split(text)]
    except ValueError as error:
        raise SqlError("42601", f"invalid startup options: {error}") from None
    return {name.replace("-", "_"): value for name, equals, value in pairs if equals}


def _joined(words: list[str]) -> str:
    """A list keeps its commas, a negative number its sign."""
    return "".join(
        ", " if word == "," else unquoted(word) if len(words) == 1 or word[0] == "'" else word for word in words
    )
