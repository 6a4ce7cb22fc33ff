"""Functions for duckdb that multiply and divide numerics whose intermediate values need more than 38 digits. Pure.

Operands and results are text, because a function of duckdb has one signature for all scales.
"""

from __future__ import annotations

from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.database import UNDERFLOW
from workers.engines.sql.rewrite.exact_digits import SIGNIFICANT_MIN
from workers.engines.sql.schema.table import DIGITS_MAX

PRODUCT, QUOTIENT = "wide_product", "wide_quotient"


def register_numeric_functions(db: duckdb.DuckDBPyConnection) -> None:
    """Registers both functions. Each takes two operands, their scales, and the result's scale."""
    types: list[Any] = ["VARCHAR", "VARCHAR", "INTEGER", "INTEGER", "INTEGER"]
    options: dict[str, Any] = {"return_type": "VARCHAR", "type": "arrow"}
    db.create_function(PRODUCT, _product, types, **options)
    db.create_function(QUOTIENT, _quotient, types, **options)


def _decimal_operands(left: pa.Array, right: pa.Array, left_scale: pa.Array, right_scale: pa.Array) -> list[pa.Array]:
    """Arrow's results have at most 76 digits, which leaves 37 for the second operand."""
    sizes = (DIGITS_MAX, left_scale), (DIGITS_MAX - 1, right_scale)
    kinds = [pa.decimal256(digits, scale[0].as_py()) for digits, scale in sizes]
    return [left.cast(kinds[0]), right.cast(kinds[1])]


def _round_to_scale(values: pa.Array, scale: pa.Array) -> pa.Array:
    return pc.round(values, scale[0].as_py(), "half_towards_infinity")


def _format_decimals(values: pa.Array, scale: pa.Array) -> pa.Array:
    return values.cast(pa.decimal256(2 * DIGITS_MAX, scale[0].as_py())).cast(pa.string())


def _product(left: pa.Array, right: pa.Array, left_scale: pa.Array, right_scale: pa.Array, scale: pa.Array) -> pa.Array:
    if len(left) == 0:  # duckdb leaves out the rows with a NULL
        return left
    exact = pc.multiply(*_decimal_operands(left, right, left_scale, right_scale))
    rounded = _round_to_scale(exact, scale)
    inexact = pc.abs(exact.filter(pc.not_equal(exact, rounded))).cast(pa.float64())
    if len(inexact) and pc.min(inexact).as_py() < 10.0 ** (SIGNIFICANT_MIN - 1 - scale[0].as_py()):
        raise ArithmeticError(UNDERFLOW)
    return _format_decimals(rounded, scale)


def _quotient(
    left: pa.Array, right: pa.Array, left_scale: pa.Array, right_scale: pa.Array, scale: pa.Array
) -> pa.Array:
    if len(left) == 0:
        return left
    dividends, divisors = _decimal_operands(left, right, left_scale, right_scale)
    if pc.any(pc.equal(divisors, pa.scalar(0, divisors.type))).as_py():
        raise ZeroDivisionError
    return _format_decimals(_round_to_scale(pc.divide(dividends, divisors), scale), scale)
