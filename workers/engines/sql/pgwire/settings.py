"""The settings of one connection and the modes of its transaction, for SET, SHOW and BEGIN. Pure.

Outside a transaction block, the statements up to the next ReadyForQuery are one transaction, as in PostgreSQL.
Invariant: after its first query, a transaction keeps its isolation level and cannot stop being read-only.
"""

from __future__ import annotations

import functools
import shlex
from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Tree, constant_kind_and_text
from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.pgwire.constants import CONSTANT_SETTINGS
from workers.engines.sql.session.known_settings import (
    CHANGEABLE,
    DEFERRABLE,
    DURATION,
    FIXED,
    FORMATS,
    ISOLATION,
    MODES,
    OFF,
    READ_ONLY,
    ROLE_SETTINGS,
    UNIT_MS,
    is_neutral,
    search_path,
    validate_setting,
)
from workers.engines.sql.session.state import SnapshotUse
from workers.engines.sql.txn.transaction import Isolation
from workers.engines.sql.values import types, zones
from workers.engines.sql.wire import Dialect

REPORTED = {  # settings that are reported to the client, at the start and when they change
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
LEVELS = {one.value: one for one in Isolation} | {"read uncommitted": Isolation.READ_COMMITTED}
SAVEPOINTS_MAX = 1_000
MAX, BYTES_MAX = 200, 1024  # limits on the number of settings and the length of a value
NO_SETTINGS = ("user", "database", "options", "replication")  # startup parameters that are not settings


class Savepoint(NamedTuple):
    """The state at a savepoint."""

    name: str
    now: dict[str, str]
    lasting: dict[str, str]
    modes: dict[str, str]
    writes: int  # the number of deferred writes


class SessionSettings:
    """The settings of one client. Methods raise SqlError."""

    def __init__(self, user: str, started: dict[str, str]) -> None:
        """started: the parameters of the startup message. The client is told if it does not get its encoding."""
        if started.get("replication", "off").lower() not in OFF:
            raise SqlError("0A000", "replication connections are not supported")
        self._user = user
        self.is_mirror = False  # must be brought up to date before one of ROLE_SETTINGS is read
        self._now = CHANGEABLE | {name: values[0] for name, values in FIXED.items()} | {"session_authorization": user}
        self._first = dict(self._now)
        self._lasting = dict(self._now)  # the values that remain after COMMIT, without SET LOCAL
        self._saved = list[Savepoint]()  # before the transaction's first change, and at each savepoint
        self._modes = dict[str, str]()  # until they are frozen, only those that were set
        self._in_block = self._has_queried = False
        self.transactions = 0  # counts finished transactions
        self.version = 0  # counts the changes of what is derived from the values and the modes
        self._interpret_values()
        for name, value in (_parse_startup_options(started.get("options", "")) | started).items():
            if name.lower() not in (*NO_SETTINGS, "client_encoding") and not name.startswith("_pq_."):
                self.put(f"default_{name}" if name.lower() in MODES else name, value)
        self.end_transaction(commit=True)
        self._first = dict(self._now)

    def _interpret_values(self) -> None:
        """Derives what each statement needs. It must follow every change of the current values."""
        now = self._now
        self._missing_formats = [name for name, form in FORMATS.items() if now[name] not in form.supported]
        self.dialect = _dialect(now["timezone"], tuple(FORMATS[name].family for name in self._missing_formats))
        self.search_path = search_path(now["search_path"], self._user)
        self.application_name = now["application_name"]
        self.timeout_ms = self.duration_ms("statement_timeout")  # 0 stands for the node's limit
        self.lock_timeout_ms = self.duration_ms("lock_timeout")
        self.uses_indexes = now["enable_indexscan"] == "on"
        self.skips_foreign_keys = now["session_replication_role"] == "replica"
        self.constant_settings = [name for name in CONSTANT_SETTINGS if not is_neutral(name, now[name])]
        self.idle_ms = self.duration_ms("idle_session_timeout")
        self.idle_in_transaction_ms = self.duration_ms("idle_in_transaction_session_timeout")
        if self._has_queried:
            self._freeze_transaction_modes()
        self._default_modes: dict[str, str] = {name: now[f"default_{name}"] for name in MODES}
        self._interpret_modes()

    def _interpret_modes(self) -> None:
        """It must follow every change of the transaction's modes or savepoints."""
        self.read_only = self._transaction_mode(READ_ONLY) == "on"
        self.isolation = LEVELS[self._transaction_mode(ISOLATION)]
        self.snapshot_use = self._find_snapshot_use()
        self.version += 1

    @property
    def reported_parameters(self) -> dict[str, str]:
        return {shown: self._now[name] for name, shown in REPORTED.items()}

    def duration_ms(self, name: str) -> int:
        if self._now[name] == "0":
            return 0
        found = DURATION.fullmatch(self._now[name])
        return round(float(found[1]) * UNIT_MS[found[2]]) if found else 0

    def _find_snapshot_use(self) -> SnapshotUse:
        """A block that the end of a savepoint could make writable again keeps no snapshot."""
        if not (self._in_block and self.read_only) or any(saved.modes[READ_ONLY] != "on" for saved in self._saved[1:]):
            return SnapshotUse.NEVER
        return SnapshotUse.AT_FIRST_READ if self._transaction_mode(DEFERRABLE) == "on" else SnapshotUse.AT_FIRST_SCAN

    def check_output_formats(self, result: pa.Table) -> None:
        """Refuses a result that the client expects in a format that the node lacks."""
        for name in self._missing_formats:
            _, printed, supported, _ = FORMATS[name]
            if any(types.postgres_type_for_arrow(one) in printed for one in result.schema.types):
                message = f"{name} = {self._now[name]} is not supported, and the result has a column that needs it"
                raise SqlError("0A000", message, f"SET {name} = {supported[0]}")

    # ---- the transaction ----

    def _transaction_mode(self, name: str) -> str:
        return self._modes.get(name) or self._default_modes[name]

    def _freeze_transaction_modes(self) -> None:
        """Freezes the transaction's modes, so that new defaults affect only later transactions."""
        self._modes = self._default_modes | self._modes

    def _set_transaction_mode(self, name: str, value: str) -> None:
        is_late = self._has_queried or len(self._saved) > 1
        if is_late and value != self._transaction_mode(name) and (name, value) != (READ_ONLY, "on"):
            raise SqlError("25001", f"{name} must be set before any query or savepoint")
        self._modes[name] = value
        self._interpret_modes()

    def begin_transaction(self, options: list[Tree]) -> None:
        """Begins a transaction block."""
        for name, value in _parse_transaction_modes(options).items():
            self._set_transaction_mode(name, value)
        self._freeze_transaction_modes()
        self._save_initial_values()
        self._in_block = True
        self._interpret_modes()

    def mark_query_started(self) -> None:
        self._has_queried = True

    def _save_initial_values(self) -> None:
        if not self._saved:
            self._saved.append(Savepoint("", dict(self._now), dict(self._lasting), {}, 0))

    def add_savepoint(self, savepoint: str, writes: int) -> None:
        if len(self._saved) > SAVEPOINTS_MAX:
            raise SqlError("54000", f"a transaction can have at most {SAVEPOINTS_MAX} savepoints")
        if not self._in_block:
            raise SqlError("25P01", "SAVEPOINT can only be used in transaction blocks")
        self._saved.append(Savepoint(savepoint, dict(self._now), dict(self._lasting), dict(self._modes), writes))

    @property
    def savepoint_count(self) -> int:
        return max(0, len(self._saved) - 1)

    @property
    def writes_at_last_savepoint(self) -> int:
        """The `writes` of the last savepoint, which is all that a failed transaction can keep."""
        return self._saved[-1].writes if self._saved else 0

    def release_savepoint(self, savepoint: str, roll_back: bool) -> int:
        """Forgets a savepoint and all later ones, or rolls back to it, and returns its `writes`."""
        places = [place for place, saved in enumerate(self._saved) if place and saved.name == savepoint]
        if not places:
            raise SqlError("3B001", f'savepoint "{savepoint}" does not exist')
        saved = self._saved[places[-1]]
        if roll_back:
            self._now, self._lasting = dict(saved.now), dict(saved.lasting)
            self._interpret_values()
        self._modes = dict(saved.modes)
        del self._saved[places[-1] + roll_back :]
        self._interpret_modes()
        return saved.writes

    def end_transaction(self, commit: bool) -> bool:
        """Ends the transaction, and returns whether a setting may have changed by that."""
        self._has_queried = False
        self.transactions += 1
        if not (self._saved or self._modes):
            return False
        saved, self._saved, self._modes = self._saved, [], {}
        self._in_block = False
        self._interpret_modes()
        if not saved:
            return False
        self._lasting = self._lasting if commit else saved[0].lasting
        if self._now == self._lasting == saved[0].now:
            return False
        self._now = dict(self._lasting)
        self._interpret_values()
        return True

    # ---- SHOW, SET and RESET ----

    def has_setting(self, name: str) -> bool:
        return name.lower() in (*self._now, *MODES, "all")

    def get(self, name: str) -> str:
        name = name.lower()
        if self.is_mirror and name in ROLE_SETTINGS:
            return "on"
        return self._transaction_mode(name) if name in MODES else self._now[name]

    def find(self, name: str) -> str | None:
        return self.get(name) if name.lower() in (*self._now, *MODES) else None

    def all(self) -> dict[str, str]:
        return {name: self.get(name) for name in sorted((*self._now, *MODES))}

    def catalog_rows(self) -> list[dict[str, str | None]]:
        """The rows of pg_settings."""
        rows = list[dict[str, str | None]]()
        for name, value in self.all().items():
            is_duration = name in CHANGEABLE and name.endswith("_timeout")
            value = str(self.duration_ms(name)) if is_duration else value
            is_changed = self._now.get(name) != self._first.get(name)
            rows.append(
                {
                    "name": REPORTED.get(name, name),
                    "setting": value,
                    "unit": "ms" if is_duration else None,
                    "category": "",
                    "short_desc": "",
                    "context": "internal" if name in FIXED else "user",
                    "vartype": "bool" if value in ("on", "off") else "integer" if value.isdecimal() else "string",
                    "source": "session" if is_changed else "default",
                }
            )
        return rows

    def put(self, name: str, value: str, local: bool = False) -> None:
        """Changes a setting. With `local`, the change ends with the transaction."""
        name = name.lower()
        if len(value) > BYTES_MAX or (name not in self._now and len(self._now) >= MAX):
            raise SqlError("54000", "there are too many settings, or the value is too long")
        if name == "timezone" and value.lower() in ("default", "local"):
            value = self._first[name]
        value = validate_setting(name, value, self._user)
        if name in MODES:
            self._set_transaction_mode(name, value)
            return
        self._save_initial_values()
        self._now[name] = value
        self._interpret_values()
        if not local:
            self._lasting[name] = value

    def reset(self, name: str, local: bool = False) -> None:
        """RESET ALL leaves the modes of the transaction as they are."""
        name = name.lower()
        if name == "all":
            self._save_initial_values()
            self._now, self._lasting = dict(self._first), dict(self._first)
            self._interpret_values()
        else:
            self.put(name, self._now[f"default_{name}"] if name in MODES else self._first.get(name, ""), local)

    def set(self, fields: Tree) -> bool:
        """Runs SET or RESET. Returns whether it lasts only until the transaction ends."""
        name, values, local = fields.get("name", "all"), fields.get("args", []), "is_local" in fields
        match fields["kind"]:
            case "VAR_SET_MULTI" if name != "TRANSACTION SNAPSHOT":
                for mode, given in _parse_transaction_modes(values).items():
                    self.put(mode if name == "TRANSACTION" else f"default_{mode}", given, local)
                return local or name == "TRANSACTION"
            case "VAR_SET_VALUE":
                self.put(name, ", ".join(_setting_text(one, name == "search_path") for one in values), local)
            case "VAR_SET_DEFAULT" | "VAR_RESET" | "VAR_RESET_ALL":
                self.reset(name, local)
            case _:
                raise SqlError("0A000", "SET TRANSACTION SNAPSHOT and SET … FROM CURRENT are not supported")
        return local or name.lower() in MODES


@functools.lru_cache(64)
def _dialect(zone: str, unprintable: tuple[str, ...]) -> Dialect:
    return Dialect(True, zones.resolve_zone(zone)[1], unprintable)


def _parse_transaction_modes(options: list[Tree]) -> dict[str, str]:
    """The modes that follow BEGIN or SET TRANSACTION."""
    given = {one["DefElem"]["defname"]: _setting_text(one["DefElem"]["arg"]) for one in options}
    return {name: {"0": "off", "1": "on"}.get(value, value) for name, value in given.items()}


def _parse_startup_options(text: str) -> dict[str, str]:
    """The settings in the startup parameter `options`: -c name=value, or --name=value."""
    try:
        pairs = [word.removeprefix("-c").removeprefix("--").partition("=") for word in shlex.split(text)]
    except ValueError as error:
        raise SqlError("42601", f"invalid startup options: {error}") from None
    for name, equals, _ in pairs:
        if name and not equals:
            raise SqlError("42601", f'invalid startup option "{name[:64]}"', "write -c name=value")
    return {name.replace("-", "_"): value for name, equals, value in pairs if equals}


def _setting_text(node: Tree, is_name: bool = False) -> str:
    """A name such as "$user" keeps its quotes."""
    if "TypeCast" in node:  # SET TIME ZONE INTERVAL, which counts eastward, unlike a zone's name
        clock = _setting_text(node["TypeCast"]["arg"])
        return "GMT" + ("+" if clock[:1] == "-" else "-") + clock.lstrip("+-")
    if "A_Const" not in node:
        raise SqlError("42601", "SET cannot have parameters", "use set_config()")
    text = constant_kind_and_text(node["A_Const"])[1] or ""
    return quote_identifier(text) if is_name and not (text.isidentifier() and text == text.lower()) else text
