"""PostgreSQL as a witness, of the version that the node reports."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tools.support.postgresql import HOME, installed_versions, running_postgresql

VERSION = "15"


def programs() -> Path:
    """The directory of this version's programs. Skips the calling test without it, since other versions differ."""
    if VERSION not in (installed := installed_versions()):
        pytest.skip(f"needs PostgreSQL {VERSION} as a witness, and found {' and '.join(installed) or 'none'}")
    return HOME / VERSION / "bin"


@contextmanager
def postgresql(binaries: Path | None = None, more_settings: Sequence[str] = ()) -> Iterator[str]:
    """Yields the connection string."""
    with running_postgresql(binaries or programs(), ["--fsync=off", "--shared_buffers=8MB", *more_settings]) as server:
        yield server.address
