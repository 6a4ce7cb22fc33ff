"""Everything that can go wrong, by kind, and the one table from kind to what a client or a shell sees.

Invariant: an error text says what happened and what to do next, and its first word tells a client whether to retry.
Errors of commands that Redis has too keep Redis's words; those that only one command has are beside it. Programmer
errors are assertions, not kinds of this file.
"""

from enum import Enum

import msgspec

# All that msgspec raises for bytes that it cannot read: also words that are not UTF-8, and nesting without end.
UNREADABLE: tuple[type[Exception], ...] = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class Kind(Enum):
    """Kinds of refusal a client can meet; the value is the RESP error text, with fields to fill in."""

    OVERLOAD = "OVERLOAD retry_ms={retry_ms} {what}"
    OOM = "OOM command not allowed when used memory > 'maxmemory'."
    NOSPACE = "NOSPACE writes are refused until disk space is free; reads are served"
    UNKNOWN = "UNKNOWN the outcome of this write is not known; read before writing again"
    DEADLINE = "DEADLINE not done within {deadline_ms} ms; it was not applied"
    TRYAGAIN = "TRYAGAIN {what}; send it again"
    CLUSTERDOWN = "CLUSTERDOWN Hash slot not served"
    NO_LEADER = "CLUSTERDOWN Hash slot not served: {why}"
    NO_VIEW = "CLUSTERDOWN this node does not know the slots' leaders yet: ask another node, or retry shortly"
    NEWER = "ERR some nodes may not know this command yet: upgrade all of them, then run nodedb-node upgrade finish"
    READONLY = "READONLY You can't write against a read only replica."
    LOADING = "LOADING this mirror is still copying its source: see nodedb-node mirror status"
    HALTED = (
        "CLUSTERDOWN group {group} is halted here, other groups still work: {why}; see docs/runbook.md, Halted groups"
    )
    DAMAGED = (
        "CLUSTERDOWN vShard {vshard} is damaged on this node's disk, other vShards still work; "
        "see docs/runbook.md, Damage on a disk"
    )
    MOVED = "MOVED {slot} {host}:{port}"
    CROSSSLOT = "CROSSSLOT Keys in request don't hash to the same slot: give them a common {{tag}}"
    GROUPS = (
        "CROSSSLOT these keys belong to different groups, which commit at different times: give them a common {{tag}}"
    )
    MAXCLIENTS = "ERR max number of clients reached"
    KEY_TOO_LONG = "ERR key is longer than {bytes_max} bytes"
    SYNTAX = "ERR syntax error"
    WRONG_ARITY = "ERR wrong number of arguments for '{name}' command"
    NOPROTO = "NOPROTO unsupported protocol version"
    INTERNAL = "ERR internal error: {what}"


# The first words of errors after which a command had no effect, and may succeed if it is sent again in a moment. A
# caller whose command is safe to apply twice adds UNKNOWN.
NOT_APPLIED = ("TRYAGAIN", "CLUSTERDOWN", "OVERLOAD", "DEADLINE")
# All errors after which a retry is safe: the others need another address, an operator or a long wait.
RETRYABLE = frozenset({*NOT_APPLIED, "MOVED", "NOSPACE", "LOADING"})


def unreachable_error(node: int) -> str:
    """The error of a request that was never sent to this node. Errors travel as text, and no node says this of
    itself, so a caller may compare an error with that of its target."""
    return f"TRYAGAIN node {node} cannot be reached: try again in a moment"


class NodeError(Exception):
    """A refusal with its kind and the fields of its text."""

    def __init__(self, kind: Kind, **fields: object) -> None:
        super().__init__(kind.value.format(**fields))
        self.kind = kind

    def text(self) -> bytes:
        """The error on one line, whatever the fields held."""
        return str(self).replace("\r", " ").replace("\n", " ").encode()

    def resp(self) -> bytes:
        """The error as a RESP reply."""
        return b"-" + self.text() + b"\r\n"


class ExitCode(Enum):
    """Exit codes of the command line: sysexits.h where it has a word for it."""

    OK = 0
    USAGE = 64  # the command line is wrong
    DATA = 65  # a data file is damaged or invalid
    NO_INPUT = 66  # a named file is missing
    UNAVAILABLE = 69  # a port is taken, an address is not there (yet), a node does not answer
    SOFTWARE = 70  # a defect of this program
    OS = 71  # any other refusal by the operating system
    CANT_CREATE = 73  # a directory cannot be created or written
    IO = 74  # a disk failed
    TEMPORARY = 75  # try again: the data directory is locked by another process, the disk is full
    CONFIG = 78  # the configuration is invalid


# These need action from the user, so a service manager should not keep restarting the node.
PERMANENT = frozenset({ExitCode.USAGE, ExitCode.DATA, ExitCode.NO_INPUT, ExitCode.CANT_CREATE, ExitCode.CONFIG})

# A child's exit code when its next start heals it. The supervisor of a starting node gives up after an ExitCode.
EXIT_TO_HEAL = 79


class StartError(Exception):
    """The node cannot start, or a verb cannot do its work: one line for the user and the exit code."""

    def __init__(self, code: ExitCode, line: str) -> None:
        super().__init__(line)
        self.code = code
