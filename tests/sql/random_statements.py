"""Random typed statements, as trees that can shrink. Their outcomes in PostgreSQL do not depend on its plans.

An expression that can fail stands only where SQL defines for which rows it is computed: at the top of a selected or
assigned value, below the guards around it. Every order is total, and a number becomes a text only at a fixed scale.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

# Constructs with a known difference. No form that contains one of these texts is generated.
LEFT_OUT = (
    "mode()",  # with a subquery as its value, duckdb fails with an internal error
    "greatest({T}, {string})",  # a char(n) that equals the string loses its padding
)


class Column(NamedTuple):
    """The column of a kind, in each table."""

    name: str
    sql_type: str
    values: str  # the texts of its values, which also serve as constants


COLUMNS = {
    "int": Column("i", "integer", "1; 0; -3; 1; 2; 10; -1"),
    "small": Column("h", "smallint", "1; 0; -7; 100; 2"),
    "big": Column("n", "bigint", "1; 0; -2; 3000000000; 7"),
    "num": Column("p", "numeric(8, 2)", "1.5; 0.0; -2.25; 12.05; -0.5; 1.015; 0.125"),
    "float": Column("f", "double precision", "0.5; 0; -1.5; 2.5; 8"),
    "text": Column("s", "text", "a; ; Ab c; 12; €_% ; -4; a,b"),
    "char": Column("c", "char(3)", "a; ; Ab; 12; abc; €"),
    "enum": Column("e", "urgency", "low; medium; high; low"),
    "bool": Column("b", "boolean", "true; false"),
    "date": Column("d", "date", "2024-02-29; 2023-01-01; 1969-12-31; 2024-12-30; 2021-01-03"),
    "time": Column("t", "timestamp", "2024-03-31 12:00; 2023-01-01; 1969-07-20 20:17:40.5; 2024-01-31 23:59:59"),
    "zoned": Column("m", "timestamptz", "2024-03-30 12:00+01; 2022-12-31 23:00+00; 2024-10-26 22:30:00.25+00"),
    "span": Column("v", "interval", "1 day; 0; -1 mon 2 hours; 25 hours; 1 mon; 90 min; 1 day -1 hour"),
    "json": Column("j", "jsonb", """{"a": 1, "b": [2]}; []; "a"; [1, null]; {"a": null}; 2; {"a": {"b": "x"}}; null"""),
    "ints": Column("a", "integer[]", "{1,2}; {}; {3,NULL}; {0}; {2,2,1}"),
}
BARE_KINDS = ("int", "num", "bool")  # their constants need no quotes and no cast


def value_text(kind: str, index: int) -> str:
    values = COLUMNS[kind].values.split("; ")
    return values[index % len(values)]


def table_text(name: str, rows: dict[int, int]) -> str:
    """`rows` has the position in the columns' values for each id. A further row has only NULLs."""
    columns = ", ".join(f"{column.name} {column.sql_type}" for column in COLUMNS.values())
    values = [(id_, *(value_text(kind, index) for kind in COLUMNS)) for id_, index in rows.items()]
    return f"""CREATE TABLE {name} (id int PRIMARY KEY, {columns}); CREATE INDEX ON {name} (i);
        INSERT INTO {name} VALUES {", ".join(map(repr, values))}; INSERT INTO {name} (id) VALUES (5)"""


SETUP = [
    "SET TimeZone = 'Europe/Berlin'",
    "DROP TABLE IF EXISTS x, y, z; DROP TYPE IF EXISTS urgency",
    "CREATE TYPE urgency AS ENUM ('low', 'medium', 'high')",
    table_text("x", {1: 0, 2: 1, 3: 2, 4: 3}),
    table_text("y", {1: 0, 2: 4, 3: 5, 6: 6}),
]

