"""Transactions that move amounts between accounts in different slots. Pure.

The balances always add up to 0. Each transfer also increments its client's counter, which shows a lost or doubled one.
"""

from dataclasses import dataclass
from typing import Any

from nodedb_node.loadtest.check.outcomes import Exchange, Fault, Violation, Words, has_failed, is_refusal, is_unknown
from nodedb_node.loadtest.check.rng import Rng

ACCOUNTS = 8
AMOUNT_MAX = 1_000_000
AUDIT_SHARE = 0.3


@dataclass(slots=True)
class TransferCounter:
    """The values that a client's counter can have. A transfer without a reply may be applied at any later time."""

    key: str
    lowest: int = 0
    highest: int = 0

    def observe(self, count: int) -> Violation | None:
        """Goes on from this count even if it is wrong, so that a fault is reported once."""
        lowest = self.lowest
        highest = self.highest
        self.lowest = count
        if lowest <= count <= highest:
            return None
        self.highest = count + highest - lowest
        if count < lowest:
            return Violation(Fault.LOST, f"{self.key} counts {count} transfers, but {lowest} were confirmed")
        return Violation(Fault.DOUBLED, f"{self.key} counts {count} transfers, but at most {highest} were accepted")


class Transfers:
    def __init__(self, prefix: str, clients: int) -> None:
        self._accounts = [f"{prefix}account:{number}" for number in range(ACCOUNTS)]
        self._counters = [TransferCounter(f"{prefix}transfers:{client}") for client in range(clients)]
        self._totals_seen = {0}
        self.keys = [*self._accounts, *(counter.key for counter in self._counters)]

    @property
    def confirmed(self) -> int:
        return sum(counter.lowest for counter in self._counters)

    def next_exchange(self, client: int, rng: Rng) -> Exchange:
        return self._audit() if rng.random() < AUDIT_SHARE else self._transfer(self._counters[client], rng)

    def final_read(self) -> list[Words]:
        return [("MGET", *self.keys)]

    def check_final_state(self, values: list[Any]) -> list[Violation]:
        counts = zip(self._counters, values[ACCOUNTS:], strict=True)
        violations = [counter.observe(int(count or 0)) for counter, count in counts]
        return [*filter(None, [*violations, self._check_total(values[:ACCOUNTS])])]

    def _transfer(self, counter: TransferCounter, rng: Rng) -> Exchange:
        payer, payee = rng.sample(self._accounts, 2)
        amount = rng.randint(1, AMOUNT_MAX)
        writes: list[Words] = [("DECRBY", payer, amount), ("INCRBY", payee, amount), ("INCR", counter.key)]
        reply = yield [("MULTI",), *writes, ("EXEC",)]
        if is_refusal(reply):
            return
        counter.highest += 1
        if is_unknown(reply):
            return
        counter.lowest += 1
        if violation := counter.observe(reply[-1]):
            raise violation

    def _audit(self) -> Exchange:
        balances = yield [("MGET", *self._accounts)]
        if not has_failed(balances) and (violation := self._check_total(balances)):
            raise violation

    def _check_total(self, balances: list[bytes | None]) -> Violation | None:
        total = sum(int(balance or 0) for balance in balances)
        if total in self._totals_seen:
            return None
        self._totals_seen.add(total)
        return Violation(Fault.PARTIAL, f"the balances add up to {total}, not 0")
