"""Unusual numbers in the arguments of administrative commands."""

import asyncio
from types import SimpleNamespace

import pytest

from workers.frontend import live_settings
from workers.frontend.handlers import keyspace, server

CTX = SimpleNamespace(resp=2, key_families=(), covered_groups=list)


def test_a_setting_takes_only_ascii_digits() -> None:
    with pytest.raises(live_settings.Refused, match="integer"):
        live_settings.parse_setting("timeout", "²", {})


@pytest.mark.parametrize("numbers", [(b"1" * 5000, b"1"), (b"1", b"1" * 5000)], ids=["slot", "count"])
def test_a_huge_slot_or_count_is_invalid(numbers: tuple[bytes, bytes]) -> None:
    reply = asyncio.run(keyspace.getkeysinslot(CTX, [b"CLUSTER", b"GETKEYSINSLOT", *numbers]))
    assert reply.startswith(b"-ERR Invalid slot")


def test_only_a_script_may_count_zero_keys() -> None:
    for name in (b"EVAL", b"EVALSHA_RO", b"FCALL"):
        assert server.command_getkeys(CTX, [b"COMMAND", b"GETKEYS", name, b"x", b"0"]) == b"*0\r\n"
    assert server.command_getkeys(CTX, b"COMMAND GETKEYS ZUNION 0 a".split()).startswith(b"-ERR Invalid arguments")
