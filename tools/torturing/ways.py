"""Turns a step into requests for the node, and the node's replies into the commands that it says it ran.

The witnesses then get these commands one by one. So the node's MULTI, scripts and ONCE are compared with plain
commands, and what the node refused is left out at the witnesses too.
"""

import uuid
from typing import NamedTuple

from nodedb_node.errors import NOT_APPLIED
from tools.support.raw import ARRAY, ERROR, elements
from tools.torturing import keys
from tools.torturing.events import DATABASES, Command, Finding, Inconclusive, Step, Way, format_command
from workers.commands import table
from workers.commands.row import Flag

# Runs the commands in ARGV, each of which follows its number of words.
RUN = b"""local replies, at = {}, 1
while at <= #ARGV do
    local words = tonumber(ARGV[at])
    replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + words))
    at = at + words + 1
end
"""
# These read keys that are named after the replies, or after the time. The node finds the first kind by further runs,
# and the second only when it has locked all vShards.
FOLLOWS_REPLIES = b"""for _, one in ipairs(replies) do
    redis.call('exists', redis.sha1hex(type(one) == 'table' and #one or tostring(one)))
end
"""
FOLLOWS_TIME = b"redis.call('exists', 'time:' .. redis.call('time')[2])\n"
LIBRARY = b"#!lua name=torture\nredis.register_function('run', function(KEYS, ARGV)\n%sreturn replies end)" % RUN
FAILURES = (b"error('on purpose')", b"return redis.error_reply('on purpose')", b"redis.call('on purpose')")
FAILED = (b"on purpose", b"Unknown Redis command")
# The last concatenation asks for 100 MB at once, which fails without taking any time.
EXCEEDS = b"local s = string.rep('x', 100) for _ = 1, 3 do s = %s end" % b"..".join([b"s"] * 100)
RETRYABLE = tuple(f"-{word}".encode() for word in NOT_APPLIED)
LIMITS = (b"was rolled back", b"than 17 MiB")
OOM = b"-OOM"
RULE_APART = b"-CROSSSLOT a series with rules"
MALFORMED = (b"wrong number of arguments", b"unknown command", b"unknown subcommand")
OK, NILS = b"+OK\r\n", (b"*-1\r\n", b"_\r\n")

_FLAGS = {row.name.upper().encode(): row.flags for row in table.ROWS}


class ExecutedCommand(NamedTuple):
    """A command that the node ran."""

    command: Command
    db: int
    reply: bytes | None  # None: the client did not get it
    scripted: bool = False  # the reply has passed through Lua
    resp: int = 2  # the version of the protocol in which the command made its reply


class RetryStep(Exception):
    """The node did nothing of the step, and asks for it again."""


def is_write_command(command: Command) -> bool:
    return bool(_FLAGS.get(command[0].upper(), 0) & Flag.WRITE)


def is_read_only_command(command: Command) -> bool:
    return bool(_FLAGS.get(command[0].upper(), 0) & Flag.READ) and not is_write_command(command)


def requests_for_step(step: Step, db: int) -> list[Command]:
    way, commands = step.way, _with_database_switch(step, db)
    if way in (Way.PLAIN, Way.UNCHECKED):
        return commands
    if way is Way.ONCE:
        return [(b"ONCE", _new_once_token(), *commands[0])] * 2
    if way is Way.SCRIPT_IN_MULTI:
        first, end = _script_command_range(step)
        commands[first:end] = [_build_script_call(Way.SCRIPT, commands[first:end], step.salt)]
    elif way not in (Way.MULTI, Way.WATCHED, Way.ABORTED):
        return [_build_script_call(way, commands, step.salt)]
    before: list[Command] = []
    if way in (Way.WATCHED, Way.ABORTED):
        before.append((b"WATCH", keys.GUARD, *keys.key_arguments(step.commands[0])[:2]))
    if way is Way.ABORTED:
        before.append((b"INCR", keys.GUARD))
    return [*before, (b"MULTI",), *commands, (b"EXEC",)]


