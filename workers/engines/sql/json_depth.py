"""Limits the nesting of JSON values and syntax trees. Pure.

Python's decoders stop only when the C stack is nearly used up. The libraries that get the result recurse without a
check, so they would crash on far less.
"""

from itertools import accumulate

DEPTH_MAX = 1000
STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
NOT_BRACKETS = bytes(set(range(256)) - set(b"[{]}"))


def check_json_depth(text: bytes | str) -> None:
    """Raises RecursionError, as a decoder would."""
    if len(text) <= DEPTH_MAX:
        return
    data = text.encode(errors="replace") if isinstance(text, str) else text
    if data.count(b"[") + data.count(b"{") <= DEPTH_MAX:
        return
    outside_strings = b"".join(data.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    steps = memoryview(outside_strings.translate(STEPS, NOT_BRACKETS)).cast("b")
    if max(accumulate(steps), default=0) > DEPTH_MAX:
        raise RecursionError
