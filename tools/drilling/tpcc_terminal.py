"""TPC-C's five transactions, at READ COMMITTED with row locks. Does I/O: a PostgreSQL connection."""

from __future__ import annotations

import random
from datetime import datetime
from typing import Any

import psycopg

from tools.drilling.tpcc_schema import DISTRICTS, Size, last_name, money

MIX = {"new_order": 45, "payment": 43, "order_status": 4, "delivery": 4, "stock_level": 4}
CUSTOMER = "c_w_id = %s AND c_d_id = %s AND c_id = %s"
ORDER_LINES = "ol_w_id = %s AND ol_d_id = %s AND ol_o_id = %s"


class UnusedItem(Exception):
    """One new order in a hundred must be rolled back."""


class Terminal:
    """Runs the statements of a transaction that its caller begins and ends. `stamp` is unique, and the new row of an
    order or a payment keeps it as its time. Methods raise psycopg.Error."""

    def __init__(self, size: Size, warehouse: int, rng: random.Random) -> None:
        self._size = size
        self._warehouse = warehouse
        self._rng = rng
        self.connection: psycopg.Connection[Any]

    def _rows(self, text: str, *values: object) -> list[Any]:
        return self.connection.execute(text.encode(), values).fetchall()

    def _write(self, text: str, *values: object, count: int = 1) -> None:
        written = self.connection.execute(text.encode(), values).rowcount
        assert written == count, f"{written} rows instead of {count}: {text} with {values}"

    def _skewed(self, mask: int, count: int) -> int:
        """The specification's NURand, from 1."""
        return (self._rng.randint(0, mask) | self._rng.randint(1, count)) % count + 1

    def _any_warehouse(self, chance_of_other: float) -> int:
        others = [number for number in range(1, self._size.warehouses + 1) if number != self._warehouse]
        return self._rng.choice(others) if others and self._rng.random() < chance_of_other else self._warehouse

    def _district(self) -> tuple[int, int]:
        return self._warehouse, self._rng.choice(DISTRICTS)

    def _customer(self, district: tuple[int, int]) -> tuple[int, int, int]:
        if self._rng.random() < 0.4:
            return *district, self._skewed(1023, self._size.customers)
        name = last_name(self._skewed(255, self._size.last_names) - 1)
        query = "SELECT c_id FROM customer WHERE c_w_id = %s AND c_d_id = %s AND c_last = %s ORDER BY c_first"
        namesakes = self._rows(query, *district, name)
        return *district, namesakes[(len(namesakes) - 1) // 2][0]

    def new_order(self, stamp: datetime) -> None:
        rng, district = self._rng, self._district()
        customer = self._skewed(1023, self._size.customers)
        items = {self._skewed(8191, self._size.items) for _ in range(rng.randint(5, 15))}
        if rng.random() < 0.01:
            items.add(self._size.items + 1)
        supplies = sorted((self._any_warehouse(0.01), item) for item in items)
        query = f"SELECT c_discount, c_last, c_credit, w_tax FROM customer, warehouse WHERE w_id = %s AND {CUSTOMER}"
        self._rows(query, self._warehouse, *district, customer)
        query = "SELECT d_next_o_id, d_tax FROM district WHERE d_w_id = %s AND d_id = %s FOR UPDATE"
        ((number, _),) = self._rows(query, *district)
        self._write("UPDATE district SET d_next_o_id = %s WHERE d_w_id = %s AND d_id = %s", number + 1, *district)
        order = *district, number
        is_local = all(supplier == self._warehouse for supplier, _ in supplies)
        text = "INSERT INTO orders VALUES (%s, %s, %s, %s, %s, NULL, %s, %s)"
        self._write(text, *order, customer, stamp, len(items), int(is_local))
        self._write("INSERT INTO new_order VALUES (%s, %s, %s)", *order)
        query = f"SELECT i_id, i_price FROM item WHERE i_id IN ({_repeated('%s', len(items))})"
        prices = dict(self._rows(query, *items))
        if len(prices) < len(items):
            raise UnusedItem
        lines = list[object]()
        for line, (supplier, item, quantity, information) in enumerate(self._take_stock(supplies), 1):
            lines += *order, line, item, supplier, quantity, quantity * prices[item], information
        rows = _repeated("(%s, %s, %s, %s, %s, %s, NULL, %s, %s, %s)", len(items))
        self._write(f"INSERT INTO order_line VALUES {rows}", *lines, count=len(items))

    def _take_stock(self, supplies: list[tuple[int, int]]) -> list[tuple[int, int, int, str]]:
        """Returns each line's supplier, item, quantity and district information."""
        query = f"""SELECT s_w_id, s_i_id, s_quantity, s_ytd, s_dist_info FROM stock
            WHERE (s_w_id, s_i_id) IN ({_repeated("(%s, %s)", len(supplies))}) ORDER BY s_w_id, s_i_id FOR UPDATE"""
        text = """UPDATE stock SET s_quantity = %s, s_ytd = %s, s_order_cnt = s_order_cnt + 1,
            s_remote_cnt = s_remote_cnt + %s WHERE s_w_id = %s AND s_i_id = %s"""
        lines = list[tuple[int, int, int, str]]()
        for supplier, item, in_stock, sold, information in self._rows(query, *(n for pair in supplies for n in pair)):
            quantity = self._rng.randint(1, 10)
            left = in_stock - quantity + (91 if in_stock < quantity + 10 else 0)
            self._write(text, left, sold + quantity, int(supplier != self._warehouse), supplier, item)
            lines.append((supplier, item, quantity, information))
        return lines

    def payment(self, stamp: datetime) -> None:
        district, amount = self._district(), money(self._rng, 1, 5_000)
        self._write("UPDATE warehouse SET w_ytd = w_ytd + %s WHERE w_id = %s", amount, self._warehouse)
        self._rows("SELECT w_address FROM warehouse WHERE w_id = %s", self._warehouse)
        self._write("UPDATE district SET d_ytd = d_ytd + %s WHERE d_w_id = %s AND d_id = %s", amount, *district)
        self._rows("SELECT d_address FROM district WHERE d_w_id = %s AND d_id = %s", *district)
        customer = self._customer((self._any_warehouse(0.15), district[1]))
        query = f"SELECT c_balance, c_credit, c_data FROM customer WHERE {CUSTOMER} FOR UPDATE"
        ((balance, credit, notes),) = self._rows(query, *customer)
        if credit == "BC":
            notes = f"{customer} {district} {amount} {notes}"[:500]
        text = f"""UPDATE customer SET c_balance = %s, c_ytd_payment = c_ytd_payment + %s,
            c_payment_cnt = c_payment_cnt + 1, c_data = %s WHERE {CUSTOMER}"""
        self._write(text, balance - amount, amount, notes, *customer)
        self._write("INSERT INTO history VALUES (%s, %s, %s, %s, %s, %s, %s, '')", *customer, *district, stamp, amount)

    def order_status(self, _: datetime) -> None:
        customer = self._customer(self._district())
        self._rows(f"SELECT c_balance, c_first, c_last FROM customer WHERE {CUSTOMER}", *customer)
        query = """SELECT o_id, o_ol_cnt FROM orders WHERE o_w_id = %s AND o_d_id = %s AND o_c_id = %s
            ORDER BY o_id DESC LIMIT 1"""
        ((order, count),) = self._rows(query, *customer)
        query = f"SELECT ol_i_id, ol_quantity, ol_amount, ol_delivery_d FROM order_line WHERE {ORDER_LINES}"
        lines = self._rows(query, *customer[:2], order)
        assert len(lines) == count, f"order {order} of {customer} shows {len(lines)} of its {count} lines"

    def delivery(self, stamp: datetime) -> None:
        carrier = self._rng.randint(1, 10)
        for district in ((self._warehouse, number) for number in DISTRICTS):
            query = "SELECT no_o_id FROM new_order WHERE no_w_id = %s AND no_d_id = %s ORDER BY no_o_id LIMIT 1"
            for (number,) in self._rows(f"{query} FOR UPDATE", *district):
                self._deliver((*district, number), carrier, stamp)

    def _deliver(self, order: tuple[int, int, int], carrier: int, stamp: datetime) -> None:
        self._write("DELETE FROM new_order WHERE no_w_id = %s AND no_d_id = %s AND no_o_id = %s", *order)
        text = "UPDATE orders SET o_carrier_id = %s WHERE o_w_id = %s AND o_d_id = %s AND o_id = %s"
        ((customer, count),) = self._rows(f"{text} RETURNING o_c_id, o_ol_cnt", carrier, *order)
        self._write(f"UPDATE order_line SET ol_delivery_d = %s WHERE {ORDER_LINES}", stamp, *order, count=count)
        ((amount,),) = self._rows(f"SELECT sum(ol_amount) FROM order_line WHERE {ORDER_LINES}", *order)
        text = f"UPDATE customer SET c_balance = c_balance + %s, c_delivery_cnt = c_delivery_cnt + 1 WHERE {CUSTOMER}"
        self._write(text, amount, *order[:2], customer)

    def stock_level(self, _: datetime) -> None:
        district = self._district()
        ((following,),) = self._rows("SELECT d_next_o_id FROM district WHERE d_w_id = %s AND d_id = %s", *district)
        query = """SELECT count(DISTINCT s_i_id) FROM order_line, stock WHERE ol_w_id = %s AND ol_d_id = %s
            AND ol_o_id >= %s AND ol_o_id < %s AND s_w_id = %s AND s_i_id = ol_i_id AND s_quantity < %s"""
        self._rows(query, *district, following - 20, following, self._warehouse, self._rng.randint(10, 20))


def _repeated(text: str, count: int) -> str:
    return ", ".join([text] * count)
