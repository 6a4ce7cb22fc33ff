"""The requests that open, count and close an RDMA channel (Type.RDMA), and their replies. Pure.

The writer numbers its channels. A node that does not know the type replies `unsupported`.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from nodedb_node.rpc.verbs import PairAddress

KEY_BYTES = 32


class OpenChannel(Struct, frozen=True, gc=False, array_like=True, tag=1):
    """Asks for a window. Each message written into it counts as a one-way message of type `carries`; 0 discards it."""

    channel: int
    carries: int
    slots: Annotated[int, Meta(ge=1)]
    slot_bytes: Annotated[int, Meta(ge=1)]
    writer: PairAddress


class GetReceivedBytes(Struct, frozen=True, gc=False, array_like=True, tag=2):
    """Asks how many bytes of messages have arrived intact."""

    channel: int


class CloseChannel(Struct, frozen=True, gc=False, array_like=True, tag=3):
    channel: int


class ChannelOpened(Struct, frozen=True, gc=False, array_like=True, tag=1):
    """The window, and an AES-256-GCM key that serves this channel only."""

    reader: PairAddress
    key: Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]


class ReceivedBytes(Struct, frozen=True, gc=False, array_like=True, tag=2):
    """The reply to GetReceivedBytes and to CloseChannel."""

    size_bytes: int


class ChannelRefused(Struct, frozen=True, gc=False, array_like=True, tag=3):
    reason: Annotated[str, Meta(max_length=500)]
    unreachable: bool = False  # the receiver could not connect to the writer's address


Request = OpenChannel | GetReceivedBytes | CloseChannel
Reply = ChannelOpened | ReceivedBytes | ChannelRefused

encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(Request).decode
decode_reply = msgspec.msgpack.Decoder(Reply).decode
