"""csrc/clients/resp.h: scans a client's bytes into commands, for ports that Python serves. Pure."""

from nodedb_node._native import ffi, lib


class ProtocolError(Exception):
    """The client cannot be understood any further; the text follows "ERR " in the last reply."""


class CommandScanner:
    """The input of one connection. No command may be longer than `bytes_max`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max, self._input = bytes_max, bytearray()
        self._state = ffi.gc(ffi.new("nd_resp *"), lib.nd_resp_free)
        lib.nd_resp_init(self._state)

    def feed(self, data: bytes) -> None:
        self._input += data

    def next(self, authenticated: bool) -> list[bytes] | None:
        """The next command, which is empty for an empty line; None if more bytes are needed. Raises ProtocolError."""
        state = self._state
        state.strict = not authenticated
        with ffi.from_buffer("uint8_t[]", self._input, require_writable=True) as view:
            used = lib.nd_resp_scan(state, view, len(view))
            if used < 0:
                raise ProtocolError(ffi.string(state.error).decode("latin-1"))
            if state.passing or state.refused or (used or len(view)) > self._bytes_max:
                raise ProtocolError(f"Protocol error: a command on this port may have {self._bytes_max} bytes")
            if not used:
                return None
            argv = [bytes(ffi.buffer(state.argv[i].ptr, state.argv[i].len)) for i in range(state.argc)]
        lib.nd_resp_next(state)
        del self._input[:used]
        return argv
