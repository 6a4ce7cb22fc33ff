"""The error that a statement raises for its client. Data only."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Self

CANCELLED = "57014", "canceling statement due to user request"
OUT_OF_MEMORY = "53200"
NOT_BOOLEAN = "a condition must be of type boolean"


class SqlError(Exception):
    """An error for the client: its SQLSTATE, a message, and optionally a hint at what to do."""

    fields: Mapping[str, str] = {}  # further fields of PostgreSQL's error message, by the names in pgwire/wire.py

    def __init__(self, code: str, message: str, hint: str = "", *denied: str) -> None:
        """denied: for ACL LOG, a table's name or a pattern of keys, and then the verbs of a write. For a Redis command
        it is "", and then the kind and the name of what was denied."""
        super().__init__(message)
        self.code, self.message, self.hint, self.denied = code, message, hint, denied

    def with_fields(self, **fields: str) -> Self:
        self.fields = {**self.fields, **fields}
        return self
