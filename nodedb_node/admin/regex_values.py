"""Lists the values that a simple regular expression matches, such as Grafana's `(web-1|web-2)`, so that the index of
labels can look them up. Pure."""

from __future__ import annotations

import re

VALUES_MAX = 256
DEPTH_MAX = 8
PATTERN_BYTES_MAX = 32_768
# A run of plain or escaped characters, the start of a plain group, or any other single byte.
TOKEN = re.compile(rb"((?:[^\\.+*?()|\[\]{}^$]|\\[!-/:-@\[-`{-~])+)|\(\?:|.", re.DOTALL)
ESCAPE = re.compile(rb"\\(.)")


def values_of_regex(pattern: bytes) -> set[bytes] | None:
    """Returns a set that includes every value which the pattern matches, or None if it is no choice of few literals."""
    if len(pattern) > PATTERN_BYTES_MAX:
        return None
    outer: list[tuple[set[bytes], set[bytes]]] = []  # the two sets below, for each enclosing group
    finished: set[bytes] = set()  # the values of the group's earlier alternatives
    begun = {b""}
    for token in TOKEN.finditer(pattern):
        if token[1]:
            literal = ESCAPE.sub(rb"\1", token[1])
            begun = {start + literal for start in begun}
        elif token[0] in (b"(", b"(?:") and len(outer) < DEPTH_MAX:
            outer.append((finished, begun))
            finished, begun = set(), {b""}
        elif token[0] == b"|":
            finished, begun = finished | begun, {b""}
        elif token[0] == b")" and outer:
            inner = finished | begun
            finished, starts = outer.pop()
            if len(starts) * len(inner) > VALUES_MAX:
                return None
            begun = {start + end for start in starts for end in inner}
        elif token[0] not in (b"^", b"$"):  # an anchor only takes values away
            return None
        if len(finished) + len(begun) > VALUES_MAX:
            return None
    return None if outer else finished | begun
