r"""Key families: rules that give keys without a hash tag an implied one. Pure.

    jobs:*            keys that begin with "jobs:" are placed as if they had the tag {jobs:}
    jobs:*=work       the same with the tag {work}; several rules may name one family
    failed=work       the one key "failed"
    shop:<id>:*       a family for each word between "shop:" and the next ":", with the tags {shop:1}, {shop:2} …

Invariant: a table decides where rows are stored, so the meaning of a rule never changes, and a directory keeps the
table that it was created with. The rule with the longest prefix wins, so the order of a table does not matter.
csrc/base/family.h matches the keys.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from nodedb_node.config import Config

Table = tuple[str, ...]

RULES_MAX = 64
OWN_RULES_MAX = 40  # the most rules of an operator; the rest of RULES_MAX is for BUILT_IN
TEXT_BYTES_MAX = 128
BUILT_IN: Table = (
    "bull:<queue>:*",  # BullMQ and Bull
    "rq:*=rq",
    "dramatiq",  # the key that Dramatiq's script declares
    "dramatiq:*=dramatiq",
    "celery",  # the default queue; results are left out
    "celery\x06\x16*=celery",  # the default queue's priority queues
    "unacked=celery",
    "unacked_index=celery",
    "unacked_mutex=celery",
    "_kombu.binding*=celery",
    "queues=sidekiq",  # Sidekiq has no prefix, and other programs use "queue:" too
    "queue:default=sidekiq",
    "stat:processed=sidekiq",
    "stat:processed:*=sidekiq",
    "stat:failed=sidekiq",
    "stat:failed:*=sidekiq",
    "asynq:*=asynq",  # Asynq's queue keys have hash tags of their own
)
FIXED = "key families are fixed when data is created: change the setting, or import the data into a new directory"
_TEXT = r"[^\0{}<>*=?\[\]]+"
_RULE = re.compile(rf"(?P<prefix>{_TEXT})(?:<\w+>(?P<delimiter>[ -)+-;@-z|~])\*|(?P<star>\*)?(?:=(?P<name>{_TEXT}))?)")


class RuleMatchKind(IntEnum):
    """How a rule matches keys, as in csrc/base/family.h. Of rules with the same prefix, the lowest kind is tried
    first."""

    EXACT = 0
    SEGMENT = 1
    PREFIX = 2


class KeyFamilyRule(NamedTuple):
    """A parsed rule. One of kind SEGMENT has a delimiter, and the others have a name."""

    prefix: bytes
    kind: RuleMatchKind
    delimiter: bytes
    name: bytes

    @property
    def pattern(self) -> tuple[bytes, RuleMatchKind, bytes]:
        return self.prefix, self.kind, self.delimiter


def parse(text: str) -> KeyFamilyRule:
    """Parses a rule. Raises ValueError if it is malformed."""
    match = _RULE.fullmatch(text)
    if match is None:
        forms = "KEY=FAMILY, PREFIX*, PREFIX*=FAMILY or PREFIX<word>:*"
        raise ValueError(f"{text!r} is not a rule: write {forms}, without braces or other wildcards")
    prefix, name = match["prefix"].encode(), (match["name"] or match["prefix"]).encode()
    if max(len(prefix), len(name)) > TEXT_BYTES_MAX:
        raise ValueError(f"{text[:40]!r}…: a prefix and a family's name may have {TEXT_BYTES_MAX} bytes each")
    if match["delimiter"]:
        return KeyFamilyRule(prefix, RuleMatchKind.SEGMENT, match["delimiter"].encode(), b"")
    return KeyFamilyRule(prefix, RuleMatchKind.PREFIX if match["star"] else RuleMatchKind.EXACT, b"", name)


def rules_by_priority(table: Iterable[str]) -> list[KeyFamilyRule]:
    """The rules in the order in which they are tried. Raises ValueError."""
    return sorted(map(parse, table), key=lambda rule: (-len(rule.prefix), rule))


def validate_rules(own: Sequence[str]) -> None:
    """Raises ValueError if an operator's rules cannot be used."""
    if len(own) > OWN_RULES_MAX:
        raise ValueError(f"there may be {OWN_RULES_MAX} rules, not {len(own)}")
    seen: dict[tuple[bytes, RuleMatchKind, bytes], str] = {}
    for text in own:
        if (pattern := parse(text).pattern) in seen:
            raise ValueError(f"{seen[pattern]!r} and {text!r} match the same keys: keep one")
        seen[pattern] = text


class ConfiguredKeyFamilies(NamedTuple):
    """The key families that the settings request. `built_in` is None if they leave that open."""

    own: Table = ()
    built_in: bool | None = None

    def new_table(self) -> Table:
        """The table of a new directory. An operator's rule replaces a built-in one for the same keys."""
        taken = {parse(text).pattern for text in self.own}
        kept = (text for text in BUILT_IN if self.built_in is not False and parse(text).pattern not in taken)
        return (*kept, *self.own)

    def conflict(self, stored: Table) -> str:
        """How a stored table contradicts the settings, as the end of a sentence about it; "" if it does not."""
        if missing := _rules_not_in(self.own, stored):
            return f"lacks the key families {_format_rules(missing)} of [keys] families"
        has_built_in = any(text in BUILT_IN for text in _rules_not_in(stored, self.own))
        if self.built_in is False and has_built_in:
            return 'has the built-in key families, but [keys] built_in_families is "off"'
        if self.built_in and not has_built_in:
            return 'lacks the built-in key families, but [keys] built_in_families is "on"'
        return ""

    def unconfigured_rules(self, stored: Table) -> list[str]:
        """An operator's rules in a stored table that the settings do not name."""
        return _rules_not_in(stored, (*self.own, *BUILT_IN))


def families_from_settings(config: Config) -> ConfiguredKeyFamilies:
    return ConfiguredKeyFamilies(
        tuple(config.keys.families), {"on": True, "off": False}.get(config.keys.built_in_families)
    )


def _rules_not_in(rules: Iterable[str], others: Iterable[str]) -> list[str]:
    known = set(map(parse, others))
    return [text for text in rules if parse(text) not in known]


def tables_place_keys_alike(one: Table, other: Table) -> bool:
    """Whether two tables place all keys alike."""
    return rules_by_priority(one) == rules_by_priority(other)


def _format_rules(rules: Iterable[str]) -> str:
    return ", ".join(map(repr, rules))
