"""csrc/clients/access.h and acl.h: the users of a worker's connections, denials, and control's messages. Does I/O.

Invariant: a compiled user lives as long as this object or a connection refers to it. Nothing here runs per command,
except for denied commands.
"""

import errno
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine
from nodedb_node.native.shm import check

OK: int = lib.ND_ACL_OK
DENIED_COMMAND: int = lib.ND_ACL_DENIED_COMMAND
DENIED_CHANNEL: int = lib.ND_ACL_DENIED_CHANNEL


class AclDenial(NamedTuple):
    conn: int
    gen: int
    reason: int
    object: bytes
    in_multi: bool = False


class ControlMessage(NamedTuple):
    """A message from control. Type 0 means that control died, so pending requests will get no reply."""

    type: int
    request_id: int
    data: bytes


class CompiledUser:
    """A user's ACL rules in compiled form. It owns one reference to an nd_acl_user."""

    def __init__(self, form: bytes) -> None:
        handle = lib.nd_acl_user_new(ffi.from_buffer(form), len(form))
        assert handle != ffi.NULL, "a user's byte form is broken"
        self.handle: Any = ffi.gc(handle, lib.nd_acl_user_free)


class AccessEngine:
    """The engine's functions for authentication and access control."""

    def __init__(self, engine: Engine, table: Any) -> None:
        self._engine, self._table = engine, table
        self._denial, self._mail, self._info = (
            ffi.new("nd_denial *"),
            ffi.new("nd_ring_msg *"),
            ffi.new("nd_conn_access *"),
        )
        self._default: CompiledUser | None = None

    def set_default(self, user: CompiledUser) -> None:
        """Sets the user of new connections."""
        lib.nd_engine_set_default_user(self._engine.handle, user.handle)
        self._default = user

    def replace_user(self, old: CompiledUser, fresh: CompiledUser | None) -> int:
        """Switches the connections of `old` to `fresh`, or closes them if `fresh` is None."""
        new = ffi.NULL if fresh is None else fresh.handle
        return int(lib.nd_engine_users_swap(self._engine.handle, old.handle, new))

    def set_connection_user(self, conn: int, gen: int, user: CompiledUser) -> bool:
        """Authenticates the connection as this user. Returns False if the connection has closed."""
        return bool(lib.nd_engine_set_conn_user(self._engine.handle, conn, gen, user.handle))

    def reset_authentication(self, conn: int, gen: int) -> None:
        """Resets the connection's authentication to that of a new connection."""
        lib.nd_engine_conn_reset(self._engine.handle, conn, gen)

    def user_of(self, conn: int, gen: int) -> tuple[bytes, bool]:
        """Returns the name of the connection's user, and whether the connection has authenticated."""
        i = self._info
        if not lib.nd_engine_conn_auth_info(self._engine.handle, conn, gen, i):
            return b"", False
        return bytes(ffi.buffer(i.name, i.name_len)), bool(i.authenticated)

    def uses_tls(self, conn: int, gen: int) -> bool:
        i = self._info
        return bool(lib.nd_engine_conn_auth_info(self._engine.handle, conn, gen, i)) and bool(i.tls)

    def check_permissions(self, user: CompiledUser, argv: list[bytes]) -> tuple[int, int]:
        """Checks the user's permissions for a known command with valid arity. Returns OK or a DENIED_* code, and the
        argument index of a denied key."""
        keep = [ffi.from_buffer(arg) for arg in argv]
        array = ffi.new("nd_arg[]", len(argv))
        for row, view in zip(array, keep, strict=True):
            row.ptr, row.len = ffi.cast("const uint8_t *", view), len(view)
        at = ffi.new("uint32_t *")
        return int(lib.nd_acl_check(user.handle, self._table, array, len(argv), at)), int(at[0])

    def filter_key_names(self, conn: int, gen: int, names: bytes) -> tuple[bytes, int]:
        """Returns the RESP bulk strings whose names the connection's user may see, and the number of the others."""
        kept, size = bytearray(names), ffi.new("uint64_t *", len(names))
        removed = lib.nd_engine_filter_key_names(self._engine.handle, conn, gen, ffi.from_buffer(kept), size)
        return bytes(kept[: size[0]]) if removed else names, removed

    def next_denial(self) -> AclDenial | None:
        d = self._denial
        if not lib.nd_engine_denial_next(self._engine.handle, d):
            return None
        return AclDenial(d.conn, d.gen, d.reason, bytes(ffi.buffer(d.object, d.object_len)), bool(d.in_multi))

    def set_protected_mode_error(self, text: str) -> None:
        """Sets the error that non-loopback connections get while the default user has no password."""
        lib.nd_engine_set_protected_mode(self._engine.handle, text.encode())

    def set_auth_timeout(self, auth_ms: int) -> None:
        lib.nd_engine_set_auth_timeout(self._engine.handle, auth_ms)

    def send(self, kind: int, request_id: int, data: bytes) -> bool:
        """Sends a message to control. Returns False if the ring is full or control is down."""
        code = lib.nd_engine_send_control_message(
            self._engine.handle, kind, request_id, ffi.from_buffer(data), len(data)
        )
        return code != -errno.EHOSTDOWN and check(code, "message to control") == 1

    def next_control_message(self) -> ControlMessage | None:
        m = self._mail
        if not lib.nd_engine_next_control_message(self._engine.handle, m):
            return None
        return ControlMessage(m.type, m.request_id, bytes(ffi.buffer(m.data, m.len)) if m.len else b"")