# In a form, {kind} is a new expression, {kind:1} the same one at each place, {T} one of any single kind, {string} a
# constant of that kind without a type, and {a|b} a choice of texts. These forms cannot fail.
FORMS = {
    "T": """CASE WHEN {bool} THEN {T} ELSE {T} END; CASE WHEN {bool} THEN {T} WHEN {bool} THEN {T} END;
        CASE {int} WHEN {int} THEN {T} ELSE {T} END; coalesce({T}, {T}); nullif({T}, {T}); {greatest|least}({T}, {T});
        {coalesce|nullif}({T}, {string}); greatest({T}, {string});
        CASE WHEN {bool} THEN {string} ELSE {T} END""",
    "int": """({int} {+|-|*} {int}); (- {int}); abs({int}); ({int} {/|%} nullif({int}, 0)); length({text});
        CASE WHEN {int:1} <> 0 THEN {int} / {int:1} END; CASE WHEN {text:1} ~ '^-?[0-9]{1,4}$' THEN {text:1}::int END;
        CASE WHEN jsonb_typeof({json:1}) = 'array' THEN jsonb_array_length({json:1}) END; {bool}::int;
        strpos({text}, {text}); ascii({text}); octet_length({text}); length({char}); ({date} - {date});
        cardinality({ints}); array_length({ints}, 1); ({ints})[{int}]; array_position({ints}, {int});
        ({int} & {int}); ({big} % 100)::int; ({num} % 100)::int; gcd({int}, {int});
        ({small} {+|*} {int}); coalesce({small}, {int}); mod({int}, nullif({int}, 0))""",
    "small": "({small} {+|-} {small}); ({int} % 100)::smallint; abs({small}); ({small} / nullif({small}, 0::int2))",
    "big": """{coalesce|least}({int}, {big}); {int}::bigint; ({big} {+|-} {int}); ({big} {/|%} nullif({int}, 0));
        ({big} - {big});
        {float}::bigint""",
    "num": """{int}::numeric; {big}::numeric; ({num} {+|-} {num}); ({num} {+|*} {int}); round({num} * {num}, 3);
        {round|trunc}({num}, {0|1|-1}); {abs|ceil|floor|sign|round}({num}); round({num} / nullif({num}, 0), 4);
        ({num} % nullif({num}, 0)); coalesce({int}, {num}); round(power({num} % 10, {2|3}), 4);
        extract({year|month|day|dow|doy|week|quarter|isoyear|isodow|epoch|century} FROM {date});
        extract({hour|minute|second|milliseconds|epoch|decade} FROM {time});
        extract({month|day|hour|epoch} FROM {span});
        CASE WHEN jsonb_typeof({json:1}) = 'number' THEN {json:1}::numeric END; div({num}, nullif({num}, 0));
        extract({hour|day|epoch|timezone} FROM {zoned}); {float}::numeric; {num}::text::numeric;
        greatest({big}, {num})""",
    "float": """{int}::float8; ({float} {+|-|*} {float}); ({float} {+|*} {int}); ({float} / 4);
        {abs|ceil|floor|round|trunc|sign}({float}); date_part('{day|dow|hour|year}', {time});
        coalesce({int}, {float}); {num}::int::float8; {small}::real::float8""",
    "text": """({text} || {text}); ({text} || {int}); {char}::text; ({char} || {text}); {upper|lower}({text});
        {btrim|ltrim|rtrim|reverse|md5|initcap}({text}); btrim({text}, {text});
        {left|right|substr}({text}, {int}); substr({text}, {int}, abs({int})); {lpad|rpad}({text}, {int} % 9, {text});
        {replace|translate}({text}, {text}, {text}); split_part({text}, {text}, {1|2|-1}); repeat({text}, {int} % 3);
        concat({text}, {int}, {bool}); concat({char}, {date}); concat_ws({text}, {text}, {int}); {int}::text;
        {bool}::text; {date}::text; {time}::text; {span}::text; {json}::text; {ints}::text; {text}::varchar(2)::text;
        {num}::numeric(30, 2)::text; ({json} ->> {'a'|0|-1}); ({json} #>> '{a,b}'); jsonb_typeof({json});
        array_to_string({ints}, ','); array_to_string({ints}, {text}, '*'); format('%s-%s', {text}, {int});
        to_char({time}, '{YYYY-MM-DD|HH24:MI:SS|Dy Mon|HH12 AM|IYYY IW|FMDD Month}'); substring({text} FROM '[a-z]+');
        regexp_replace({text}, '{[a-z]|^.| +|(.)$}', '{-|}'{|, 'g'|, 'i'}); {enum}::text; {zoned}::text;
        to_char({zoned}, 'DD HH24'); ({text} || {enum}); coalesce({text}, {char}); ({text} || {date})""",
    "char": "{text}::char(3); {int}::text::char(3)",
    "enum": "{enum}::text::urgency",
    "bool": """({T} {=|<|>=} {string}); ({T} {|NOT }IN ({string}, {string}{|, NULL})); ({zoned} {=|<} {date});
        ({T} {=|<>|<|>=} {T}); ({T} IS {|NOT }NULL); ({T} IS {|NOT }DISTINCT FROM {T});
        ({T} {|NOT }IN ({T}, {T})); ({T} {|NOT }BETWEEN {T} AND {T}); ({bool} AND {bool}); ({bool} OR {bool});
        (NOT {bool}); ({bool} IS {TRUE|NOT TRUE|FALSE|UNKNOWN}); ({int} {=|<} {num}); ({big} {=|>} {float});
        ({date} {=|<} {time}); ({char} {=|<} {text}); (({int}, {text}) {=|<>|<|>=} ({int}, {text}));
        ({text} {LIKE|NOT LIKE|ILIKE} '{a%|_|%b%|%\\_%|}'); ({char} LIKE '{a|a%|___}'); starts_with({text}, {text});
        ({text} {~|~*|!~} '{^a|b.|[0-9]$}'); ({int} {= ANY|<> ALL|> ANY|<= ALL} ({ints}::int[]));
        ({ints} {@>|<@|&&} {ints});
        ({json} {@>|<@} {json}); ({json} ? {text})""",
    "date": """({date} {+|-} {int}); {time}::date; {zoned}::date; {date}::text::date;
        make_date(2024, {1|12}, abs({int} % 28) + 1);
        to_date('{01.02.69|31.12.70|28.02.24}', 'DD.MM.YY')""",
    "time": """{date}::timestamp; ({time} {+|-} {span}); ({date} {+|-} {span});
        date_trunc('{year|quarter|month|week|day|hour|second}', {time});
        ({time} AT TIME ZONE 'UTC' AT TIME ZONE '{Asia/Tokyo|America/New_York}'); {zoned}::timestamp;
        ({zoned} AT TIME ZONE 'UTC'); {coalesce|greatest}({date}, {time})""",
    "zoned": """{date}::timestamptz; {time}::timestamptz; ({zoned} {+|-} {span}); ({time} AT TIME ZONE 'Asia/Tokyo');
        date_trunc('{month|day|hour}', {zoned}); coalesce({time}, {zoned}); to_timestamp({int})""",
    "span": """({span} {+|-} {span}); (- {span}); ({span} * ({int} % 5)); ({span} / {2|4}); ({time} - {time});
        ({zoned} - {zoned}); age({time}, {time}); make_interval(days => {int}); date_trunc('{day|hour}', {span})""",
    "json": """to_jsonb({int}); to_jsonb({text}); to_jsonb({bool}); to_jsonb({ints}); to_jsonb({date});
        to_jsonb({time});
        ({json} -> {'a'|'b'|0|-1}); ({json} #> '{a}'); jsonb_build_object('a', {json}, 'b', {int}); ({json} || {json});
        jsonb_build_array({text}, {json}); jsonb_strip_nulls({json}); to_jsonb({zoned}); to_jsonb({enum});
        CASE WHEN jsonb_typeof({json:1}) = 'object' THEN jsonb_set({json:1}, '{a}', {json}) END;
        CASE WHEN jsonb_typeof({json:1}) IN ('object', 'array') THEN {json:1} - 'a' END""",
    "ints": """ARRAY[{int}, {int}]; ({ints} || {ints}); ({ints} || {int}); array_{append|remove}({ints}, {int});
        array_prepend({int}, {ints}); ({ints})[{int}:{int}]""",
}
FAILING_FORMS = {
    "int": """({int} {/|%} {int}); {text}::int; {big}::int; {int}::smallint::int; ({int} * 1000000000);
        jsonb_array_length({json}); ({int} + 2147483646)""",
    "big": "({big} * {big} * {big}); ({big} / {int})",
    "num": "round({num} / {num}, 4); {num}::numeric(3, 2); {text}::numeric; ({num} % {num})",
    "float": "({float} / {float}); sqrt({float}); ln({float}); {text}::float8",
    "text": "substr({text}, {int}, {int}); split_part({text}, ' ', {int})",
    "bool": "{text}::boolean",
    "date": "make_date(2023, {int}, {int})",
    "json": "{text}::jsonb; jsonb_build_object({text}, {int}); ({json} - 'a')",
}
# {order} is a total order of the rows, and {filter} may be a FILTER clause.
AGGREGATES = {
    "int": "{min|max}({int}){filter}; bit_{and|or}({int}){filter}",
    "big": "count(*){filter}; count({T}){filter}; sum({int}){filter}; {min|max}({big}){filter}",
    "num": """sum({big}){filter}; {sum|min|max}({num}){filter}; round(avg({num}){filter}, 4);
        round(avg({int}){filter}, 4)""",
    "float": "{sum|min|max}({float}){filter}",
    "text": "{min|max}({text}){filter}",
    "bool": "{bool_and|bool_or|every}({bool}){filter}",
    "date": "{min|max}({date}){filter}",
    "time": "{min|max}({time}){filter}",
    "zoned": "{min|max}({zoned}){filter}",
    "enum": "{min|max}({enum}){filter}",
    "small": "{min|max}({small}){filter}",
    "span": "sum({span}){filter}",
}
PLAIN_AGGREGATES = {  # these take no OVER
    "int": "percentile_disc(0.5) WITHIN GROUP (ORDER BY {int}){filter}; mode() WITHIN GROUP (ORDER BY {int}){filter}",
    "big": "count(DISTINCT {T}){filter}; sum(DISTINCT {int}){filter}; sum({int} / {int:1}) FILTER (WHERE {int:1} <> 0)",
    "float": "percentile_cont(0.25) WITHIN GROUP (ORDER BY {float}){filter}",
    "text": "string_agg({text}, ',' ORDER BY {order}){filter}",
    "json": """jsonb_agg({json} ORDER BY {order}){filter}; jsonb_agg({text} ORDER BY {order}){filter};
        jsonb_object_agg({text:1}, {int} ORDER BY {order}) FILTER (WHERE {text:1} IS NOT NULL)""",
    "ints": "array_agg({int} ORDER BY {order}){filter}; array_agg(DISTINCT {int:1} ORDER BY {int:1}){filter}",
}
FRAMES = "{UNBOUNDED PRECEDING|1 PRECEDING|CURRENT ROW} AND {CURRENT ROW|1 FOLLOWING|UNBOUNDED FOLLOWING}"
EXCLUSIONS = "{||| EXCLUDE CURRENT ROW| EXCLUDE TIES| EXCLUDE GROUP}"
WINDOWS = f"""; ORDER BY {{key}}; ORDER BY {{order}} ROWS BETWEEN {FRAMES}{EXCLUSIONS};
    ORDER BY {{int}}{{| DESC}} {{RANGE|GROUPS}} BETWEEN {FRAMES}{EXCLUSIONS}"""
