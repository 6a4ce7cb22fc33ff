"""Rows of the geospatial commands; the functions are in csrc/commands/cmd_geo.c. Data only."""

from functools import partial

from workers.commands.order import KEYS
from workers.commands.row import KeySpec, make_row

row = partial(make_row, family="geo", level=2)
READ = "RO access"


def store_key_specs(first: int) -> tuple[KeySpec, ...]:
    """Returns the key specs of a geo search: the source set, and an optional STORE destination."""
    return (KeySpec(1, 1, 1, READ), KeySpec(first, first, 1, "OW update", word=True))


# fmt: off
ROWS = (
    row("geoadd", 230, KEYS, -5, "write denyoom", "3.2.0", "Adds members with longitude and latitude.",
        function="geoadd", keys="RW update"),
    row("geopos", 231, KEYS, -2, "readonly", "3.2.0", "Returns the longitude and latitude of members.",
        function="geopos", keys=READ),
    row("geodist", 232, KEYS, -4, "readonly", "3.2.0", "Returns the distance between two members.", function="geodist",
        keys=READ),
    row("geohash", 233, KEYS, -2, "readonly", "3.2.0", "Returns the geohash of members.", function="geohash",
        keys=READ),
    row("geosearch", 234, KEYS, -7, "readonly", "6.2.0", "Returns the members in a circle or a box.",
        function="geosearch", keys=READ),
    row("geosearchstore", 235, KEYS, -8, "write denyoom", "6.2.0", "Stores the members in a circle or a box.",
        function="geosearchstore", specs=(KeySpec(1, 1, 1, "OW update"), KeySpec(2, 2, 1, READ))),
    row("georadius", 236, KEYS, -6, "write denyoom movablekeys", "3.2.0",
        "Finds or stores the members near a point (old form of GEOSEARCH).", function="georadius",
        specs=store_key_specs(6)),
    row("georadius_ro", 237, KEYS, -6, "readonly", "3.2.10", "Finds the members near a point (old form of GEOSEARCH).",
        function="georadius_ro", keys=READ),
    row("georadiusbymember", 238, KEYS, -5, "write denyoom movablekeys", "3.2.0",
        "Finds or stores the members near a member (old form of GEOSEARCH).",
        function="georadiusbymember", specs=store_key_specs(5)),
    row("georadiusbymember_ro", 239, KEYS, -5, "readonly", "3.2.10",
        "Finds the members near a member (old form of GEOSEARCH).", function="georadiusbymember_ro", keys=READ),
)
# fmt: on
