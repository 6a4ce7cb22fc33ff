"""The requests that a connection's state machine makes to the server around it. Data only."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

import pyarrow as pa

from workers.engines.sql.pgwire.scram import ScramExchange
from workers.engines.sql.session.state import CheckResult, CommitMode
from workers.engines.sql.txn.transaction import Isolation

EncodeRows = Callable[[pa.Table], Iterable[bytes]]


@dataclass(frozen=True, slots=True)
class AwaitInput:
    """Wait until the client has sent more."""


@dataclass(frozen=True, slots=True)
class AwaitDrain:
    """Wait until the client has taken what was written."""


@dataclass(frozen=True, slots=True)
class StartTls:
    """Start TLS on the connection."""


@dataclass(frozen=True, slots=True)
class Cancel:
    """Cancel the running statement of the client with this key."""

    key: bytes


@dataclass(frozen=True, slots=True)
class Login:
    """Authenticate the client. Reply: its user name, or None if a password is needed, or the exchange by which it must
    prove one. Raises SqlError."""

    user: str
    database: str
    password: str | ScramExchange | None


@dataclass(slots=True)  # a frozen one takes several times as long to make
class RunStatement:
    """Run a statement. Reply: a StatementResult. Raises SqlError."""

    text: str
    parameters: Sequence[str | None]
    timeout_ms: int
    mode: CommitMode = CommitMode.READ_ONLY
    isolation: Isolation = Isolation.READ_COMMITTED
    check_result: CheckResult | None = field(default=None, compare=False)
    # With this, rows may be sent while they are computed. The reply then has only the remaining ones.
    encode_rows: EncodeRows | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class LoadRows:
    """Insert a batch of COPY. Raises SqlError."""

    table: str
    columns: list[str]
    rows: list[list[str | None]]
    timeout_ms: int
    mode: CommitMode
    isolation: Isolation
    locks_table: bool  # many rows follow, so an owned table is locked against all other writers first


@dataclass(frozen=True, slots=True)
class Commit:
    """Commit the deferred writes. Raises SqlError."""


@dataclass(frozen=True, slots=True)
class RollBack:
    """End the transaction without its deferred writes."""


@dataclass(frozen=True, slots=True)
class Rewind:
    """Drop the deferred writes after the first statements and batches."""

    kept: int


@dataclass(frozen=True, slots=True)
class Unlock:
    """Release the locks of the steps after the first ones, or (None) the session's advisory locks."""

    kept: int | None


@dataclass(frozen=True, slots=True)
class ForgetSequences:
    """Forget the values that currval and lastval give."""


@dataclass(frozen=True, slots=True)
class StopListening:
    """Stop listening to all channels."""


@dataclass(frozen=True, slots=True)
class AskIsMirror:
    """Reply: whether the cluster is a mirror. Raises SqlError."""


@dataclass(frozen=True, slots=True)
class ListCopiedColumns:
    """List the columns of a COPY that names none. Reply: their names, or nothing for all. Raises SqlError."""

    table: str


@dataclass(frozen=True, slots=True)
class Describe:
    """Describe a statement without running it. Reply: the schema of its rows, or None. Raises SqlError."""

    text: str


@dataclass(frozen=True, slots=True)
class InferTypes:
    """Infer the types of a statement's parameters. Reply: their object ids."""

    text: str
    count: int


Request = (
    AwaitInput
    | AwaitDrain
    | StartTls
    | Cancel
    | Login
    | RunStatement
    | LoadRows
    | Commit
    | RollBack
    | Rewind
    | Unlock
    | AskIsMirror
    | ForgetSequences
    | StopListening
    | Describe
    | ListCopiedColumns
    | InferTypes
)