WINDOW_CALLS = {
    "T": f"""{{lag|lead}}({{T}}) OVER ({{partition}}ORDER BY {{order}});
        {{lag|lead}}({{T}}, {{0|2|-1}}, {{T}}) OVER ({{partition}}ORDER BY {{order}});
        {{first|last}}_value({{T}}) OVER ({{partition}}ORDER BY {{order}} ROWS BETWEEN {FRAMES});
        nth_value({{T}}, 2) OVER ({{partition}}ORDER BY {{order}})""",
    "int": "ntile({2|3}) OVER ({partition}ORDER BY {order})",
    "big": "row_number() OVER ({partition}ORDER BY {order}); {rank|dense_rank}() OVER ({partition}ORDER BY {key})",
}
PLACEHOLDER = re.compile(
    r"\{(T|string|order|key|filter|partition|" + "|".join(COLUMNS) + r")(:1)?\}|\{([^{}]*\|[^{}]*)\}"
)
# Equal intervals may be spelled differently, and it is undefined which one stands for a group.
KEY_KINDS = [kind for kind in COLUMNS if kind != "span"]
IN_ORDER = " /* in order */"  # ends a query whose rows are compared in their order
WRITTEN_TABLE = "DROP TABLE IF EXISTS z; DROP SEQUENCE IF EXISTS serials; CREATE SEQUENCE serials"


