"""Reads the statements on whole databases. Pure."""

from __future__ import annotations

from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.owned_ddl import NO_OWNERS, unsupported_error
from workers.engines.sql.parse.postgres import Tree

BYTE_ORDER = ("c", "posix", "c.utf8", "c.utf-8")
# The values of each option that describe what a database is anyway, in lower case.
ACCEPTED_OPTIONS = {
    "template": ("template0", "template1"),
    "encoding": ("utf8", "utf-8", "unicode", "6"),
    "locale": BYTE_ORDER,
    "lc_collate": BYTE_ORDER,
    "lc_ctype": BYTE_ORDER,
    "locale_provider": ("libc",),
    "tablespace": ("pg_default",),
    "connection_limit": ("-1",),
    "allow_connections": ("true",),
    "is_template": ("false",),
    "strategy": ("wal_log", "file_copy"),
}


class CreateDatabase(NamedTuple):
    name: str
    notice: str


class DropDatabase(NamedTuple):
    name: str
    if_there: bool
    ends_sessions: bool  # WITH (FORCE)


def parse_create(fields: Tree) -> CreateDatabase:
    """Raises SqlError."""
    if not {*":{}/"}.isdisjoint(name := fields["dbname"]):
        raise SqlError("42602", "a database's name is part of its keys, and cannot contain a colon, a slash or braces")
    options = {one["defname"]: _option_value(one) for one in postgres.find_nodes(fields.get("options"), "DefElem")}
    for option, value in options.items():
        if option != "owner" and value and value.lower() not in (accepted := ACCEPTED_OPTIONS.get(option, ())):
            hint = f"leave it out, or use {accepted[0].upper()}" if accepted else ""
            raise unsupported_error(f"a database with {option.upper()} {value[:64]}", hint)
    return CreateDatabase(name, NO_OWNERS * ("owner" in options))


def _option_value(option: Tree) -> str:
    """DEFAULT is empty."""
    match option.get("arg"):
        case {"Integer": number}:
            return str(number.get("ival", 0))
        case {"String": {"sval": text}} | {"Float": {"fval": text}}:
            return str(text)
    return ""


def parse_drop(fields: Tree) -> DropDatabase:
    return DropDatabase(fields["dbname"], "missing_ok" in fields, "options" in fields)