def _new_once_token() -> bytes:
    return str(uuid.uuid7()).encode()


def _other_database(step: Step) -> int | None:
    """Where the last command of a script or a transaction runs, if the step selects a database for it."""
    if step.way not in (Way.MULTI, Way.SCRIPT, Way.FAILING_SCRIPT) or step.salt % 23:
        return None
    return DATABASES[step.salt // 23 % len(DATABASES)]


def _with_database_switch(step: Step, db: int) -> list[Command]:
    other = _other_database(step)
    if other is None:
        return list(step.commands)
    return [*step.commands[:-1], (b"SELECT", b"%d" % other), step.commands[-1], (b"SELECT", b"%d" % db)]


def _script_command_range(step: Step) -> tuple[int, int]:
    first = step.salt // 16 % len(step.commands)
    return first, first + 1 + step.salt // 256 % (len(step.commands) - first)


def _build_script_call(way: Way, commands: list[Command], salt: int) -> Command:
    named = list(dict.fromkeys(key for command in commands for key in keys.key_arguments(command) if b"*" not in key))
    declared = (named, named, named[-1:], [])[salt % 4]
    arguments = [word for command in commands for word in (b"%d" % len(command), *command)]
    # The node tries a script as a read if its last run changed nothing, so readers and writers mostly have their own.
    reads = all(map(is_read_only_command, commands)) != (salt % 7 == 0)
    endings = {Way.FAILING_SCRIPT: FAILURES[salt % len(FAILURES)], Way.UNDONE_SCRIPT: EXCEEDS}
    follows = FOLLOWS_TIME if salt % 41 == 40 else FOLLOWS_REPLIES if salt % 5 == 4 else b""
    text = RUN + follows + endings.get(way, b"return replies") + (b" -- reads" if reads else b"")
    call = (b"FCALL", b"run") if way is Way.FUNCTION else (b"EVAL_RO" if way is Way.READ_SCRIPT else b"EVAL", text)
    return (*call, b"%d" % len(declared), *declared, *arguments)


def executed_commands(step: Step, db: int, replies: list[bytes]) -> list[ExecutedCommand]:
    """What the node ran, by the replies to `requests_for_step`. Raises RetryStep, Inconclusive or Finding."""
    if step.way is Way.ONCE:
        return _check_once_replies(step, db, replies)
    last = replies[-1]
    if last[0] == ERROR:
        _raise_if_undecided(last)
        if any(words in last for words in LIMITS):
            return []
    if step.way is Way.PLAIN:
        return [ExecutedCommand(step.commands[0], db, last)]
    if step.way is Way.UNCHECKED:
        return []
    if step.way in (Way.MULTI, Way.WATCHED, Way.ABORTED, Way.SCRIPT_IN_MULTI):
        return _parse_exec_replies(step, db, replies)
    if step.way is Way.FAILING_SCRIPT and last[0] == ERROR and any(words in last for words in FAILED):
        return executed_without_replies(step, db)
    if step.way in (Way.FAILING_SCRIPT, Way.UNDONE_SCRIPT) or last[0] != ARRAY:
        raise _unexpected_reply_finding(step, replies)
    return _without_oom(_pair_commands_with_replies(step, db, elements(last), range(len(step.commands))))


def _without_oom(called: list[ExecutedCommand]) -> list[ExecutedCommand]:
    """The calls of a script that maxmemory did not refuse. It may refuse them only until one has written."""
    ran: list[ExecutedCommand] = []
    for one in called:
        if not (one.reply or b"").startswith(OOM):
            ran.append(one)
        elif any(is_write_command(earlier.command) and earlier.reply and earlier.reply[0] != ERROR for earlier in ran):
            raise Finding(
                "a script is cut in half", "\n  ".join(format_command(one.command) for one in called), one.command
            )
    return ran


def executed_without_replies(step: Step, db: int) -> list[ExecutedCommand]:
    """The commands of a step that ran, but whose replies the client did not get."""
    return _pair_commands_with_replies(step, db, None, range(0))


def _raise_if_undecided(reply: bytes) -> None:
    if reply.startswith(b"-UNKNOWN"):
        raise Inconclusive(reply.decode().strip())
    if b"is halted here" in reply:
        raise Finding("a group is halted", reply.decode().strip())
    if b"applied only in part" in reply:
        raise Finding("a write was refused after its commit", reply.decode().strip())
    if reply.startswith(b"-DEADLINE not done within"):  # the deadline is long, and a retry would hide the loss
        raise Finding("a command is never answered", reply.decode().strip())
    if reply.startswith(RETRYABLE):
        raise RetryStep(reply.decode().strip())


def _check_once_replies(step: Step, db: int, replies: list[bytes]) -> list[ExecutedCommand]:
    first, second = replies
    if first.startswith((b"-UNKNOWN", *RETRYABLE)) and not second.startswith(RETRYABLE):
        raise Inconclusive(first.decode().strip())  # the command may have run between other steps of the pipeline
    _raise_if_undecided(first)
    if first != second and not second.startswith((b"-UNKNOWN", *RETRYABLE)):
        raise _unexpected_reply_finding(step, replies)
    refused = first[0] == ERROR and (first.startswith(b"-CROSSSLOT") or b"ONCE" in first or b"'once'" in first)
    return [] if refused else [ExecutedCommand(step.commands[0], db, first)]


def _parse_exec_replies(step: Step, db: int, replies: list[bytes]) -> list[ExecutedCommand]:
    *before, last = replies
    errors = [reply for reply in before if reply[0] == ERROR]
    for reply in errors:
        if reply.startswith((b"-UNKNOWN", *RETRYABLE)):  # of WATCH or the guard: EXEC may do either
            raise Inconclusive(reply.decode().strip())
    if last.startswith(b"-EXECABORT") and errors and all(any(w in one for w in (*MALFORMED, OOM)) for one in errors):
        return []
    if last in NILS and step.way in (Way.WATCHED, Way.ABORTED):  # a watch may also end with a change of leaders
        return []
    if last.startswith(OOM):
        return []
    if last.startswith(RULE_APART) and any(one[0] in (b"RENAME", b"COPY") for one in step.commands):
        return []  # the whole transaction is refused, where a witness refuses that command alone
    if errors or last[0] != ARRAY or step.way is Way.ABORTED:
        raise _unexpected_reply_finding(step, replies)
    found = elements(last)
    if step.way is not Way.SCRIPT_IN_MULTI:
        return _pair_commands_with_replies(step, db, found, range(0))
    first, end = _script_command_range(step)
    if len(found) <= first or found[first][0] != ARRAY:
        raise _unexpected_reply_finding(step, replies)
    found[first : first + 1] = elements(found[first])
    return _pair_commands_with_replies(step, db, found, range(first, end))


def _pair_commands_with_replies(
    step: Step, db: int, replies: list[bytes] | None, scripted: range
) -> list[ExecutedCommand]:
    other, last = _other_database(step), len(step.commands) - 1
    if replies and other is not None and replies[-3::2] == [OK, OK]:
        replies = [*replies[:-3], replies[-2]]
    if replies is not None and len(replies) != len(step.commands):
        raise _unexpected_reply_finding(step, replies)
    dbs = [*[db] * last, db if other is None else other]
    return [
        ExecutedCommand(one, dbs[at], replies[at] if replies else None, at in scripted)
        for at, one in enumerate(step.commands)
    ]


def _unexpected_reply_finding(step: Step, replies: list[bytes]) -> Finding:
    lines = [f"{step.way.value}", *map(format_command, step.commands), *(f"got {reply[:300]!r}" for reply in replies)]
    return Finding("unexpected reply", "\n  ".join(lines), step.commands[0])