class Term(NamedTuple):
    """A part of a statement. Any term of the same kind can stand in its place, and an "optional" one can be dropped."""

    kind: str
    parts: tuple[Term | str, ...]

    def __str__(self) -> str:
        return "".join(map(str, self.parts))

    def descendants(self) -> Iterator[Term]:
        for part in self.parts:
            if isinstance(part, Term):
                yield part
                yield from part.descendants()

    def replaced(self, old: Term, new: Term) -> Term:
        """Replaces all equal terms, so that a guard and a key of GROUP BY still match their uses."""
        if self == old:
            return new
        return Term(self.kind, tuple(part if isinstance(part, str) else part.replaced(old, new) for part in self.parts))

    def simpler_terms(self) -> list[Term]:
        if self.kind == "optional":
            return [optional()] if self.parts else []
        if self.kind == "clause" or all(isinstance(part, str) for part in self.parts):
            return []
        inner = dict.fromkeys(term for term in self.descendants() if term.kind == self.kind)
        constants = [constant(self.kind, index) for index in (0, 1) if self.kind in COLUMNS]
        return [*sorted(inner, key=lambda term: len(str(term))), *constants]


def clause(*parts: Term | str) -> Term:
    return Term("clause", parts)


def optional(*parts: Term | str) -> Term:
    return Term("optional", parts)


