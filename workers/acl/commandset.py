"""Sets of commands as bits by command id: what a category, a command or a list of rules covers.

Invariant: a container stands for itself and its subcommands, everywhere. A rule list's meaning is that of applying its
rules in order; `append_rule` leaves the meaning alone and keeps the list free of rules that later ones cover. Pure.
"""

from functools import lru_cache
from typing import NamedTuple

from workers.commands import table
from workers.commands.redis_names import CATEGORIES_OF
from workers.commands.row import CATEGORIES, CommandSpec, Flag

CATEGORY_NAMES: tuple[str, ...] = tuple(category[1:] for category in CATEGORIES)
IDS_MAX = 1024  # ND_CMD_IDS_MAX


class UnknownCommandError(Exception):
    """No such command or category."""


class Command(NamedTuple):
    """A command or container|subcommand that rules may name. `bit` is its id if the node implements it. Redis
    commands that the node lacks get bits from IDS_MAX on, so that rules can still name them."""

    name: str
    bit: int
    categories: tuple[str, ...]

    @property
    def container(self) -> str | None:
        head, bar, _ = self.name.partition("|")
        return head if bar else None


def _commands_by_name() -> dict[str, Command]:
    found = {
        row.name: Command(row.name, row.id, row.categories) for row in table.ROWS if Flag.INTERNAL not in row.flags
    }
    lacking = [name for name in CATEGORIES_OF if name not in found]
    return found | {name: Command(name, IDS_MAX + i, CATEGORIES_OF[name]) for i, name in enumerate(lacking)}


COMMANDS = _commands_by_name()
# The commands that the node implements.
OWN = sum(1 << command.bit for command in COMMANDS.values() if command.bit < IDS_MAX)
EVERYTHING = (1 << (1 + max(command.bit for command in COMMANDS.values()))) - 1


def find_command(name: str) -> Command | None:
    return COMMANDS.get(name.lower())


def with_subcommands(command: Command) -> int:
    return (1 << command.bit) | sum(1 << other.bit for other in COMMANDS.values() if other.container == command.name)


def commands_in_category(category: str) -> list[CommandSpec]:
    """Returns the implemented commands in an ACL category."""
    return [row for row in table.ROWS if f"@{category}" in row.categories and Flag.INTERNAL not in row.flags]


@lru_cache(4096)
def commands_covered_by_rule(rule: str) -> int:
    """Returns the bit set of the commands that a rule, such as +@read or -config|get, applies to. A first-argument
    rule applies to its command."""
    target = rule[1:]
    if target == "@all":
        return EVERYTHING
    if target.startswith("@"):
        if target[1:].lower() not in CATEGORY_NAMES:
            raise UnknownCommandError(rule)
        bits = 0
        for command in COMMANDS.values():
            bits |= with_subcommands(command) if f"@{target[1:].lower()}" in command.categories else 0
        return bits
    named = find_command(target) or find_command(target.partition("|")[0])
    if named is None:
        raise UnknownCommandError(rule)
    return with_subcommands(named)


def is_first_argument_rule(rule: str) -> bool:
    """Whether the rule allows a command without subcommands only with a given first argument, as +select|0 does."""
    return "|" in rule and find_command(rule[1:]) is None


def allowed_commands(rules: tuple[str, ...]) -> int:
    """Returns the bit set of the commands that the rules allow with any arguments."""
    bits = 0
    for rule in rules:
        if is_first_argument_rule(rule):
            continue
        bits = bits | commands_covered_by_rule(rule) if rule[0] == "+" else bits & ~commands_covered_by_rule(rule)
    return bits


def first_argument_rules(rules: tuple[str, ...]) -> list[tuple[int, bytes]]:
    """Returns (command id, first argument) for each rule like +select|0."""
    pairs = [rule[1:].partition("|") for rule in rules if is_first_argument_rule(rule)]
    found = [(find_command(name), first.encode("latin-1")) for name, _, first in pairs]
    return [(command.bit, first) for command, first in found if command and command.bit < IDS_MAX]


def append_rule(rules: tuple[str, ...], rule: str) -> tuple[str, ...]:
    """Appends a rule, and drops any rule that is then redundant, including the new one."""
    bits = commands_covered_by_rule(rule)
    if rule[1:] == "@all":
        return (rule,)
    if is_first_argument_rule(rule):
        known = bits & ~allowed_commands(rules) == 0 or any(rule.lower() == other.lower() for other in rules)
        return rules if known else (*rules, rule)
    base, *others = rules
    kept = [known for known in others if known[1:] != rule[1:] and commands_covered_by_rule(known) & ~bits]
    return _effective_rules(base, [*kept, rule])


def _effective_rules(base: str, rules: list[str]) -> tuple[str, ...]:
    """Returns the rules that change the outcome of the rules before them."""
    found, bits = [base], allowed_commands((base,))
    for rule in rules:
        after = (
            bits
            if is_first_argument_rule(rule)
            else bits | commands_covered_by_rule(rule)
            if rule[0] == "+"
            else bits & ~commands_covered_by_rule(rule)
        )
        if after != bits or is_first_argument_rule(rule):
            found.append(rule)
        bits = after
    return tuple(found)
