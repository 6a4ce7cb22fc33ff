"""Expressions of APPLY and FILTER: their syntax, and their functions of single values (see evaluation.py). Pure.

A value is a number, a text, a list, or None. A value that cannot be computed is None, as in `"a" + 1`; a condition that
is None does not hold. Operators, from the weakest: || && comparisons + - * / % ^ and the signs ! -.
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, NamedTuple

from workers.engines.search.query import QueryError

Value = None | float | str | list[Any]

TOKEN = re.compile(
    r"""\s*(?:(?P<number>\d+\.?\d*(?:e[+-]?\d+)?|\.\d+)|@(?P<field>(?:\\.|[.\[]\*|[\w.$\[\]])+)"""
    r"""|(?P<name>\w+)(?=\s*\()"""
    r"""|(?P<text>"(?:\\.|[^\\"])*"|'(?:\\.|[^\\'])*')|(?P<sign>\|\||&&|[=!<>]=|[-+*/%^<>!(),])|(?P<word>\w+))""",
    re.IGNORECASE,
)
WHOLE = re.compile(r"[+-]?[0-9]{1,400}")
DEPTH_MAX = 50
BINARY = [("||",), ("&&",), ("==", "!=", "<=", ">=", "<", ">"), ("+", "-"), ("*", "/", "%"), ("^",)]


class Expression(NamedTuple):
    """An expression node. `kind` is constant, field, call (a function, ! or -) or chain (operators of equal
    precedence)."""

    kind: str
    name: str = ""
    value: Value = None
    arguments: tuple[Expression, ...] = ()
    signs: tuple[str, ...] = ()  # the operators between a chain's arguments


class ExactInteger(float):
    """A whole number in an expression, which remembers the digits that a double may have lost."""

    whole: int


def to_number(value: Value) -> float | None:
    """Converts a value to a number, parsing numeric strings."""
    if isinstance(value, str):
        try:
            found = float(value)
        except ValueError:
            return None
        return None if math.isnan(found) else found
    return value if isinstance(value, float) else None


def to_text(value: Value) -> str:
    """Formats a value as text. Numbers are integers, or have at most 12 significant digits."""
    if isinstance(value, ExactInteger):
        return str(value.whole)
    if isinstance(value, float):
        whole = math.isfinite(value) and value == int(value) and abs(value) < 2**63
        return str(int(value)) if whole else f"{value:.12g}"
    if isinstance(value, list):
        return ",".join(map(to_text, value))
    return value or ""


COMPARISONS: dict[str, Callable[[Any, Any], Any]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<=": operator.le,
    ">=": operator.ge,
    "<": operator.lt,
    ">": operator.gt,
}


def compare(sign: str, a: Value, b: Value) -> Value:
    """Compares two values. A string that is compared with a number is converted to one, if possible."""
    if a is None or b is None:
        return None
    if isinstance(a, float) and isinstance(b, float):
        return float(COMPARISONS[sign](a, b))
    if isinstance(a, float) or isinstance(b, float):
        left, right = _to_exact_number(a), _to_exact_number(b)
        if left is not None and right is not None:
            return float(COMPARISONS[sign](left, right))
    return float(COMPARISONS[sign](to_text(a), to_text(b)))


def _to_exact_number(value: Value) -> float | None:
    """Converts a value to a number. Integers keep all their digits, so that long identifiers stay distinct."""
    if isinstance(value, ExactInteger):
        return value.whole
    return int(value) if isinstance(value, str) and WHOLE.fullmatch(value) else to_number(value)


def apply_numeric(function: Callable[..., float], *arguments: float | None) -> float | None:
    """Applies a numeric function. Returns None if an argument is None or the result is undefined."""
    if any(argument is None for argument in arguments):
        return None
    try:
        found = float(function(*arguments))
    except ValueError, OverflowError, ZeroDivisionError, OSError:
        return None
    return None if math.isnan(found) else found


def is_truthy(value: Value) -> bool:
    found = to_number(value)
    return bool(value) if found is None else found != 0


# ---- functions ----


def numeric_function(function: Callable[..., float]) -> Callable[..., Value]:
    return lambda *values: apply_numeric(function, *map(to_number, values))


def string_function(function: Callable[..., Value]) -> Callable[..., Value]:
    """Wraps a function whose first argument is a string, so that None gives None."""
    return lambda first, *others: None if first is None else function(to_text(first), *others)


def substr(text: str, offset: Value, count: Value) -> Value:
    begin, length = (int(max(-len(text), min(len(text), to_number(value) or 0))) for value in (offset, count))
    begin = max(0, len(text) + begin if begin < 0 else begin)
    return text[begin:] if length < 0 else text[begin : begin + length]


def format_template(template: str, *values: Value) -> Value:
    left = list(values)
    return re.sub(r"%(.)", lambda m: "%" if m[1] == "%" else to_text(left.pop(0)) if left else "", template)


def split_text(text: str, separators: Value = ",", strip: Value = " ") -> Value:
    parts = re.split("[" + re.escape(to_text(separators)) + "]", text) if separators else [text]
    return [part for part in (part.strip(to_text(strip)) for part in parts) if part]


def utc_datetime(at: float) -> datetime:
    return datetime.fromtimestamp(at, UTC)


def time_floor_function(seconds: int) -> Callable[..., Value]:
    """Returns a function that rounds a timestamp down to its minute, hour or day."""
    return numeric_function(lambda at: at - at % seconds)


def datetime_function(part: Callable[[datetime], float]) -> Callable[..., Value]:
    return numeric_function(lambda at: part(utc_datetime(at)))


def timefmt(value: Value, form: Value = "%FT%TZ") -> Value:
    at = to_number(value)
    return None if at is None or not 0 <= at < 1e11 else utc_datetime(at).strftime(to_text(form))


def parsetime(text: str, form: Value) -> Value:
    plain = to_text(form).replace("%F", "%Y-%m-%d").replace("%T", "%H:%M:%S")
    try:
        return datetime.strptime(text, plain).replace(tzinfo=UTC).timestamp()
    except ValueError:
        return None


def geodistance(*values: Value) -> Value:
    """The distance between two points, each "longitude,latitude" or two numbers, in metres."""
    found = [to_number(part) for value in values for part in (value.split(",") if isinstance(value, str) else [value])]
    if len(found) != 4 or any(part is None for part in found):
        return None
    lon1, lat1, lon2, lat2 = (math.radians(part) for part in found if part is not None)
    u, v = math.sin((lat2 - lat1) / 2), math.sin((lon2 - lon1) / 2)
    return 2 * 6372797.560856 * math.asin(math.sqrt(u * u + math.cos(lat1) * math.cos(lat2) * v * v))


FUNCTIONS: dict[str, tuple[int, int, Callable[..., Value]]] = {  # minimum and maximum number of arguments
    "log": (1, 1, numeric_function(math.log)),
    "log2": (1, 1, numeric_function(math.log2)),
    "exp": (1, 1, numeric_function(math.exp)),
    "sqrt": (1, 1, numeric_function(math.sqrt)),
    "abs": (1, 1, numeric_function(abs)),
    "ceil": (1, 1, numeric_function(math.ceil)),
    "floor": (1, 1, numeric_function(math.floor)),
    "exists": (1, 1, lambda value: float(value is not None)),
    "case": (3, 3, lambda condition, yes, no: yes if is_truthy(condition) else no),
    "upper": (1, 1, string_function(str.upper)),
    "lower": (1, 1, string_function(str.lower)),
    "startswith": (2, 2, string_function(lambda text, head: float(text.startswith(to_text(head))))),
    "contains": (2, 2, string_function(lambda text, part: float(text.count(to_text(part)) if part else len(text) + 1))),
    "strlen": (1, 1, string_function(lambda text: float(len(text)))),
    "substr": (3, 3, string_function(substr)),
    "format": (1, 50, string_function(format_template)),
    "split": (1, 3, string_function(split_text)),
    "to_number": (1, 1, to_number),
    "to_str": (1, 1, string_function(lambda text: text)),
    "timefmt": (1, 2, timefmt),
    "parsetime": (2, 2, string_function(parsetime)),
    "geodistance": (2, 4, geodistance),
    "minute": (1, 1, time_floor_function(60)),
    "hour": (1, 1, time_floor_function(3600)),
    "day": (1, 1, time_floor_function(86_400)),
    "month": (1, 1, datetime_function(lambda t: datetime(t.year, t.month, 1, tzinfo=UTC).timestamp())),
    "dayofweek": (1, 1, datetime_function(lambda t: t.isoweekday() % 7)),
    "dayofmonth": (1, 1, datetime_function(lambda t: t.day)),
    "dayofyear": (1, 1, datetime_function(lambda t: t.timetuple().tm_yday - 1)),
    "monthofyear": (1, 1, datetime_function(lambda t: t.month - 1)),
    "year": (1, 1, datetime_function(lambda t: t.year)),
}


# ---- parsing ----


class Parser:
    """Parses one expression, and collects the fields that it reads. Raises QueryError."""

    def __init__(self, text: str) -> None:
        self.text, self.at, self.depth = text, 0, 0
        self.fields: dict[str, None] = {}  # in the order in which they are read
        self.kind, self.token = "", ""
        self.next_token()

    def next_token(self) -> None:
        found = TOKEN.match(self.text, self.at)
        if found and found.lastgroup:
            self.kind, self.token, self.at = found.lastgroup, found[found.lastgroup], found.end()
        elif self.text[self.at :].strip():
            self.raise_syntax_error()
        else:
            self.kind = self.token = ""

    def raise_syntax_error(self) -> None:
        raise QueryError(f"Syntax error at offset {self.at} near '{self.text[self.at : self.at + 12]}'")

    def parse_all(self) -> Expression:
        found = self.parse_binary(0)
        if self.kind:
            self.raise_syntax_error()
        return found

    def parse_binary(self, level: int) -> Expression:
        if level == len(BINARY):
            return self.parse_unary()
        operands, signs = [self.parse_binary(level + 1)], list[str]()
        while self.kind == "sign" and self.token in BINARY[level]:
            signs.append(self.token)
            self.next_token()
            operands.append(self.parse_binary(level + 1))
        return Expression("chain", arguments=tuple(operands), signs=tuple(signs)) if signs else operands[0]

    def parse_unary(self) -> Expression:
        self.depth += 1
        if self.depth > DEPTH_MAX:
            raise QueryError(f"ERR an expression may nest at most {DEPTH_MAX} levels")
        sign = self.token if self.kind == "sign" else ""
        if sign in ("!", "-"):
            self.next_token()
            found = Expression("call", sign, arguments=(self.parse_unary(),))
        else:
            found = self.parse_atom()
        self.depth -= 1
        return found

    def parse_atom(self) -> Expression:
        kind, token = self.kind, self.token
        self.next_token()
        if kind == "number":
            constant = float(token)
            if constant >= 2**53 and WHOLE.fullmatch(token):
                constant = ExactInteger(constant)
                constant.whole = int(token)
            return Expression("constant", value=constant)
        if kind == "text":
            return Expression("constant", value=re.sub(r"\\(.)", r"\1", token[1:-1]))
        if kind == "field":
            name = re.sub(r"\\(.)", r"\1", token)
            self.fields[name] = None
            return Expression("field", name)
        if kind == "name":
            return self.parse_call(token.lower())
        if token.lower() == "null":
            return Expression("constant")
        if token != "(":
            self.raise_syntax_error()
        inside = self.parse_binary(0)
        self.expect(")")
        return inside

    def parse_call(self, name: str) -> Expression:
        arguments = list[Expression]()
        self.expect("(")
        while self.token != ")" or self.kind != "sign":
            arguments.append(self.parse_binary(0))
            if self.token != ")":
                self.expect(",")
        self.expect(")")
        if name not in FUNCTIONS:
            raise QueryError(f"Unknown function name '{name[:64]}'")
        least, most, _ = FUNCTIONS[name]
        if not least <= len(arguments) <= most:
            raise QueryError(f"Invalid arguments for function '{name}'")
        return Expression("call", name, arguments=tuple(arguments))

    def expect(self, sign: str) -> None:
        if self.token != sign:
            self.raise_syntax_error()
        self.next_token()


def parse(text: str) -> tuple[Expression, list[str]]:
    """Parses an expression, and returns it with the fields that it reads."""
    parser = Parser(text)
    return parser.parse_all(), [*parser.fields]
