"""Decides what the configuration's files do to the users. Pure.

A file consists of entries, which are known by digests: each user's rules, its passwords, and whether it is enabled.

Invariant: an entry acts only when it differs from what this node read at its previous start, and only once in a
cluster, however many nodes have the file. It does not act if, after the file was written, a command has restricted that
part of the user or another node's file has changed it. An edit is an operation on one entry, so it can wait for a
majority and be applied to newer users, and applying it again changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from nodedb_node.acl.messages import DEFAULT, ENABLED, PASSWORDS, RULES, ConfiguredUsers, FileEntry

ABSENT: Final = b""  # the digest of an entry that the files do not have
VERSIONS_MAX = 32  # remembered for each entry
CHANGES_MAX = 1024  # remembered for the entries that no file has had
ENABLED_FIELD, NOPASS_FIELD, PASSWORDS_FIELD, RIGHTS_FIELD = 1, 2, 4, 5  # positions in a record (workers/acl/user.py)
FIELDS = {ENABLED: (ENABLED_FIELD,), PASSWORDS: (NOPASS_FIELD, PASSWORDS_FIELD)}  # by kind; the rules have the others


class LastChange(NamedTuple):
    wall_ms: int = 0
    is_command: bool = False


class UserHistory(Struct, frozen=True, array_like=True):
    """What a cluster remembers beside its users."""

    taken: dict[bytes, dict[bytes, int]] = {}  # by entry, the digests that it took from files, numbered in that order
    had_named_users: bool = False  # there has been a user other than `default`
    changes: dict[bytes, LastChange] = {}  # by entry

    def last_number(self, key: bytes) -> int:
        return max(self.taken.get(key, {}).values(), default=0)

    def last_digest(self, key: bytes) -> bytes:
        taken = self.taken.get(key, {})
        return max(taken, key=lambda digest: (taken[digest], digest), default=ABSENT)

    def merged_with(self, other: UserHistory) -> UserHistory:
        """Returns all that either history knows."""
        taken = dict(self.taken)
        for key, theirs in other.taken.items():
            ours = taken.get(key, {})
            if ours != theirs:
                numbered = ((max(ours.get(digest, 0), theirs.get(digest, 0)), digest) for digest in ours | theirs)
                taken[key] = {digest: number for number, digest in sorted(numbered)[-VERSIONS_MAX:]}
        changes = self.changes | {key: max(new, self.last_change(key)) for key, new in other.changes.items()}
        for key in sorted(changes.keys() - taken.keys(), key=lambda key: (changes[key], key))[:-CHANGES_MAX]:
            del changes[key]
        return UserHistory(taken, self.had_named_users or other.had_named_users, changes)

    def last_change(self, key: bytes) -> LastChange:
        return self.changes.get(key, LastChange())

    def with_command(self, before: Mapping[bytes, bytes], after: Mapping[bytes, bytes], wall_ms: int) -> UserHistory:
        """Notes the entries in which a command may have taken something away."""
        changes = {
            kind + name: LastChange(wall_ms, is_command=True)
            for name, _ in before.items() ^ after.items()
            for kind in _restricted_kinds(before.get(name), after.get(name))
        }
        return self.merged_with(UserHistory(changes=changes))

    def with_names(self, names: Iterable[bytes]) -> UserHistory:
        return replace(self, had_named_users=self.had_named_users or any(name != DEFAULT for name in names))


class FileEdit(Struct, frozen=True, array_like=True):
    """A change of one entry in this node's files."""

    key: bytes
    digest: bytes
    record: bytes  # the user as the files describe it
    replaces: tuple[bytes, ...]  # the digests that this node had before
    known_number: int  # if the history has the digest with a higher number, another node was first
    wall_ms: int = 0  # when the file was written


class LocalUserState(Struct, frozen=True):
    """What a node's catalog stores beside its users."""

    history: UserHistory = UserHistory()  # a copy of the cluster's
    seen: dict[bytes, bytes] = {}  # each entry's digest at the previous start
    seen_at: dict[bytes, int] = {}  # each entry's last number in the history when it last changed here
    users_file_digest: bytes = ABSENT
    default_line_digest: bytes = ABSENT  # see ConfiguredUsers
    pending: tuple[FileEdit, ...] = ()  # in effect here, but not yet committed by the cluster
    is_joining: bool = False  # the node has joined, and has not read its files yet
    awaits_users: bool = False  # the member that admitted it was too old to send the users
    adopts_users_file: bool = False  # the users come from an older version or an archive, which record no files


class EditedUsers(NamedTuple):
    users: dict[bytes, bytes]
    history: UserHistory
    applied: tuple[FileEdit, ...]


