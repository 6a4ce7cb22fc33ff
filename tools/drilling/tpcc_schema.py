"""TPC-C's tables, their first rows, and its consistency conditions. Pure."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from typing import NamedTuple

DISTRICTS = range(1, 11)
SYLLABLES = "BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"
LOADED_AT = datetime(2020, 1, 1)  # the time of all first rows
FIRST_PAYMENT = 10
Row = tuple[object, ...]

# The texts that no transaction changes or searches are merged into one column.
SCHEMA = (
    "CREATE TABLE warehouse (w_id int PRIMARY KEY, w_address varchar(90), w_tax numeric(4,4), w_ytd numeric(12,2))",
    """CREATE TABLE district (d_w_id int, d_id int, d_address varchar(90), d_tax numeric(4,4), d_ytd numeric(12,2),
        d_next_o_id int, PRIMARY KEY (d_w_id, d_id))""",
    """CREATE TABLE customer (c_w_id int, c_d_id int, c_id int, c_first varchar(16), c_last varchar(16),
        c_address varchar(90), c_credit char(2), c_discount numeric(4,4), c_balance numeric(12,2),
        c_ytd_payment numeric(12,2), c_payment_cnt int, c_delivery_cnt int, c_data varchar(500),
        PRIMARY KEY (c_w_id, c_d_id, c_id))""",
    "CREATE INDEX customer_by_name ON customer (c_w_id, c_d_id, c_last, c_first)",
    """CREATE TABLE history (h_c_w_id int, h_c_d_id int, h_c_id int, h_w_id int, h_d_id int, h_date timestamp,
        h_amount numeric(6,2), h_data varchar(24))""",
    """CREATE TABLE orders (o_w_id int, o_d_id int, o_id int, o_c_id int, o_entry_d timestamp, o_carrier_id int,
        o_ol_cnt int, o_all_local int, PRIMARY KEY (o_w_id, o_d_id, o_id))""",
    "CREATE INDEX orders_by_customer ON orders (o_w_id, o_d_id, o_c_id, o_id)",
    "CREATE TABLE new_order (no_w_id int, no_d_id int, no_o_id int, PRIMARY KEY (no_w_id, no_d_id, no_o_id))",
    """CREATE TABLE order_line (ol_w_id int, ol_d_id int, ol_o_id int, ol_number int, ol_i_id int, ol_supply_w_id int,
        ol_delivery_d timestamp, ol_quantity int, ol_amount numeric(6,2), ol_dist_info char(24),
        PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number))""",
    "CREATE TABLE item (i_id int PRIMARY KEY, i_price numeric(5,2), i_data varchar(80))",
    """CREATE TABLE stock (s_w_id int, s_i_id int, s_quantity int, s_dist_info char(24), s_ytd int, s_order_cnt int,
        s_remote_cnt int, s_data varchar(50), PRIMARY KEY (s_w_id, s_i_id))""",
)


class Size(NamedTuple):
    warehouses: int
    items: int
    customers: int  # of each district, which also begins with so many orders

    @classmethod
    def scaled(cls, warehouses: int, scale: float) -> Size:
        return cls(warehouses, max(100, round(100_000 * scale)), max(30, round(3_000 * scale)))

    @property
    def last_names(self) -> int:
        return min(1_000, self.customers // 3)

    @property
    def delivered_orders(self) -> int:
        return self.customers * 7 // 10


def last_name(number: int) -> str:
    return "".join(SYLLABLES[int(digit)] for digit in f"{number:03}")


def money(rng: random.Random, low: int, high: int) -> Decimal:
    return Decimal(rng.randint(100 * low, 100 * high)).scaleb(-2)


def _text(rng: random.Random, chars: int) -> str:
    return rng.randbytes(chars // 2).hex()


def _rate(rng: random.Random) -> Decimal:
    return Decimal(rng.randint(0, 2_000)).scaleb(-4)


def first_rows(size: Size, rng: random.Random) -> Iterator[tuple[str, Row]]:
    """Yields each row with the name of its table."""
    for item in range(1, size.items + 1):
        yield "item", (item, money(rng, 1, 100), _text(rng, 60))
    for warehouse in range(1, size.warehouses + 1):
        yield "warehouse", (warehouse, _text(rng, 70), _rate(rng), FIRST_PAYMENT * size.customers * len(DISTRICTS))
        for item in range(1, size.items + 1):
            yield "stock", (warehouse, item, rng.randint(10, 100), _text(rng, 24), 0, 0, 0, _text(rng, 40))
    for district in itertools.product(range(1, size.warehouses + 1), DISTRICTS):
        yield "district", (*district, _text(rng, 70), _rate(rng), FIRST_PAYMENT * size.customers, size.customers + 1)
        yield from _first_customers(size, rng, district)
        yield from _first_orders(size, rng, district)


def _first_customers(size: Size, rng: random.Random, district: Row) -> Iterator[tuple[str, Row]]:
    for customer in range(1, size.customers + 1):
        person = _text(rng, 12), last_name(customer % size.last_names), _text(rng, 70)
        account = "BC" if rng.random() < 0.1 else "GC", _rate(rng), -FIRST_PAYMENT, FIRST_PAYMENT, 1, 0
        yield "customer", (*district, customer, *person, *account, _text(rng, 400))
        yield "history", (*district, customer, *district, LOADED_AT, FIRST_PAYMENT, "")


def _first_orders(size: Size, rng: random.Random, district: Row) -> Iterator[tuple[str, Row]]:
    for order, customer in enumerate(rng.sample(range(1, size.customers + 1), size.customers), 1):
        lines = rng.randint(5, 15)
        is_delivered = order <= size.delivered_orders
        yield "orders", (*district, order, customer, LOADED_AT, rng.randint(1, 10) if is_delivered else None, lines, 1)
        if not is_delivered:
            yield "new_order", (*district, order)
        for line in range(1, lines + 1):
            delivery = (LOADED_AT, 5, 0) if is_delivered else (None, 5, money(rng, 1, 9_999))
            supply = rng.randint(1, size.items), district[0]
            yield "order_line", (*district, order, line, *supply, *delivery, _text(rng, 24))


_DELIVERED = """SELECT o_w_id, o_d_id, o_c_id, sum(ol_amount) FROM orders
    JOIN order_line ON (ol_w_id, ol_d_id, ol_o_id) = (o_w_id, o_d_id, o_id)
    WHERE ol_delivery_d IS NOT NULL GROUP BY 1, 2, 3 HAVING sum(ol_amount) <> 0"""
_LAST_ORDERS = "SELECT d_w_id, d_id, d_next_o_id - 1 FROM district"
# Pairs of queries that must give the same rows. The numbers are those of the specification's clause 3.3.2.
CONDITIONS = {
    "1": ("SELECT w_id, w_ytd FROM warehouse", "SELECT d_w_id, sum(d_ytd) FROM district GROUP BY 1"),
    "2, for orders": (_LAST_ORDERS, "SELECT o_w_id, o_d_id, max(o_id) FROM orders GROUP BY 1, 2"),
    "2, for new orders": (
        f"{_LAST_ORDERS} WHERE EXISTS (SELECT 1 FROM new_order WHERE no_w_id = d_w_id AND no_d_id = d_id)",
        "SELECT no_w_id, no_d_id, max(no_o_id) FROM new_order GROUP BY 1, 2",
    ),
    "3": (
        "SELECT no_w_id, no_d_id, max(no_o_id) - min(no_o_id) + 1 FROM new_order GROUP BY 1, 2",
        "SELECT no_w_id, no_d_id, count(*) FROM new_order GROUP BY 1, 2",
    ),
    "4 and 6": (
        "SELECT o_w_id, o_d_id, o_id, o_ol_cnt FROM orders",
        "SELECT ol_w_id, ol_d_id, ol_o_id, count(*) FROM order_line GROUP BY 1, 2, 3",
    ),
    "5": ("SELECT o_w_id, o_d_id, o_id FROM orders WHERE o_carrier_id IS NULL", "SELECT * FROM new_order"),
    "7": (
        "SELECT o_w_id, o_d_id, o_id, o_carrier_id IS NULL FROM orders",
        "SELECT DISTINCT ol_w_id, ol_d_id, ol_o_id, ol_delivery_d IS NULL FROM order_line",
    ),
    "8": ("SELECT w_id, w_ytd FROM warehouse", "SELECT h_w_id, sum(h_amount) FROM history GROUP BY 1"),
    "9": (
        "SELECT d_w_id, d_id, d_ytd FROM district",
        "SELECT h_w_id, h_d_id, sum(h_amount) FROM history GROUP BY 1, 2",
    ),
    "10, given 12": (
        "SELECT c_w_id, c_d_id, c_id, c_ytd_payment, c_payment_cnt FROM customer",
        "SELECT h_c_w_id, h_c_d_id, h_c_id, sum(h_amount), count(*) FROM history GROUP BY 1, 2, 3",
    ),
    "11, after deliveries": (
        "SELECT o_w_id, o_d_id, count(o_carrier_id) FROM orders GROUP BY 1, 2",
        "SELECT c_w_id, c_d_id, count(*) * 7 / 10 + sum(c_delivery_cnt) FROM customer GROUP BY 1, 2",
    ),
    "12": (
        "SELECT c_w_id, c_d_id, c_id, c_balance + c_ytd_payment FROM customer WHERE c_balance + c_ytd_payment <> 0",
        _DELIVERED,
    ),
    "on stock, which the specification lacks": (
        "SELECT s_w_id, s_i_id, s_ytd, s_order_cnt FROM stock WHERE s_order_cnt > 0",
        f"""SELECT ol_supply_w_id, ol_i_id, sum(ol_quantity), count(*) FROM order_line
            JOIN orders ON (ol_w_id, ol_d_id, ol_o_id) = (o_w_id, o_d_id, o_id)
            WHERE o_entry_d > '{LOADED_AT}' GROUP BY 1, 2""",
    ),
}
