"""The course of `nodedb-node check` and what it prints, for a running node and a stopped one alike.

Invariant: the exit code is 0 only if an audit and a whole walk found nothing. So a repair is followed by another
walk. Does I/O: the terminal and the clock.
"""

import shutil
import sys
import time
from collections.abc import Callable, Iterator

import click
from msgspec.structs import replace

from nodedb_node.errors import ExitCode
from nodedb_node.native.check import COUNTS, EXPIRY, INDEX, KEYS, MALFORMED, PAGES, IntegrityScan
from nodedb_node.native.salvage import SalvageResult
from nodedb_node.native.store import Store
from nodedb_node.partition import VSHARDS
from nodedb_node.rpc.orders import AuditReply, CheckCursor, CheckReply, CollectionDamage
from nodedb_node.storage.audit import ADVICE

SLICE_S = 0.01
SLICE_FINDINGS = 8
DRAW_S = 0.1
BAR_WIDTH = 40
NAME_BYTES = 200  # a longer key is truncated in the output
APPLIED_S = 10.0  # how long to wait for a follower to apply the repairs
AGAIN_S = 0.2
HIDDEN_DATABASE = 16  # csrc/base/database.h
RESERVED_PREFIX = b"\0once\0"

Slices = Callable[[CheckCursor, bool], CheckReply]  # checks the slice at the cursor, and repairs it if asked


def check_for_time_slice(store: Store, cursor: CheckCursor, end: int) -> CheckReply:
    """Checks collections for a few milliseconds from the cursor on, and stops before vShard `end`."""
    walk, findings, until = IntegrityScan(store, cursor), [], time.monotonic() + SLICE_S
    while True:
        if found := walk.step():
            findings.append(found)
        if walk.vshard >= end or len(findings) >= SLICE_FINDINGS or time.monotonic() >= until:
            return CheckReply(walk.cursor, findings)


def is_repairable(finding: CollectionDamage) -> bool:
    return finding.part == INDEX or not finding.damage & PAGES


def _quote_bytes(name: bytes) -> str:
    shown = "".join(chr(b) if 32 <= b < 127 and b not in b'"\\' else f"\\x{b:02x}" for b in name[:NAME_BYTES])
    return f'"{shown}"' + ("..." if len(name) > NAME_BYTES else "")


def describe_damaged_collection(finding: CollectionDamage) -> str:
    """Returns the collection's name and what is wrong with it."""
    if finding.part == EXPIRY:
        return f"the index of expiry times in vShard {finding.vshard}: it differs from the keys"
    if finding.damage & MALFORMED:
        return (
            f"key {_quote_bytes(finding.key)}: "
            f"it has the reserved prefix and belongs to no database; a repair deletes it"
        )
    if finding.part == KEYS:
        shown = _quote_bytes(finding.key[finding.prefix :])
        subject = f"key {shown}"
        subject += f" in database {finding.db}" if finding.db else ""
        if finding.db == HIDDEN_DATABASE:
            subject = f"row {shown} of a graph, in vShard {finding.vshard}"
    else:
        subject = "the index of series" if finding.part == INDEX else "the outbox of series rules"
        subject += f" in vShard {finding.vshard}"
    if finding.damage & PAGES:
        return f"{subject}: pages are missing or malformed"
    if finding.damage & COUNTS:
        return f"{subject}: its length and ranks are wrong"
    return f"{subject}: its members and their order disagree"


def print_audit_findings(stored: AuditReply) -> int:
    """Prints what an audit has found, and returns the exit code."""
    for line in stored.damage:
        click.echo(f"damaged on disk: {line}")
    if stored.damage:
        click.echo(ADVICE)
    if stored.problem:
        click.echo(f"not checked: {stored.problem}")
    code: ExitCode = ExitCode.DATA if stored.damage else ExitCode.IO if stored.problem else ExitCode.OK
    return code.value


def _describe_key(key: bytes) -> str:
    name = key.removeprefix(RESERVED_PREFIX)
    if name == key:
        return f"key {_quote_bytes(key)}"
    if name and 0 < name[0] < HIDDEN_DATABASE:
        return f"key {_quote_bytes(name[1:])} in database {name[0]}"
    return f"internal row {_quote_bytes(name)}"