def note_files(state: LocalUserState, files: ConfiguredUsers, is_open: bool) -> LocalUserState:
    """Returns the state with a pending edit for each entry that has changed. is_open: `default` has no password."""
    current = {key: entry.digest for key, entry in files.entries.items()}
    # A start without a setting is no order, and neither is the next start with it.
    has_new_users_file = files.users_file_digest != ABSENT and not files.keeps_users_file
    default_line_digest = files.default_line_digest if has_new_users_file else state.default_line_digest
    if not files.has_password_file and default_line_digest == state.default_line_digest:
        current.pop(PASSWORDS + DEFAULT, None)
    kept = state.seen.keys() & {PASSWORDS + DEFAULT} if has_new_users_file else state.seen.keys()
    current = {key: state.seen[key] for key in kept} | current
    pending, seen_at = {edit.key: edit for edit in state.pending}, dict(state.seen_at)
    for key in state.seen | current:
        before, digest = state.seen.get(key, ABSENT), current.get(key, ABSENT)
        if digest == before:
            continue
        seen_at[key] = state.history.last_number(key)
        if _may_act(state, files, key, is_open):
            replaces = (*(pending[key].replaces if key in pending else ()), before)
            entry = files.entries.get(key, FileEntry(ABSENT, b"", files.users_file_ms))
            number = state.seen_at.get(key, 0) if digest else seen_at[key]
            pending[key] = FileEdit(key, digest, entry.record, replaces, number, entry.wall_ms)
    # Rules go first, because they create the user.
    edits = tuple(sorted(pending.values(), key=lambda edit: not edit.key.startswith(RULES)))
    users_file_digest = files.users_file_digest or state.users_file_digest
    return LocalUserState(state.history, current, seen_at, users_file_digest, default_line_digest, edits)


def _may_act(state: LocalUserState, files: ConfiguredUsers, key: bytes, is_open: bool) -> bool:
    """Files that a node has never read are no order to change existing users, except to set a missing password."""
    is_password_file = files.has_password_file and key == PASSWORDS + DEFAULT
    if state.is_joining:
        return is_password_file and is_open and key not in state.history.taken
    return is_password_file or not state.adopts_users_file


def apply_edits(users: Mapping[bytes, bytes], history: UserHistory, edits: Iterable[FileEdit]) -> EditedUsers:
    """Applies the edits that the cluster has not taken yet."""
    edited, taken, changes = dict(users), {}, {}
    applied = tuple(edit for edit in edits if _is_due(edit, history) and not _creates_outdated(edit, users, history))
    for edit in applied:
        # A line that is new only on this node is an edit of the cluster's, unless this node has removed that.
        _apply_edit(edited, edit, is_new=history.last_digest(edit.key) == ABSENT or ABSENT in edit.replaces[1:])
        taken[edit.key] = {edit.digest: history.last_number(edit.key) + 1}
        changes[edit.key] = LastChange(edit.wall_ms)
    return EditedUsers(edited, history.merged_with(UserHistory(taken, changes=changes)).with_names(edited), applied)


def _is_due(edit: FileEdit, history: UserHistory) -> bool:
    if edit.digest != ABSENT and edit.wall_ms < history.last_change(edit.key).wall_ms:
        return False
    taken = history.taken.get(edit.key, {})
    if edit.digest not in taken:
        return True
    last = history.last_digest(edit.key)
    if edit.digest == last or taken[edit.digest] > edit.known_number:
        return False
    # The entry has had this form before. Either the operator goes back to it, or this node's file is behind.
    return last in edit.replaces or edit.digest == ABSENT


def _creates_outdated(edit: FileEdit, users: Mapping[bytes, bytes], history: UserHistory) -> bool:
    """Rules create a missing user from the whole line, so its other entries must not have been replaced since."""
    kind, name = edit.key[:1], edit.key[1:]
    is_replaced = any(edit.wall_ms < history.last_change(other + name).wall_ms for other in FIELDS)
    return kind == RULES and edit.digest != ABSENT and name != DEFAULT and name not in users and is_replaced


def _apply_edit(users: dict[bytes, bytes], edit: FileEdit, is_new: bool) -> None:
    kind, name = edit.key[:1], edit.key[1:]
    if edit.digest == ABSENT:
        if kind == RULES and name != DEFAULT:
            users.pop(name, None)
    elif name in users and kind == RULES:
        users[name] = _with_fields_of(edit.record, users[name], (*FIELDS[ENABLED], *FIELDS[PASSWORDS]))
    elif name in users:
        users[name] = _with_fields_of(users[name], edit.record, FIELDS[kind])
    elif (kind == RULES and is_new) or name == DEFAULT:  # an edited line does not bring a deleted user back
        users[name] = edit.record


def _restricted_kinds(before: bytes | None, after: bytes | None) -> set[bytes]:
    """Returns the kinds of entries in which a user may have lost something. None stands for no record."""
    if before is None or after is None:
        return {RULES, *FIELDS}
    old, new = (msgspec.msgpack.decode(record)[1] for record in (before, after))
    has_lost = {
        ENABLED: old[ENABLED_FIELD] > new[ENABLED_FIELD],
        PASSWORDS: old[NOPASS_FIELD] > new[NOPASS_FIELD] or not {*old[PASSWORDS_FIELD]} <= {*new[PASSWORDS_FIELD]},
        RULES: old[RIGHTS_FIELD:] != new[RIGHTS_FIELD:],
    }
    return {kind for kind, is_lost in has_lost.items() if is_lost}


def has_no_password(record: bytes | None) -> bool:
    """Whether the user needs no password. None stands for a `default` that was never changed."""
    return record is None or msgspec.msgpack.decode(_split_record(record)[1][NOPASS_FIELD], type=bool)


def _split_record(record: bytes) -> tuple[int, list[Raw]]:
    return msgspec.msgpack.decode(record, type=tuple[int, list[Raw]])


def _with_fields_of(record: bytes, other: bytes, positions: Iterable[int]) -> bytes:
    (form, fields), (_, other_fields) = _split_record(record), _split_record(other)
    for position in positions:
        fields[position] = other_fields[position]
    return msgspec.msgpack.encode((form, fields))
