"""Hides the process's files and secret arguments from the host's other users. Does I/O: the umask, and /proc."""

import ctypes
import os
import re
from contextlib import suppress

# The value of --token, and the password of a URL. NUL bytes separate the arguments.
_SECRET_ARGUMENT = re.compile(rb"\0--token[\0=]([^\0]+)|://[^\0:/]*:([^\0]+)@")


def make_new_files_private() -> None:
    """Sets the umask, which child processes inherit, and which also covers the files that libraries create."""
    os.umask(0o077)


def hide_secret_arguments() -> None:
    """Overwrites secrets in the command line that `ps` shows. Python keeps its own copy of the arguments."""
    with suppress(OSError), open("/proc/self/cmdline", "rb") as file:
        command_line = file.read()
        first_argument = ctypes.c_void_p.in_dll(ctypes.CDLL(None), "program_invocation_name").value or 0
        # A loader or an emulator may have put its own arguments in front.
        skipped = command_line.find(ctypes.string_at(first_argument) + b"\0")
        for secret in _SECRET_ARGUMENT.finditer(command_line, max(0, skipped)):
            start, end = secret.span(secret.lastindex or 0)
            address = first_argument + start - skipped
            if skipped >= 0 and ctypes.string_at(address, end - start) == command_line[start:end]:
                ctypes.memset(address, ord("*"), end - start)
