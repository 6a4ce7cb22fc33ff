"""The type inet: an IPv4 or IPv6 address with the length of its network's prefix. Pure."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import NamedTuple

from workers.engines.sql.errors import SqlError

WIRE_FAMILIES = {4: 2, 16: 3}  # in PostgreSQL's binary format, by the size of the address


class Address(NamedTuple):
    """A value of inet."""

    packed: bytes
    prefix_bits: int

    @property
    def host(self) -> str:
        """PostgreSQL prints an IPv4 address inside an IPv6 address with dots."""
        is_mapped = self.packed[:12] == bytes(10) + b"\xff\xff"
        if is_mapped or (self.packed[:12] == bytes(12) and any(self.packed[12:14])):
            return f"::{'ffff:' * is_mapped}{ip_address(self.packed[12:])}"
        return str(ip_address(self.packed))

    @property
    def text(self) -> str:
        return self.host if self.prefix_bits == 8 * len(self.packed) else f"{self.host}/{self.prefix_bits}"

    @property
    def network(self) -> str:
        """The family and the bits of the prefix. A network's text begins with those of all that contain it."""
        return f"{len(self.packed):02}" + "".join(f"{byte:08b}" for byte in self.packed)[: self.prefix_bits]

    @property
    def sort_key(self) -> str:
        return f"{self.network} {self.packed.hex()}"

    @property
    def binary(self) -> bytes:
        return bytes([WIRE_FAMILIES[len(self.packed)], self.prefix_bits, 0, len(self.packed)]) + self.packed


def parse_address(text: str) -> Address:
    """Raises SqlError."""
    host, slash, bits = text.partition("/")
    try:
        packed = ip_address(host).packed
        if "%" in host or (slash and not (re.fullmatch("[0-9]{1,3}", bits) and int(bits) <= 8 * len(packed))):
            raise ValueError(text)
    except ValueError:
        raise SqlError("22P02", f'invalid input syntax for type inet: "{text[:64]}"') from None
    return Address(packed, int(bits) if slash else 8 * len(packed))


def decode_address(data: bytes) -> Address:
    """Reads the binary format. Raises ValueError."""
    (family, bits, _, size), packed = data[:4], data[4:]
    if size != len(packed) or family != WIRE_FAMILIES.get(size) or bits > 8 * size:
        raise ValueError("it is no address")
    return Address(packed, bits)
