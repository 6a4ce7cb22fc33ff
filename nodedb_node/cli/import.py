"""nodedb-node import DUMP: the keys of a Redis server into a running node. World file: the file, the terminal."""

from __future__ import annotations

import mmap
import os
import sys
import time
from collections.abc import Callable

import click

from nodedb_node.backup.dumpfile import Contents, DumpError, Unsupported, check
from nodedb_node.backup.importing import Import, Progress
from nodedb_node.cli.connect import connect
from nodedb_node.client import Refused
from nodedb_node.errors import Exit, StartError
from nodedb_node.native.rdb import Bytes

LOOK_S = 0.5


@click.command("import")
@click.argument("dump", metavar="dump.rdb")
@click.option("--to", "address", metavar="HOST:PORT", help="The node's Redis address (default: as configured).")
@click.option(
    "--config", "config_file", metavar="FILE", help="The node's TOML configuration file (or set $NODEDB_CONFIG)."
)
@click.option("--user", default="default", show_default=True, help="A user who may write all keys.")
@click.option("--password-file", metavar="FILE", help="File whose first line is that user's password.")
@click.option("--replace", is_flag=True, help="Overwrite keys that already exist.")
@click.option("--without-streams", is_flag=True, help="Skip streams.")
@click.option("--skip-unsupported", is_flag=True, help="List the keys that cannot be imported, and import the rest.")
def command(
    dump: str,
    address: str | None,
    config_file: str | None,
    user: str,
    password_file: str | None,
    replace: bool,
    without_streams: bool,
    skip_unsupported: bool,
) -> int:
    """Import an RDB file from Redis (up to 8.8) or Valkey (up to 9): all databases, expiry times and functions.

    The whole file is checked first. The node keeps serving meanwhile, and each key appears atomically."""
    data = opened(dump)
    skipped = 0

    def skip(key: Unsupported) -> None:
        nonlocal skipped
        skipped += 1
        click.echo(f"skipped {key}", err=True)

    try:
        contents = check(data)
        if contents.unsupported and not skip_unsupported:
            raise DumpError(
                f"{contents.unsupported} keys cannot be imported, first {contents.first_unsupported}; "
                "--skip-unsupported lists them all and imports the rest"
            )
        began = time.monotonic()
        connection = connect(address, config_file, user, password_file)
        tell = _teller(contents)
        done = Import(data, connection, replace, not without_streams, tell, skip if skip_unsupported else None).run()
    except DumpError as error:
        raise StartError(Exit.DATA, f"nothing was imported from {dump}: {error}") from error
    except Refused as error:
        raise StartError(Exit.UNAVAILABLE, f"the import stopped: {error}; earlier keys were imported") from error
    except OSError as error:
        line = f"the connection ended: {error.strerror or error}; run it again with --replace"
        raise StartError(Exit.UNAVAILABLE, line) from error
    finally:
        if sys.stderr.isatty():
            click.echo("\r\x1b[K", err=True, nl=False)
    left_out = [f"{done.expired} had expired"] * bool(done.expired)
    left_out += [f"{contents.streams} streams were left out"] * bool(contents.streams and without_streams)
    left_out += [f"{skipped} keys were skipped"] * bool(skipped)
    if contents.modules:
        modules = ", ".join(contents.modules)
        left_out.append(f"data outside of keys was left out ({modules}): create any search indexes again")
    libraries = f" and {contents.libraries} function libraries" if contents.libraries else ""
    click.echo("; ".join([f"{done.keys} keys{libraries} in {time.monotonic() - began:.1f} s", *left_out]), err=True)
    return Exit.OK.value


def opened(path: str) -> Bytes:
    """The file, not yet read."""
    try:
        with open(path, "rb") as file:
            if os.fstat(file.fileno()).st_size == 0:
                raise StartError(Exit.DATA, f"{path} is empty")
            return Bytes(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    except OSError as error:
        raise StartError(Exit.NO_INPUT, f"{path}: cannot be read: {error.strerror}") from error


def _teller(contents: Contents) -> Callable[[Progress], None]:
    """Tells a terminal how far it is, now and then."""
    told = time.monotonic()

    def tell(progress: Progress) -> None:
        nonlocal told
        if sys.stderr.isatty() and time.monotonic() - told > LOOK_S:
            told = time.monotonic()
            click.echo(f"\r\x1b[K{progress.keys} of {contents.keys} keys", err=True, nl=False)

    return tell
