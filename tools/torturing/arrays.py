"""Arrays in the torture test: random commands whose witness is numpy (tools/drilling/array_model.py)."""

from typing import Any

from tools.drilling.array_model import ModelMismatch, NumpyModelChecker
from tools.support.raw import ARRAY, ERROR, elements, text
from tools.support.wire import ErrorReply, Reply
from tools.torturing.client import Client
from tools.torturing.events import Finding

OPERATIONS = 40  # of one event


def _decode_reply(reply: bytes) -> Reply:
    if reply[0] == ARRAY:
        return [_decode_reply(one) for one in elements(reply)]
    if reply[0] == ERROR:
        return ErrorReply(reply[1:-2].decode())
    return int(reply[1:-2]) if reply.startswith(b":") else text(reply)


class ArrayChecker:
    """The dataset of one round."""

    def __init__(self, number: int) -> None:
        self._model = NumpyModelChecker(f"round{number}", self._call)
        self._client: Client

    def _call(self, *words: Any) -> Reply:
        return _decode_reply(self._client.call(*(str(word).encode() for word in words)))

    def compare_and_change_cells(self, client: Client, salt: int) -> None:
        """Compares all cells, which have outlived the disruptions since the last call, and changes some."""
        self._client = client
        try:
            self._model.check()
            self._model.run(salt, OPERATIONS)
        except ModelMismatch as difference:
            raise Finding("an array differs from numpy", str(difference)) from None
