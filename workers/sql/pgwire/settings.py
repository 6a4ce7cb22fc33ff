"""The settings of one connection, for SET and SHOW. Pure.

Invariant: a setting that would change results is refused unless the node can honour it. All others are stored and
shown, but have no effect.
"""

from __future__ import annotations

import re

from workers.sql.lexer import SqlError
from workers.sql.pgwire.statements import plain

VERSION = "15.0"
NUMBER = "150000"
FIXED = {  # with the only values that a client may give them
    "client_encoding": ("UTF8", {"utf8", "utf-8", "unicode"}),
    "timezone": ("UTC", {"utc", "gmt", "etc/utc", "default", "local", "zulu", "0", "+0", "+00", "+00:00"}),
    "standard_conforming_strings": ("on", {"on", "true", "yes", "1"}),
    "integer_datetimes": ("on", {"on"}),
    "server_version": (VERSION, {VERSION}),
    "server_version_num": (NUMBER, {NUMBER}),
}
GIVEN = {
    "application_name": "",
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
MAX, BYTES_MAX = 200, 1024  # of settings that a client invents
TIME = re.compile(r"(\d{1,9})\s*(ms|s|min|h|d|)")
UNITS = {"": 1, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}


def _plain(name: str) -> str:
    """Two settings have names of several words, too."""
    name = name.lower()
    return {"transaction isolation level": "transaction_isolation", "time zone": "timezone"}.get(name, name)


class Settings:
    """The settings of one client."""

    def __init__(self, user: str, started: dict[str, str]) -> None:
        """started: what the client wished for when it came; what cannot be is left out."""
        self._first = GIVEN | {name: value for name, (value, _) in FIXED.items()}
        self._first |= {"is_superuser": "off", "session_authorization": user}
        self._now = dict(self._first)
        for name, value in started.items():
            if name.lower() not in FIXED and name.lower() not in ("user", "database", "options", "replication"):
                self.put(name, value)
        self._first = dict(self._now)

    @property
    def reported(self) -> dict[str, str]:
        return {shown: self._now[name] for name, shown in REPORTED.items()}

    @property
    def timeout_ms(self) -> int:
        """The time that a question may take; 0 = as the node has it."""
        found = TIME.fullmatch(self._now["statement_timeout"])
        return int(found[1]) * UNITS[found[2]] if found else 0

    def put(self, name: str, value: str) -> None:
        """Raises SqlError."""
        name = _plain(name)
        if name in FIXED:
            first, same = FIXED[name]
            if value.lower() not in same:
                raise SqlError("0A000", f"{name} is always {first} here", "convert the values at the client")
            return
        if len(value) > BYTES_MAX or (name not in self._now and len(self._now) >= MAX):
            raise SqlError("54000", "too many or too long settings")
        if name == "statement_timeout" and not TIME.fullmatch(value):
            raise SqlError("22023", f"statement_timeout is a time such as 5s or 500ms, not {value}")
        if name == "datestyle" and not value.upper().startswith("ISO"):
            raise SqlError("0A000", "dates are always written as ISO has it")
        self._now[name] = "ISO, MDY" if name == "datestyle" else value

    def knows(self, name: str) -> bool:
        return _plain(name) in self._now or name.lower() == "all"

    def get(self, name: str) -> str:
        return self._now[_plain(name)]

    def all(self) -> dict[str, str]:
        return dict(sorted(self._now.items()))

    def reset(self, name: str) -> None:
        if name.lower() == "all":
            self._now = dict(self._first)
        elif name.lower() in self._first:
            self._now[name.lower()] = self._first[name.lower()]

    def set(self, words: list[str]) -> None:
        """SET, from the word behind it on; raises SqlError."""
        if words and words[0] in ("session", "local") and len(words) > 1:
            words = words[1:]
        match words:
            case ["time", "zone", *value]:
                self.put("timezone", plain(value[0]) if value else "")
            case ["characteristics" | "transaction", *_]:
                pass  # each question sees one moment, whatever level is asked for
            case ["names", *value]:
                self.put("client_encoding", plain(value[0]) if value else "utf8")
            case [name, "=" | "to", *value] if value:
                if value == ["default"]:
                    self.reset(plain(name))
                else:
                    self.put(plain(name), _joined(value))
            case [name, ".", rest, "=" | "to", *value] if value:
                self.put(f"{plain(name)}.{plain(rest)}", _joined(value))
            case _:
                raise SqlError("42601", "SET needs a name and a value: SET name = 'value'")


def _joined(words: list[str]) -> str:
    """A list keeps its commas, a negative number its sign."""
    return "".join(
        ", " if word == "," else plain(word) if len(words) == 1 or word[0] == "'" else word for word in words
    )
