"""The settings that CONFIG SET can change at run time, and advice for those that it cannot. Pure.

Values are numbers. They apply to all workers until the node stops.
"""

from collections.abc import Mapping
from typing import NamedTuple

from nodedb_node.config import GIB, MIB
from nodedb_node.native.engine import POLICIES
from workers.commands.events import EventClass

UNITS = {"": 1, "b": 1, "k": 1000, "kb": 1024, "m": 1000**2, "mb": MIB, "g": 1000**3, "gb": GIB}
FOREVER = (1 << 63) - 1


EVENTS = "notify-keyspace-events"
# The letters of notify-keyspace-events, in the order in which CONFIG GET lists them.
LETTERS = {
    "g": EventClass.GENERIC,
    "$": EventClass.STRING,
    "l": EventClass.LIST,
    "s": EventClass.SET,
    "h": EventClass.HASH,
    "z": EventClass.ZSET,
    "x": EventClass.EXPIRED,
    "e": EventClass.EVICTED,
    "t": EventClass.STREAM,
    "d": EventClass.MODULE,
    "n": EventClass.NEW,
    "K": EventClass.KEYSPACE,
    "E": EventClass.KEYEVENT,
    "m": EventClass.MISS,
}
ALL = "g$lshzxetd"  # the event classes that the letter A stands for


MAXMEMORY, POLICY = "maxmemory", "maxmemory-policy"


class Setting(NamedTuple):
    """A setting's default and bounds, and whether its value may have a size unit."""

    default: int
    least: int
    most: int = FOREVER
    size: bool = False


SETTINGS = {
    "timeout": Setting(0, 0, (1 << 31) - 1),
    "client-query-buffer-limit": Setting(0, MIB, size=True),  # the default is the configuration's
    "slowlog-log-slower-than": Setting(10_000, -1),
    "slowlog-max-len": Setting(128, 0),
    "latency-monitor-threshold": Setting(0, 0),
    "tracking-table-max-keys": Setting(1_000_000, 0),
    MAXMEMORY: Setting(0, 0, size=True),  # the configuration sets the defaults of this and the policy
    POLICY: Setting(POLICIES["noeviction"], 0),
    EVENTS: Setting(0, 0),  # the default is the configuration's
}

# The configuration keys of the settings that are read only at startup.
CONFIGURED = {
    "maxclients": "[clients] connections_max",
    "tcp-keepalive": "[clients] keepalive_s",
    "port": "[clients] port",
    "bind": "[clients] bind",
    "protected-mode": "[clients] protected_mode",
    "dir": "[node] data_dir",
}
USERS = {
    "requirepass": "ACL SETUSER default resetpass >PASSWORD",
    "masterauth": "tls/, which identifies it to other nodes",
}


class Refused(Exception):
    """CONFIG SET was rejected. The message says what to do instead."""


def parse_setting(name: str, text: str, present: Mapping[str, str]) -> int | None:
    """Parses a live setting's new value. Returns None for another parameter that already has this value. Raises
    Refused."""
    setting = SETTINGS.get(name)
    if name == EVENTS:
        return parse_keyspace_events(text)
    if name == POLICY:
        if text.lower() not in POLICIES:
            raise Refused(f"argument(s) must be one of the following: {', '.join(POLICIES)}")
        return POLICIES[text.lower()]
    if setting is not None:
        return _parse_number(setting, text)
    if present.get(name, "").lower() == text.lower() and name in present:
        return None
    if name in CONFIGURED:
        raise Refused(f"set {CONFIGURED[name]} in the node's configuration and restart it")
    if name in USERS:
        raise Refused(f"use {USERS[name]}")
    raise Refused(f"this node supports no other value than '{present[name]}'")


def parse_keyspace_events(text: str) -> int:
    """Parses the letters of notify-keyspace-events into bits of EventClass. Raises Refused."""
    letters = text.replace("A", ALL)
    if set(letters) - set(LETTERS):
        raise Refused("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    return sum(LETTERS[letter] for letter in set(letters))


def format_value(name: str, value: int) -> str:
    """Formats a live setting's value for CONFIG GET."""
    if name == POLICY:
        return next(policy for policy, number in POLICIES.items() if number == value)
    if name != EVENTS:
        return str(value)
    letters = "".join(letter for letter, bit in LETTERS.items() if value & bit)
    return letters.replace(ALL + "n", "A").replace(ALL, "A")


def _parse_number(setting: Setting, text: str) -> int:
    digits = text.rstrip("kmgbKMGB") if setting.size else text
    unit = text[len(digits) :].lower()
    if not digits.removeprefix("-").isdecimal() or len(digits) > 20 or unit not in UNITS:
        raise Refused(
            "argument must be a memory value" if setting.size else "argument couldn't be parsed into an integer"
        )
    number = int(digits) * UNITS[unit]
    if not setting.least <= number <= setting.most:
        raise Refused(f"argument must be between {setting.least} and {setting.most} inclusive")
    return number
