"""Parses settings as people write them: sizes, durations, lists, upper-case words, and files with byte order marks.

Invariant: a text is converted only if its meaning is unambiguous. Otherwise it is left for the type check to reject.
Pure.
"""

import json
import re
from collections.abc import Sequence
from typing import Any, Literal, get_args, get_origin

KIB = 1024
# Units of 1024, as in Redis's own file ("64mb") and in those of most servers.
SIZES = {"": 1, "b": 1, "k": KIB, "m": KIB**2, "g": KIB**3, "t": KIB**4}
SIZE_WORDS = {word: factor for letter, factor in SIZES.items() for word in (letter, f"{letter}b", f"{letter}ib")}
TIMES_US = {
    **dict.fromkeys(("us", "µs", "μs"), 1),
    "ms": 1_000,
    **dict.fromkeys(("s", "sec", "second", "seconds"), 1_000_000),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60_000_000),
    **dict.fromkeys(("h", "hour", "hours"), 3_600_000_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000_000),
}
TIME_UNITS_US = {unit: TIMES_US[unit] for unit in ("µs", "ms", "s", "days")}
FLAGS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
OTHER_WORDS = {"warn": "warning", "err": "error"}
ANY_ADDRESS = "0.0.0.0"  # redis.conf writes this address as *
CORES = re.compile(r"\d{1,5}(-\d{1,5})?(\s*,\s*\d{1,5}(-\d{1,5})?)*|")
LABEL = r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?"
HOST_NAME = re.compile(rf"(?=.{{1,253}}$){LABEL}(\.{LABEL})*\.?", re.IGNORECASE)
IPV4 = re.compile(r"[\d.]+")


def is_address(host: str) -> bool:
    """Whether a host is written as an address: nothing has to be looked up."""
    return ":" in host or IPV4.fullmatch(host) is not None


def is_host(text: str) -> bool:
    """Whether the text is a valid host name or IP address, without a port."""
    if not is_address(text):
        return HOST_NAME.fullmatch(text) is not None
    import ipaddress  # imported late, since only a configured address needs it

    try:
        return not ipaddress.ip_address(text).is_unspecified
    except ValueError:
        return False


def as_utf8(raw: bytes) -> bytes:
    """Converts a text file in any form of Unicode to UTF-8 without a byte order mark. Raises UnicodeDecodeError."""
    return raw.decode(json.detect_encoding(raw)).encode()


def convert_setting(value: object, types: Sequence[Any], unit: str) -> object:
    """Converts a setting's text to one of `types` if its meaning is clear, and otherwise returns it unchanged."""
    if isinstance(value, list) and list[str] not in types:
        parts = [parse_cores(part) if isinstance(part, str) else [part] for part in value]
        return value if None in parts else [core for part in parts if part is not None for core in part]
    choices = [choice for kind in types if get_origin(kind) is Literal for choice in get_args(kind)]
    if isinstance(value, bool) and bool not in types:
        return next((choice for choice in choices if FLAGS.get(choice) is value), value)
    if isinstance(value, float) and value.is_integer() and int in types:
        return int(value)
    if not isinstance(value, str):
        return value
    word = value.strip().lower()
    same = [choice for choice in choices if word in FLAGS and FLAGS.get(choice) is FLAGS[word]]
    for choice in (word, OTHER_WORDS.get(word), *same):
        if choice in choices:
            return choice
    if unit == "address":
        return ANY_ADDRESS if word == "*" else value.strip()
    if bool in types and word in FLAGS:
        return FLAGS[word]
    found: object = None
    if int in types:
        found = parse_quantity(word, unit)
    if list[str] in types:
        found = [part.strip() for part in value.split(",") if part.strip()]
    elif any(get_origin(kind) is list for kind in types):
        found = parse_cores(word)
    return value if found is None else found


def parse_quantity(word: str, unit: str) -> int | None:
    """Parses a quantity as a whole number of `unit`, such as "64mb" in bytes or "5s" in ms. Returns None if invalid."""
    match = re.fullmatch(r"(-?\d+(?:_\d+)*)(?:\.(\d{1,9}))?\s*([a-zµμ]*)", word)
    if match is None:
        return None
    whole, decimals, name = match[1].replace("_", ""), match[2] or "", match[3]
    factor, divisor = int(name == ""), 1
    if unit == "bytes":
        factor = SIZE_WORDS.get(name, 0)
    elif unit in TIME_UNITS_US and name:
        factor, divisor = TIMES_US.get(name, 0), TIME_UNITS_US[unit]
    number, rest = divmod(int(whole + decimals) * factor, 10 ** len(decimals) * divisor)
    return number if factor and not rest else None


def parse_cores(text: str) -> list[int] | None:
    """Parses a list of cores as taskset does, such as 0-3,8. Returns None if it is invalid."""
    text = text.strip()
    if not CORES.fullmatch(text):
        return None
    found: list[int] = []
    for part in filter(None, text.split(",")):
        first, _, last = part.partition("-")
        if int(last or first) < int(first):
            return None
        found.extend(range(int(first), int(last or first) + 1))
    return found
