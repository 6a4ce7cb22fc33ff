"""How a command is ordered among the commands of other clients. Every row of the command table names one way.

tests/commands/test_order.py compares each row with the route that the command takes, and demands checked histories.
"""

from enum import StrEnum


class Order(StrEnum):
    """The values appear in docs/commands.md."""

    KEYS = "keys"  # at one point of its keys' logs; across groups, as a distributed transaction
    MOMENT = "moment"  # over all groups, between two distributed transactions (workers/sidecar/moments.py)
    SCAN = "scan"  # group by group; it finds whatever exists throughout
    ENGINE = "engine"  # by the transactions of SQL, graphs or arrays
    CATALOG = "catalog"  # definitions, of which every node has a copy
    MESSAGE = "message"  # publish/subscribe
    STEP = "step"  # internal: the command that sends it gives it its place
    NO_DATA = "no data"  # it neither reads nor writes stored data


KEYS, MOMENT, SCAN, ENGINE = Order.KEYS, Order.MOMENT, Order.SCAN, Order.ENGINE
CATALOG, MESSAGE, STEP, NO_DATA = Order.CATALOG, Order.MESSAGE, Order.STEP, Order.NO_DATA
