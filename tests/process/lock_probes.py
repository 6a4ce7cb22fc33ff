"""Lets a test see the waits in a node's lock table, pause a session at a chosen point of its commit, and put back
former faults.

`install` runs in the node's processes, and `LockProbes` in the test. They talk through files. The node has one worker.
"""

import asyncio
import os
import sys
from pathlib import Path

PAUSED_USER = "paused"  # its sessions have their own lease, as if they were at another node
PAUSED_PLACE = (1000, 0)
TRANSACTION_BYTES = 20_000  # more makes a large write
POLL_S = 0.002
NODE_FAULTS = (
    "an insert is skipped without a wait",
    "FOR KEY SHARE checks the whole row",
    "a row is not read again after a wait",
)


class LockProbes:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.waiters = directory / "waiters"  # its size is the number of waiting sessions
        self.countdown = directory / "countdown"  # the number of points to pass before the pause
        self.pause = directory / "pause"  # exists during the pause; deleting it lets the session go on
        self.closed = directory / "closed"  # appears when the session has ended
        self.faults = directory / "faults"  # has a file for each of NODE_FAULTS that is put back

    def node_environment(self, checkout: Path) -> dict[str, str]:
        self.waiters.touch()
        self.faults.mkdir()
        program = f"from {__name__} import install\ninstall({str(self.directory)!r})\n"
        (self.directory / "sitecustomize.py").write_text(program)
        return {"PYTHONPATH": f"{self.directory}:{checkout}"}

    def count_waiters(self) -> int:
        return self.waiters.stat().st_size


def install(directory: str) -> None:
    probes = LockProbes(Path(directory))
    if "workers.engines.sql" in sys.orig_argv:
        _add_pause_points(probes)
        _add_faults(probes)
    elif "--boot-fd" in sys.orig_argv:
        _publish_waiters(probes)
    else:
        from nodedb_node.supervisor import run

        run.ROOT = os.environ["PYTHONPATH"]  # the children's path


def _publish_waiters(probes: LockProbes) -> None:
    from workers.engines.sql.locks.leases import LeasedLockTable

    apply_operations = LeasedLockTable.apply_operations

    def apply_and_publish(leases, *arguments):
        apply_operations(leases, *arguments)
        os.truncate(probes.waiters, len(leases._table._waiting))

    LeasedLockTable.apply_operations = apply_and_publish


def _add_faults(probes: LockProbes) -> None:
    from tests.sql.lock_faults import FAULTS

    def switchable(fault, right, wrong):
        return lambda *arguments: (wrong if (probes.faults / fault).exists() else right)(*arguments)

    for fault in NODE_FAULTS:
        owner, name, wrong = FAULTS[fault]
        setattr(owner, name, switchable(fault, getattr(owner, name), wrong))


def _add_pause_points(probes: LockProbes) -> None:
    """A point precedes each write of keys or definitions, and each look at the key that reports lost locks."""
    from workers.engines.sql.locks.client import LockClient
    from workers.engines.sql.locks.leases import LOSS_KEY
    from workers.engines.sql.locks.session_locks import SessionLocks
    from workers.engines.sql.process import Process
    from workers.engines.sql.session.session import Session
    from workers.engines.sql.txn import marks, transaction

    transaction.BYTES_MAX = TRANSACTION_BYTES
    open_session = Session.__init__
    close_session = Session.close
    send_commands = marks.KeyClient._send
    change_catalog = Process.change_catalog
    call_lock_table = None

    async def wait_out_pause():
        while probes.pause.exists():
            await asyncio.sleep(POLL_S)

    async def pass_point():
        if not probes.countdown.exists():
            return
        if points_left := int(probes.countdown.read_text()):
            probes.countdown.write_text(str(points_left - 1))
            return
        probes.countdown.rename(probes.pause)
        successor = LockClient(PAUSED_PLACE, call_lock_table)  # its first call ends the lease
        await SessionLocks(successor, 60).are_free({})
        await wait_out_pause()

    async def call_after_pause(call):
        await wait_out_pause()
        return await call_lock_table(call)

    def open_with_own_lease(session, process, user, *database):
        nonlocal call_lock_table
        call_lock_table = process.locks._send
        open_session(session, process, user, *database)
        if user == PAUSED_USER.encode():
            session.locks._client = LockClient(PAUSED_PLACE, call_after_pause)

    async def send_after_point(keys, commands, *arguments):
        if commands[0] == (b"MULTI",) or any(command[0] == b"WATCH" and LOSS_KEY in command for command in commands):
            await pass_point()
        return await send_commands(keys, commands, *arguments)

    async def change_after_point(process, change):
        if not getattr(change, "is_trial", False):
            await pass_point()
        await change_catalog(process, change)

    async def close_and_report(session):
        await close_session(session)
        if session.user == PAUSED_USER.encode():
            probes.closed.touch()

    Session.__init__ = open_with_own_lease
    Session.close = close_and_report
    marks.KeyClient._send = send_after_point
    Process.change_catalog = change_after_point
