"""The settings that a client may give, and their valid values. Pure.

Invariant: an accepted value has its effect, or cannot change any result, or the results that it would change are
refused (FORMATS, pgwire/constants.py). All other values are refused.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.scanner import strip_quotes
from workers.engines.sql.schema.namespaces import PUBLIC
from workers.engines.sql.values import types, zones

VERSION, NUMBER = "15.0", "150000"
ISOLATION, READ_ONLY, DEFERRABLE = "transaction_isolation", "transaction_read_only", "transaction_deferrable"
IN_RECOVERY = "in_hot_standby"
ROLE_SETTINGS = (IN_RECOVERY, READ_ONLY)  # on a mirror they are shown as on, so that drivers look further for a writer
MODES = (ISOLATION, READ_ONLY, DEFERRABLE)  # transaction modes, initialised from the settings default_…
LEVELS = ("read uncommitted", "read committed", "repeatable read", "serializable")
MESSAGE_LEVELS = (
    "debug5",
    "debug4",
    "debug3",
    "debug2",
    "debug1",
    "debug",
    "log",
    "info",
    "notice",
    "warning",
    "error",
)
ON, OFF = ("on", "true", "yes", "1", "t", "y"), ("off", "false", "no", "0", "f", "n")
CHANGEABLE = {  # changeable settings, with their defaults
    "application_name": "",
    "backslash_quote": "safe_encoding",
    "bytea_output": "hex",
    "client_min_messages": "notice",
    "datestyle": "ISO, MDY",
    "default_tablespace": "",  # it cannot change a result
    "default_transaction_deferrable": "off",
    "default_transaction_isolation": "read committed",
    "default_transaction_read_only": "off",
    "enable_indexscan": "on",
    "extra_float_digits": "1",
    "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0",
    "intervalstyle": "postgres",
    "lc_numeric": "C",
    "lc_time": "C",
    "lock_timeout": "0",
    "row_security": "on",
    "search_path": '"$user", public',
    "session_replication_role": "origin",
    "statement_timeout": "0",
    "timezone": "UTC",
}
FIXED = {  # fixed settings, with the spellings of their only value
    "array_nulls": ON,
    "client_encoding": ("UTF8", "utf8", "unicode"),
    "default_table_access_method": ("heap",),
    "default_with_oids": OFF,
    IN_RECOVERY: OFF,
    "integer_datetimes": ON,
    "is_superuser": OFF,
    "lc_collate": ("C", "c"),
    "lc_ctype": ("C", "c"),
    "max_identifier_length": ("63",),
    "max_index_keys": ("32",),
    "quote_all_identifiers": OFF,
    "role": ("none",),
    "server_version": (VERSION,),
    "server_version_num": (NUMBER,),
    "standard_conforming_strings": ON,
    "transaction_timeout": ("0",),
    "transform_null_equals": OFF,
}
# These tune plans, memory, logs or sockets, or concern what the node lacks: functions, money, translations, text
# search and XML. A deadlock is found at once, and a commit is always durable.
WITHOUT_EFFECT = re.compile(
    r"(enable|jit|geqo|log|debug|track|tcp|max_parallel|min_parallel|vacuum)_\w+|\w+_(cost|mem|collapse_limit)|jit|geqo|"
    r"effective_\w+|temp_buffers|plan_cache_mode|constraint_exclusion|cursor_tuple_fraction|default_statistics_target|"
    r"deadlock_timeout|synchronous_commit|synchronize_seqscans|"
    r"lc_(messages|monetary)|check_function_bodies|xmloption|xmlbinary|"
    r"escape_string_warning|(gin|wal|commit|maintenance)_\w+|temp_(file_limit|tablespaces)|"
    r"hash_mem_multiplier|parallel_leader_participation|force_parallel_mode|max_stack_depth|compute_query_id|"
    r"stats_fetch_consistency|default_(text_search_config|toast_compression)|password_encryption|"
    r"client_connection_check_interval|ssl_renegotiation_limit|restrict_nonsystem_relation_kind"
)
CHOICES = {
    "backslash_quote": ("safe_encoding", *ON, *OFF),
    "session_replication_role": ("origin", "replica", "local"),
}
ENGLISH_LOCALE = r"(c|posix|en[_-](us|gb|au|ca|ie|in|nz)|english_united \w+|)(\..*)?"
NEUTRAL_VALUES = {  # patterns of the values that mean the same as the default
    "backslash_quote": "|".join(("safe_encoding", *ON)),
    "idle_session_timeout": "0",
    "lc_numeric": ENGLISH_LOCALE,
    "lc_time": ENGLISH_LOCALE,
    "session_replication_role": "origin|local",
}
DATE_STYLES = {"ISO", "MDY", "DMY", "YMD", "US", "EURO", "EUROPEAN", "NONEURO", "NONEUROPEAN"}
SCHEMA_NAME = re.compile(r'(?:"[^"]*")+|[^\s,"]+')
SEARCH_PATH = re.compile(rf"\s*(?:(?:{SCHEMA_NAME.pattern})\s*(?:,\s*(?:{SCHEMA_NAME.pattern})\s*)*)?")
DURATION = re.compile(r"(\d{1,10}(?:\.\d+)?)\s*(ms|s|min|h|d|)")
UNIT_MS = {"": 1, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}


class OutputFormatSetting(NamedTuple):
    """The values of a setting that chooses how some types are printed."""

    family: str  # as in rewrite/sql_type.py
    printed: tuple[types.Type, ...]
    supported: tuple[str, ...]
    others: tuple[str, ...]


FORMATS = {  # Clients set these when they connect, whether or not they will read such a type.
    "bytea_output": OutputFormatSetting("bytea", (types.BYTEA,), ("hex",), ("escape",)),
    "extra_float_digits": OutputFormatSetting(
        "float", (types.FLOAT4, types.FLOAT8), ("1", "2", "3"), (*map(str, range(-15, 1)),)
    ),
    "intervalstyle": OutputFormatSetting(
        "interval", (types.INTERVAL,), ("postgres",), ("postgres_verbose", "sql_standard", "iso_8601")
    ),
}


def is_neutral(name: str, value: str) -> bool:
    """For a setting in NEUTRAL_VALUES."""
    return bool(re.fullmatch(NEUTRAL_VALUES[name], value.lower()))


def validate_setting(name: str, value: str, user: str) -> str:
    """Validates a setting, and returns its value as SHOW prints it. Any name with a dot is allowed. Raises SqlError."""
    small, plain = value.lower(), name.removeprefix("default_")
    if name in ("role", "session_authorization"):
        if value != user and (name, small) != ("role", "none"):
            raise SqlError("0A000", f'a session cannot change its {name} to "{value[:64]}"', "log in as that user")
        return value
    if name == "client_encoding":
        small = "".join(filter(str.isalnum, small))
    if name in FIXED:
        if small not in FIXED[name]:
            raise SqlError("0A000", f"{name} cannot be changed from '{FIXED[name][0]}'")
        return FIXED[name][0]
    if plain == ISOLATION or name == "client_min_messages":
        return _require_allowed_value(name, small, LEVELS if plain == ISOLATION else MESSAGE_LEVELS)
    if plain in MODES or name in ("enable_indexscan", "row_security"):
        return "on" if _require_allowed_value(name, small, ON + OFF) in ON else "off"
    if name in CHOICES:
        return _require_allowed_value(name, small, CHOICES[name])
    if name in FORMATS:
        return _require_allowed_value(name, small, FORMATS[name].supported + FORMATS[name].others)
    if name in CHANGEABLE:
        return _validate_changeable(name, value)
    if "." not in name and not WITHOUT_EFFECT.fullmatch(name):
        raise SqlError("42704", f'unrecognized configuration parameter "{name[:64]}"')
    return value


def _require_allowed_value(name: str, value: str, values: tuple[str, ...]) -> str:
    if value not in values:
        raise SqlError("22023", f'invalid value for parameter "{name}": "{value[:64]}"', f"use {', '.join(values)}")
    return value


def search_path(value: str, user: str) -> tuple[str, ...]:
    """The schemas that the setting names. One without any means public, since dumps set it so."""
    names = (strip_quotes(name) if name[0] == '"' else name.lower() for name in SCHEMA_NAME.findall(value))
    named = [name for name in names if name not in ("", "pg_catalog", "pg_temp")]
    if not {*named} - {"$user"}:
        named.append(PUBLIC)
    return tuple(dict.fromkeys(user if name == "$user" else name for name in named))


def _validate_changeable(name: str, value: str) -> str:
    match name:
        case "timezone":
            return zones.resolve_zone(value)[0]
        case _ if name.endswith("_timeout") and not DURATION.fullmatch(value):
            raise SqlError("22023", f"{name} must be a duration such as 5s or 500ms, not {value}")
        case "datestyle":  # the order cannot matter, since a date must have its year first
            if not {*value.upper().replace(",", " ").split()} <= DATE_STYLES:
                raise SqlError("0A000", "only the ISO date style is supported")
            return CHANGEABLE[name]
        case "search_path" if not SEARCH_PATH.fullmatch(value):
            raise SqlError("22023", f'invalid value for parameter "search_path": "{value}"', "separate names by commas")
    return value
