"""Runs code under a system call filter, without systemd or root, and records what the filter refuses."""

import ctypes
import errno
import fcntl
import os
import select
import struct
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import pytest

ALLOW, NOTIFY = 0x7FFF0000, 0x7FC00000
RECEIVE, SEND = 0xC0502100, 0xC0182101  # the ioctls of seccomp_unotify(2)
NOTIFICATION, RESPONSE = struct.Struct("QIIiIQ6Q"), struct.Struct("QqiI")
SET_MODE_FILTER, NEW_LISTENER, SET_NO_NEW_PRIVS = 1, 8, 38
EQUALS = 4


def _load_filter(lib: Any, default: int, exceptions: Iterable[str], families: Iterable[int]) -> int:
    """Filters the calling thread and its children. Returns the descriptor that reports refused calls."""
    rules, action = ctypes.c_void_p(lib.seccomp_init(default)), ALLOW if default == NOTIFY else NOTIFY
    number_of = lib.seccomp_syscall_resolve_name
    for name in exceptions:
        if (number := number_of(name.encode())) >= 0:  # others belong to other architectures
            assert lib.seccomp_rule_add(rules, action, number, 0) == 0
    for family in families:
        condition = struct.pack("IIQQ", 0, EQUALS, family, 0)
        assert lib.seccomp_rule_add_array(rules, action, number_of(b"socket"), 1, condition) == 0
    # seccomp_load would give a descriptor only to the first filter of a process.
    reader, writer = os.pipe()
    with open(reader, "rb") as pipe:
        assert lib.seccomp_export_bpf(rules, writer) == 0
        os.close(writer)
        code = ctypes.create_string_buffer(pipe.read())
    lib.seccomp_release(rules)
    libc, program = ctypes.CDLL(None), struct.pack("HP", len(code) // 8, ctypes.addressof(code))
    libc.prctl(SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    return libc.syscall(number_of(b"seccomp"), SET_MODE_FILTER, NEW_LISTENER, program)


def _refuse_calls(lib: Any, fd: int, refused: set[str], done: threading.Event) -> None:
    while not done.is_set():
        if select.select([fd], [], [], 0.1)[0]:
            with suppress(FileNotFoundError):  # the caller has ended
                token, _, _, number, arch, _, first, *_ = NOTIFICATION.unpack(
                    fcntl.ioctl(fd, RECEIVE, bytes(NOTIFICATION.size))
                )
                name = lib.seccomp_syscall_resolve_num_arch(arch, number) or b"%d" % number
                refused.add(f"socket({first})" if name == b"socket" else name.decode())
                fcntl.ioctl(fd, SEND, RESPONSE.pack(token, 0, -errno.EPERM, 0))


@contextmanager
def filtered(
    *, allowed: Iterable[str] = (), families: Iterable[int] = (), denied: Iterable[str] = ()
) -> Iterator[tuple[Callable[..., Any], set[str]]]:
    """Yields a function that makes a call under the filter, and the names of the system calls refused so far.

    Give either the denied calls, or the allowed ones and the allowed families of sockets."""
    try:
        lib = ctypes.CDLL("libseccomp.so.2")
    except OSError:
        pytest.skip("libseccomp is not installed")
    lib.seccomp_init.restype, lib.seccomp_syscall_resolve_num_arch.restype = ctypes.c_void_p, ctypes.c_char_p
    refused, done = set[str](), threading.Event()
    with ThreadPoolExecutor(1) as thread:
        fd = thread.submit(_load_filter, lib, ALLOW if denied else NOTIFY, denied or allowed, families).result()
        if fd < 0:
            pytest.skip("this system does not report filtered calls")
        refuser = threading.Thread(target=_refuse_calls, args=(lib, fd, refused, done))
        refuser.start()
        try:
            yield lambda *call: thread.submit(*call).result(), refused
        finally:
            done.set()
            refuser.join()
            os.close(fd)
