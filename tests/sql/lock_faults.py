"""Faults of SQL's locking that tests put back, to show that they find them."""

from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.locks.table import LockTable
from workers.engines.sql.read.locking_reads import RowLocker
from workers.engines.sql.txn import lock_loss, transaction
from workers.engines.sql.txn.renewal import MarkRenewal
from workers.engines.sql.txn.transaction import StatementStep, Transaction


async def nothing(*_):
    pass


async def always(*_):
    return True


def commit_unfenced_if(condition):
    async def commit(keys, locks, marks, commands, is_one_step):
        await lock_loss.commit_while_locked(keys, None if condition(locks) else locks, marks, commands, is_one_step)

    return commit


def check_whole_rows(locker, marks):
    locker._transaction.add_step(StatementStep(taken=marks, locked=marks))


FAULTS = {  # the owner of an attribute, its name, and its replacement
    "a lost advisory lock is not fenced": (
        transaction,
        "commit_while_locked",
        commit_unfenced_if(lambda locks: locks.relies_on_advisory),
    ),
    "a lost row lock is not fenced": (
        transaction,
        "commit_while_locked",
        commit_unfenced_if(lambda locks: not locks.relies_on_advisory),
    ),
    "the lock table is not asked": (SessionLocks, "are_still_held", always),
    "a commit outlives its locks": (lock_loss, "_stop_commit_under_way", nothing),
    "a changed row's mark is renewed": (MarkRenewal, "_are_replies_unchanged", always),
    "an insert is skipped without a wait": (Transaction, "_confirm_dependencies", nothing),
    "FOR KEY SHARE checks the whole row": (RowLocker, "_add_step", check_whole_rows),
    "a row is not read again after a wait": (Transaction, "verify_steps", nothing),
    "NOWAIT meets a release under way": (LockTable, "brief_holders", lambda *_: set()),
}
