"""The metrics message of a vector process. Its other messages are in csrc/commands/vset/messages.h. Data only."""

from msgspec import Struct


class ProcessMetrics(Struct, frozen=True, array_like=True):
    """The vector process's metrics."""

    bytes: int
    linked: int  # the number of set members in HNSW graphs