def constant(kind: str, index: int) -> Term:
    text = value_text(kind, index)
    if kind in BARE_KINDS:
        return Term(kind, (f"({text})" if text.startswith("-") else text,))
    return Term(kind, (f"'{text}'::{COLUMNS[kind].sql_type}",))


def forms_in(text: str) -> list[str]:
    forms = (form.strip() for form in text.split(";"))
    return [form for form in forms if not any(construct in form for construct in LEFT_OUT)]


class Scope(NamedTuple):
    """What an expression may use: the columns of `aliases`, or else the terms that `leaf` makes."""

    aliases: tuple[str, ...] = ()
    has_subqueries: bool = False
    leaf: Callable[[str], Term] | None = None
    outer_aliases: tuple[str, ...] = ()


class Generator:
    """Makes a script: a term whose parts are statements."""

    def __init__(self, random_: random.Random) -> None:
        self.random = random_
        self.alias_count = 0

    def script(self) -> Term:
        return self.write_script() if self.chance(0.03) else self.query_script()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def maybe(self, probability: float, *parts: Term | str) -> Term:
        return optional(*parts) if self.chance(probability) else optional()

    def any_kind(self) -> str:
        return self.random.choice([*COLUMNS, "int", "text", "num"])

    def any_index(self) -> int:
        return self.random.randrange(1_000)

    def new_alias(self) -> str:
        self.alias_count += 1
        return f"t{self.alias_count}"

    # ---- expressions ----

    def fill(self, kind: str, forms: str, scope: Scope, depth: int, any_kind: str = "") -> Term:
        """Picks one of the forms, and fills its placeholders."""
        form, any_kind = self.random.choice(forms_in(forms)), any_kind or self.any_kind()
        parts, shared, position = list[Term | str](), dict[str, Term](), 0
        for match in PLACEHOLDER.finditer(form):
            parts.append(form[position : match.start()])
            position = match.end()
            if match[3] is not None:
                parts.append(self.random.choice(match[3].split("|")))
            elif match[1] == "string":
                parts.append(f"'{value_text(any_kind, self.any_index())}'")
            else:
                if not match[2] or match[0] not in shared:
                    shared[match[0]] = self.placeholder(any_kind if match[1] == "T" else match[1], scope, depth)
                parts.append(shared[match[0]])
        return Term(kind, (*parts, form[position:]))

    def placeholder(self, name: str, scope: Scope, depth: int) -> Term:
        match name:
            case "filter":
                return self.maybe(0.3, " FILTER (WHERE ", self.expression("bool", scope, depth), ")")
            case "partition":
                return self.maybe(0.5, "PARTITION BY ", self.expression(self.any_kind(), scope, depth), " ")
            case "key":
                key = self.key(self.any_kind(), scope, depth)
                return clause(key, self.random.choice(["", " DESC", " NULLS FIRST", " DESC NULLS LAST"]))
            case "order":
                identifiers = ", ".join(f"{alias}.id" for alias in scope.aliases)
                return clause(self.maybe(0.5, self.placeholder("key", scope, depth), ", "), identifiers)
        return self.expression(name, scope, depth)

    def key(self, kind: str, scope: Scope, depth: int) -> Term:
        """An expression that is no bare constant, which ORDER BY and GROUP BY would take for a position."""
        term = self.expression(kind, scope, depth)
        return term if "." in re.sub(r"\d\.\d", "", str(term)) else self.column(kind, scope)

    def column(self, kind: str, scope: Scope) -> Term:
        alias = self.random.choice(scope.aliases * 2 + scope.outer_aliases)
        name = "id" if kind == "int" and self.chance(0.2) else COLUMNS[kind].name
        return Term(kind, (f"{alias}.{name}" if alias else name,))

    def literal(self, kind: str) -> Term:
        if self.chance(0.08):
            return Term(kind, (f"NULL::{COLUMNS[kind].sql_type}",))
        return constant(kind, self.any_index())

    def expression(self, kind: str, scope: Scope, depth: int) -> Term:
        """It cannot fail."""
        if depth <= 0 or self.chance(0.2):
            if self.chance(0.25) or not (scope.leaf or scope.aliases):
                return self.literal(kind)
            return scope.leaf(kind) if scope.leaf else self.column(kind, scope)
        if scope.has_subqueries and self.chance(0.08):
            return self.subquery(kind, scope, depth - 1)
        if self.chance(0.25):
            return self.fill(kind, FORMS["T"], scope, depth - 1, kind)
        return self.fill(kind, FORMS[kind], scope, depth - 1)

    def value(self, kind: str, scope: Scope, depth: int) -> Term:
        """It may fail, for the rows that its guards let through."""
        if kind not in FAILING_FORMS or not scope.aliases or self.chance(0.8):
            return self.expression(kind, scope, depth)
        failing = self.fill(kind, FAILING_FORMS[kind], scope._replace(has_subqueries=False), min(depth - 1, 1))
        if scope.has_subqueries and self.chance(0.2):
            failing = Term(kind, ("(SELECT ", failing, ")"))
        if self.chance(0.3):
            return failing
        if self.chance(0.3):
            return Term(kind, ("coalesce(", self.column(kind, scope), ", ", failing, ")"))
        return Term(kind, ("CASE WHEN ", self.expression("bool", scope, 1), " THEN ", failing, " END"))

    def subquery(self, kind: str, outer: Scope, depth: int) -> Term:
        alias = self.new_alias()
        own, inner = Scope((alias,)), Scope((alias,), True, outer_aliases=outer.aliases)
        condition = self.maybe(0.8, " WHERE ", self.link(alias, inner, depth))
        source = clause(f" FROM {self.random.choice('xy')} {alias}", condition)
        if kind == "bool" and self.chance(0.3):
            return Term(kind, (self.random.choice(["(EXISTS", "(NOT EXISTS"]), " (SELECT 1", source, "))"))
        if kind == "bool" and self.chance(0.7):
            compared, operator = self.any_kind(), self.random.choice(["IN", "NOT IN", "> ANY", "<= ALL"])
            left, right = self.expression(compared, outer, depth), self.expression(compared, inner, depth)
            return Term(kind, ("(", left, f" {operator} (SELECT ", right, source, "))"))
        if kind == "ints" and self.chance(0.5):
            return Term(kind, ("ARRAY(SELECT ", self.expression("int", inner, depth), source, f" ORDER BY {alias}.id)"))
        if self.chance(0.5):
            return Term(kind, ("(SELECT ", self.aggregate(kind, own, depth), source, " HAVING count(*) >= 0)"))
        order = self.placeholder("order", own, 0)
        return Term(kind, ("(SELECT ", self.expression(kind, inner, depth), source, " ORDER BY ", order, " LIMIT 1)"))

    def link(self, alias: str, scope: Scope, depth: int, needs_equality: bool = False) -> Term:
        """A condition between a table and the others, which is mostly an equality."""
        others = tuple(other for other in scope.aliases + scope.outer_aliases if other != alias)
        if not needs_equality and (not others or self.chance(0.3)):
            return self.expression("bool", scope, depth + 1)
        kind = self.random.choice(["int", self.any_kind()])
        left, right = self.key(kind, Scope((alias,)), depth), self.key(kind, Scope(others), 0)
        return clause(left, " = ", right, self.maybe(0.3, " AND ", self.expression("bool", scope, 1)))

    def aggregate(self, kind: str, scope: Scope, depth: int) -> Term:
        forms = [table[kind] for table in (AGGREGATES, PLAIN_AGGREGATES) if kind in table]
        return self.fill(kind, ";".join(forms), scope, depth) if forms else self.literal(kind)

    def window_call(self, kind: str, scope: Scope) -> Term:
        if kind in AGGREGATES and self.chance(0.5):
            window = f"{{filter}} OVER ({{partition}}{self.random.choice(forms_in(WINDOWS))})"
            return self.fill(kind, AGGREGATES[kind].replace("{filter}", window), scope, 1)
        if kind in WINDOW_CALLS and self.chance(0.6):
            return self.fill(kind, WINDOW_CALLS[kind], scope, 1)
        return self.fill(kind, WINDOW_CALLS["T"], scope, 1, kind)

    # ---- queries ----

    def table(self, alias: str, earlier: tuple[str, ...] = ()) -> Term:
        """A table, or a subquery with the same columns of which one is computed."""
        name = Term("table", (self.random.choice("xy"),))
        if self.chance(0.8):
            return clause(name, f" {alias}")
        kind, inner = self.any_kind(), self.new_alias()
        scope = Scope((inner,), outer_aliases=earlier)
        kept = ", ".join(f"{inner}.{column.name}" for other, column in COLUMNS.items() if other != kind)
        computed = clause(self.expression(kind, scope, 1), f" AS {COLUMNS[kind].name}")
        condition = self.maybe(0.5, " WHERE ", self.link(inner, scope, 0))
        limit = self.maybe(0.3, " ORDER BY ", self.placeholder("order", Scope((inner,)), 0), " LIMIT 2")
        start = f"{'LATERAL ' if earlier else ''}(SELECT {inner}.id, {kept}, "
        return clause(Term("table", (start, computed, " FROM ", name, f" {inner}", condition, limit, ")")), f" {alias}")

    def source(self) -> tuple[Term, Scope]:
        """FROM and WHERE."""
        aliases: tuple[str, ...] = (self.new_alias(),)
        parts = [self.table(aliases[0])]
        while len(aliases) < 3 and self.chance(0.3):
            join, alias = (
                self.random.choice(["JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]),
                self.new_alias(),
            )
            table = self.table(alias, aliases if join in ("JOIN", "LEFT JOIN") else ())
            aliases += (alias,)
            condition = self.link(alias, Scope(aliases), 1, needs_equality=join == "FULL JOIN")
            parts.append(optional(f" {join} ", table, " ON ", condition))
        scope = Scope(aliases, has_subqueries=True)
        return clause(" FROM ", *parts, self.maybe(0.4, " WHERE ", self.expression("bool", scope, 2))), scope

    def select_list(self, item: Callable[[str], Term]) -> Term:
        items = [optional(", ", item(self.any_kind())) for _ in range(self.random.randint(1, 3))]
        return clause(*items)

    def plain_query(self) -> Term:
        source, scope = self.source()
        if self.chance(0.7):
            items = self.select_list(lambda kind: self.value(kind, scope, 3))
            return clause(f"SELECT {scope.aliases[0]}.id", items, source)
        items = self.select_list(lambda kind: self.expression(kind, scope, 2))
        order = self.placeholder("order", scope, 2)
        limit = self.maybe(0.6, f" LIMIT {self.random.randint(1, 4)} OFFSET {self.random.randint(0, 2)}")
        return clause(f"SELECT {scope.aliases[0]}.id", items, source, " ORDER BY ", order, limit, IN_ORDER)

    def grouped_query(self) -> Term:
        source, scope = self.source()
        rows = scope._replace(has_subqueries=False)
        key = self.key(self.random.choice(KEY_KINDS), rows, 1)
        grouping = self.random.choice(["", "", "({})", "({})", "({})", "ROLLUP ({})"])

        def leaf(kind: str) -> Term:
            return key if grouping and kind == key.kind and self.chance(0.5) else self.aggregate(kind, scope, 1)

        groups = Scope(leaf=leaf)
        items = self.select_list(lambda kind: self.expression(kind, groups, self.random.randint(0, 1)))
        having = self.maybe(0.3, " HAVING ", self.expression("bool", groups, 1))
        if not grouping:
            return clause("SELECT count(*)", items, source, having)
        group_by = clause(" GROUP BY ", grouping.partition("{")[0], key, ")")
        return clause("SELECT count(*)", optional(", ", key), items, source, group_by, having)

    def window_query(self) -> Term:
        source, scope = self.source()
        calls = Scope(leaf=lambda kind: self.window_call(kind, scope._replace(has_subqueries=False)))
        items = self.select_list(lambda kind: self.expression(kind, calls, self.random.randint(0, 1)))
        return clause(f"SELECT {scope.aliases[0]}.id", items, source)

    def set_query(self) -> Term:
        kind = self.random.choice(KEY_KINDS)

        def branch() -> Term:
            source, scope = self.source()
            return clause("SELECT ", self.maybe(0.3, "DISTINCT "), self.expression(kind, scope, 2), source)

        operator = self.random.choice(["UNION", "INTERSECT", "EXCEPT"]) + self.random.choice([" ", " ALL "])
        return clause(branch(), optional(" ", operator, branch()))

    def query_script(self) -> Term:
        makers = [self.plain_query, self.grouped_query, self.window_query, self.set_query]
        return clause(self.random.choices(makers, [5, 3, 2, 1])[0]())

    # ---- writes ----

    def written_table(self, kinds: list[str]) -> Term:
        """The table z has the columns of x, so the same expressions apply. Those of `kinds` are written."""
        columns = list[Term]()
        for kind, (name, sql_type, _) in COLUMNS.items():
            default = self.maybe(0.6 * (kind in kinds), " DEFAULT (", self.expression(kind, Scope(), 2), ")")
            columns.append(clause(f", {name} {sql_type}", default, self.maybe(0.1 * (kind in kinds), " NOT NULL")))
        row = Scope(leaf=lambda kind: Term(kind, (COLUMNS[kind].name,)) if kind in kinds else self.literal(kind))
        kind = self.random.choice(kinds)
        generated = clause(
            f", g {COLUMNS[kind].sql_type} GENERATED ALWAYS AS (", self.expression(kind, row, 2), ") STORED"
        )
        check = clause(", CHECK (id < 3 OR ", self.expression("bool", row, 2), ")")
        start = "CREATE TABLE z (serial bigint DEFAULT nextval('serials'), id int PRIMARY KEY"
        return clause(start, *columns, self.maybe(0.3, generated), self.maybe(0.5, check), ")")

    def assigned(self, kind: str, scope: Scope) -> Term:
        if self.chance(0.1):
            return clause("DEFAULT")
        is_number = kind in ("int", "big", "num") and self.chance(0.3)
        return self.expression(self.random.choice(["int", "num", "float"]) if is_number else kind, scope, 2)

    def write(self, kinds: list[str]) -> Term:
        kinds = self.random.sample(kinds, self.random.randint(1, 2))
        names = ", ".join(COLUMNS[kind].name for kind in kinds)
        target, identifier = Scope(("z",), has_subqueries=True), self.random.randint(1, 7)
        returning = self.maybe(0.4, " RETURNING z.id, ", self.expression(self.any_kind(), Scope(("z",)), 2))
        condition = self.random.choice([clause(f"z.id = {identifier}"), self.expression("bool", target, 2)])

        def assignments(scope: Scope) -> Term:
            first, *rest = (clause(f"{COLUMNS[kind].name} = ", self.assigned(kind, scope)) for kind in kinds)
            return clause(" SET ", first, *(optional(", ", assignment) for assignment in rest))

        update = clause(" ON CONFLICT (id) DO UPDATE", assignments(Scope(("z", "excluded"))))
        conflict = self.maybe(0.7, self.random.choice([clause(" ON CONFLICT DO NOTHING"), update]))
        match self.random.choice(["values", "values", "select", "update", "update", "join", "delete"]):
            case "values":
                values = (clause(", ", self.assigned(kind, Scope())) for kind in kinds)
                return clause(f"INSERT INTO z (id, {names}) VALUES ({identifier}", *values, ")", conflict, returning)
            case "select":
                values = (clause(", ", self.value(kind, Scope(("x",), True), 2)) for kind in kinds)
                start = f"INSERT INTO z (id, {names}) SELECT x.id + {identifier // 3}"
                return clause(start, *values, " FROM x ORDER BY x.id", conflict, returning)
            case "update":
                return clause("UPDATE z", assignments(target), self.maybe(0.8, " WHERE ", condition), returning)
            case "join":
                return clause("UPDATE z", assignments(Scope(("z", "y"))), " FROM y WHERE y.id = z.id", returning)
        return clause("DELETE FROM z WHERE ", condition, returning)

    def write_script(self) -> Term:
        kinds = self.random.sample([*COLUMNS], 3)
        names = ", ".join(COLUMNS[kind].name for kind in kinds[1:])
        load = f"INSERT INTO z (id, {names}) SELECT id, {names} FROM x WHERE id < 5 ORDER BY id"
        statements: list[Term | str] = [load, *(self.write(kinds) for _ in range(3)), "BEGIN"]
        for _ in range(3):
            statements += ["SAVEPOINT s", *(self.write(kinds) for _ in range(self.random.randint(1, 2)))]
            statements += self.random.choice([["ROLLBACK TO s"], ["RELEASE s", "ROLLBACK TO s"], ["RELEASE s"]])
            statements.append("SELECT * FROM z")
        statements.append(self.random.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
        if self.chance(0.3):
            old, new = self.random.choice(kinds), self.any_kind()
            using = self.expression(new, Scope(("",)), 2)
            change = f"ALTER TABLE z ALTER {COLUMNS[old].name} DROP DEFAULT, ALTER {COLUMNS[old].name} TYPE"
            statements.append(clause(f"{change} {COLUMNS[new].sql_type} USING ", using))
        ending = ["ROLLBACK", "SELECT * FROM z", "SELECT nextval('serials')"]
        return clause(clause(WRITTEN_TABLE), self.written_table(kinds), *map(optional, [*statements, *ending]))
