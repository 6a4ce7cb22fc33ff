"""Whether the node's reply agrees with a witness's, beyond what the differential tests already accept."""

import re
from collections.abc import Sequence

from tests.clients import differential, differential_newer, differential_types
from tools.support.raw import ARRAY, ERROR, MAP, SET, elements
from tools.torturing.events import Finding, format_command
from tools.torturing.ways import MALFORMED, ExecutedCommand

CLOCKS_APART_S = 300  # the witness gets a relative expiry time later than the node; much later on a busy machine
UNORDERED = frozenset((b"TS.QUERYINDEX", b"TS.MGET", b"TS.MRANGE"))
_LARGE_INTEGER = re.compile(rb"(?m)^:-?\d{16,}\r$")  # Lua's numbers are doubles
_NIL = re.compile(rb"(?m)^(\*-1|(?<!\$1\r\n)_)\r$")  # but not the string "_"
_STORAGE = re.compile(rb"(memoryUsage|chunkCount)\r\n:\d+")  # depends on how a series came about


class Redis8Reply(bytes):
    """A reply of Redis 8.8, which spells some things differently."""


def replies_match(ran: ExecutedCommand, theirs: bytes) -> bool:
    ours, name = ran.reply, ran.command[0].upper()
    if ours is None or ours == theirs:
        return True
    equal = differential_newer.equal if isinstance(theirs, Redis8Reply) else differential.equal
    if ours[0] == ERROR or theirs[0] == ERROR:
        if ran.scripted and ours[0] == ERROR and any(words in theirs for words in MALFORMED):
            return True  # scripts have their own words for these
        return equal(ran.command, ours, theirs)
    if ran.scripted or name.startswith(b"B"):  # Lua has one nil, and so has a blocking command that may not wait
        ours, theirs = (_NIL.sub(b"$-1\r", one) for one in (ours, theirs))
    if ran.scripted:
        ours, theirs = (_LARGE_INTEGER.sub(b":0\r", one) for one in (ours, theirs))
    if name in differential.RELATIVE and ours != theirs:
        a, b = int(ours[1:]), int(theirs[1:])
        return min(a, b) > 0 and abs(a - b) <= CLOCKS_APART_S * differential.RELATIVE[name]
    if name in UNORDERED and ours[0] == theirs[0] and ours[0] in (ARRAY, MAP, SET):
        return sorted(elements(ours)) == sorted(elements(theirs))
    if name == b"TS.INFO":
        return _STORAGE.sub(b"", ours) == _STORAGE.sub(b"", theirs)
    if name in differential_types.SCANS and not all(one.startswith(b"*2\r\n$1\r\n0\r\n") for one in (ours, theirs)):
        return True  # a part of a scan: each server has its own order
    return equal(ran.command, ours, theirs)


def compare(ran: Sequence[ExecutedCommand], expected: Sequence[bytes]) -> None:
    """Raises a Finding for the first reply that does not agree."""
    for one, theirs in zip(ran, expected, strict=True):
        if not replies_match(one, theirs):
            ours = one.reply or b""
            same = next((at for at, (a, b) in enumerate(zip(ours, theirs, strict=False)) if a != b), 0)
            at = max(0, same - 60)
            lines = [f"{format_command(one.command)} in database {one.db}{', in a script' if one.scripted else ''}"]
            for who, reply in (("node   ", ours), ("witness", theirs)):
                lines.append(f"{who} {reply[at : at + 200]!r} (from byte {at} of {len(reply)})")
            raise Finding("replies differ", "\n  ".join(lines), one.command)
