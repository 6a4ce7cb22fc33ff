"""Computes the numerics for which duckdb would silently lose digits. Pure.

Operands and results are texts. Invariant: a rounded result has at least SIGNIFICANT_MIN significant digits. Otherwise
SqlError is raised.
"""

from __future__ import annotations

from decimal import ROUND_DOWN, ROUND_HALF_UP, Context, Decimal, DecimalException

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE

SIGNIFICANT_MIN = 6
WIDE = Context(prec=3 * DIGITS_MAX, rounding=ROUND_HALF_UP)
ADVICE = "cast to numeric(precision, scale) or to double precision"


def _rounded(number: Decimal, scale: int, what: str) -> str:
    if number and number.adjusted() >= DIGITS_MAX - scale:
        raise SqlError("22003", f"{what} has more than {DIGITS_MAX - scale} digits before the point: {ADVICE}")
    rounded = WIDE.quantize(number, Decimal(1).scaleb(-scale))
    if rounded != number and number.adjusted() < SIGNIFICANT_MIN - 1 - scale:
        raise SqlError("22003", f"{what} is too small for {scale} decimal places: {ADVICE}")
    return f"{rounded:f}"


def quotient(dividend: str, divisor: str, scale: str) -> str:
    return _rounded(WIDE.divide(Decimal(dividend), Decimal(divisor)), int(scale), "a quotient of numerics")


def power(base: str, exponent: str, scale: str) -> str:
    """The exponent is an integer."""
    if not Decimal(base) and int(exponent) < 0:
        raise SqlError("2201F", "zero raised to a negative power is undefined")
    try:
        number = WIDE.power(Decimal(base), int(exponent)) if int(exponent) else Decimal(1)
    except DecimalException:
        raise SqlError("22003", "a power of numerics is out of range") from None
    return _rounded(number, int(scale), "a power of numerics")


def refuse_float(_: str) -> str:
    """duckdb takes its own error() for volatile, so a product with it could not be the key of a join or a window."""
    raise SqlError("22003", "value out of range: overflow or underflow")


def plain_from_float(text: str) -> str:
    return _rounded(Decimal(text), NUMERIC_SCALE, "a float in a cast to numeric")


def with_sticky_digit(text: str) -> str:
    """Cuts a number to the places of a plain numeric, and adds a 1 if it had more. duckdb reports an invalid text."""
    try:
        cut = (number := Decimal(text)).quantize(Decimal(1).scaleb(-NUMERIC_SCALE), ROUND_DOWN, WIDE)
    except DecimalException:
        return text
    return f"{cut:f}{int(cut != number)}"


def plain_from_text(text: str) -> str:
    """Only zeros may be lost. duckdb reports an invalid text."""
    try:
        exponent = WIDE.normalize(Decimal(text)).as_tuple().exponent
    except DecimalException:
        return text
    if isinstance(exponent, int) and exponent < -NUMERIC_SCALE:
        raise SqlError("22003", f'"{text[:64]}" has more than {NUMERIC_SCALE} decimal places: {ADVICE}')
    return text