def describe_lost_data(saved: SalvageResult) -> Iterator[str]:
    """Lists what a repair could not save of a vShard."""
    place = f"vShard {saved.vshard} (slots {saved.vshard * 16} to {saved.vshard * 16 + 15})"
    yield from (f"lost: {_describe_key(key)}" for key in saved.lost)
    if (unnamed := saved.keys_lost - len(saved.lost)) > 0:
        yield f"lost: {unnamed} keys of {place}, whose names cannot be read"
    if saved.pages_lost:
        yield f"lost: {saved.pages_lost} pages of {place}, with elements of collections or the node's own records"
    if saved.has_failed_writes:
        yield f"not applied: logged writes to {place} that needed damaged rows"
    yield from (f"may be wrong or outdated: {_describe_key(key)}" for key in saved.doubtful)


def check_all_vshards(
    stored: AuditReply, slices: Slices, repair: bool, resume: Callable[[], None] = lambda: None
) -> int:
    """Checks all vShards and returns the exit code. stored: the audit of their stores, which must be readable. resume:
    ends the halts of damaged groups after a repair."""
    code = print_audit_findings(stored)
    found = _check_all_vshards(slices, "repairing" if repair else "checking", repair)
    left = found
    if repair:
        resume()
        left = _recheck_after_repair(slices) if found else {}
    for name, finding in found.items():
        if name not in left:
            click.echo(f"repaired: {describe_damaged_collection(finding)}")
    for finding in left.values():
        click.echo(
            f"{'damaged' if is_repairable(finding) else 'cannot be restored'}: {describe_damaged_collection(finding)}"
        )
    if left or not code:
        for line in _repair_advice(list(left.values()), len(found.keys() - left.keys())):
            click.echo(line)
    return ExitCode.DATA.value if left else code


def _repair_advice(left: list[CollectionDamage], repaired: int) -> Iterator[str]:
    lost = sum(not is_repairable(finding) for finding in left)
    if len(left) > lost:
        yield f"{len(left) - lost} can be repaired: run nodedb-node check --repair"
    if lost:
        yield f"{lost} cannot be restored: delete each key with DEL and write it again, or restore a backup"
    if any(finding.db == HIDDEN_DATABASE and not is_repairable(finding) for finding in left):
        yield "DEL cannot name a row of a graph: delete the graph whose queries fail instead, and load it again"
    if not left:
        yield "ok: no key is damaged" + (f" any more, {repaired} repaired" if repaired else "")


def _check_all_vshards(slices: Slices, title: str, repair: bool) -> dict[tuple[int, int, bytes], CollectionDamage]:
    found: dict[tuple[int, int, bytes], CollectionDamage] = {}
    cursor, drawn = CheckCursor(), 0.0
    try:
        while cursor.vshard < VSHARDS:
            if time.monotonic() - drawn > DRAW_S:
                drawn = time.monotonic()
                _draw_progress(_format_progress_bar(title, cursor, len(found)))
            checked = slices(cursor, repair)
            cursor = checked.cursor
            for one in checked.findings:
                name = one.vshard, one.part, one.key
                found[name] = replace(one, damage=one.damage | found.get(name, one).damage)
    finally:
        _draw_progress("")
    return found


def _recheck_after_repair(slices: Slices) -> dict[tuple[int, int, bytes], CollectionDamage]:
    """Checks again after a repair, retrying for a while, since the leader replies before a follower has applied it."""
    until = time.monotonic() + APPLIED_S
    while True:
        left = _check_all_vshards(slices, "checking", repair=False)
        if not any(map(is_repairable, left.values())) or time.monotonic() > until:
            return left
        time.sleep(AGAIN_S)


def _format_progress_bar(title: str, cursor: CheckCursor, damaged: int) -> str:
    share = (cursor.vshard + cursor.rows / 2**64) / VSHARDS
    return f"{title} [{'#' * int(share * BAR_WIDTH):-<{BAR_WIDTH}}] {share:4.0%}, {damaged} damaged"


def _draw_progress(line: str) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r\x1b[K{line[: shutil.get_terminal_size().columns - 1]}", err=True, nl=False)
