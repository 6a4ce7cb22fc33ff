"""Interprets the PL/pgSQL of a DO statement. Does I/O: it waits.

Each expression and each statement runs as a statement of the session. Invariant: a block with handlers undoes its
changes before one runs, and WHEN OTHERS hides no error that only this node would raise.
"""

from __future__ import annotations

import asyncio
import re
from collections import ChainMap
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import plpgsql
from workers.engines.sql.parse.kinds import Kind, kind_of
from workers.engines.sql.parse.owned_ddl import unsupported_error
from workers.engines.sql.parse.plpgsql import STATEMENT_PREFIX, Declaration, Program, condition_code, expression_text
from workers.engines.sql.parse.postgres import Tree, find_nodes, parse, walk_nodes
from workers.engines.sql.parse.scanner import Edit, apply_edits, tokens
from workers.engines.sql.session.queries import TIMED_OUT
from workers.engines.sql.session.state import SessionState, StatementResult
from workers.engines.sql.session.variables import (
    Record,
    Scope,
    Value,
    Variable,
    limited_text,
    record_field,
    row_values,
    type_title,
    with_values,
)

INFO, WARNING, ERROR = 17, 19, 21  # PostgreSQL's levels of messages
ERRCODE, MESSAGE, DETAIL, HINT = range(4)  # the options of RAISE
MESSAGES_MAX = 1_000
NEVER_CAUGHT = ("08", "40", "57", "58", "XX")  # the transaction must end
NOT_OTHERS = ("0A", "53", "54", "42601", "42883", "P0004")  # PostgreSQL might have run the statement
OTHER_KINDS = (Kind.LOCK, Kind.NOTIFY, Kind.SET_CONSTRAINTS, Kind.MAINTENANCE)  # besides those that read or change


class Jump(Exception):
    """EXIT, CONTINUE or RETURN."""

    def __init__(self, verb: str, label: str = "") -> None:
        self.verb, self.label = verb, label


class Interpreter:
    """Runs one block. Methods raise SqlError."""

    def __init__(
        self,
        state: SessionState,
        program: Program,
        run: Callable[[str], Awaitable[StatementResult]],
        roll_back_to_step: Callable[[int], Awaitable[None]],
    ) -> None:
        self._state, self._program, self._run, self._roll_back_to_step = state, program, run, roll_back_to_step
        self._scope: Scope = ChainMap({"found": Variable(Value("f", "boolean"))})
        self._row_count = 0
        self._handled: SqlError | None = None
        self._notices, self._warnings = list[str](), list[str]()
        self._began_s = asyncio.get_running_loop().time()

    async def run(self) -> StatementResult:
        for node in walk_nodes(self._program.block):
            for kind in (name.removeprefix(STATEMENT_PREFIX) for name in node if name.startswith(STATEMENT_PREFIX)):
                if kind not in HANDLERS:
                    raise unsupported_error(f"the statement {kind.upper()} in a block")
        with suppress(Jump):
            await self._run_all([self._program.block])
        return StatementResult("DO", None, notice="\n".join(self._notices), warning="\n".join(self._warnings))

    async def _run_all(self, statements: list[Tree] | None) -> None:
        for statement in statements or ():
            ((kind, fields),) = statement.items()
            await HANDLERS[kind.removeprefix(STATEMENT_PREFIX)](self, fields)

    # ---- SQL ----

    async def _execute(self, text: str) -> StatementResult:
        self._state.check_cancelled()
        if (kind := kind_of(text)) is Kind.SET_CONFIG:
            raise unsupported_error("set_config in a block")
        if not (kind.changes or kind.gives_rows or kind in OTHER_KINDS):
            raise unsupported_error(f"{parse(text).verb[:64] or 'an empty statement'} in a block")
        result = await self._run(text)
        self._add_message(self._notices, result.notice)
        self._add_message(self._warnings, result.warning)
        return result

    def _add_message(self, messages: list[str], text: str) -> None:
        if text and len(messages) <= MESSAGES_MAX:
            messages.append(text if len(messages) < MESSAGES_MAX else "further messages are left out")

    async def _execute_with_values(self, text: str) -> StatementResult:
        has_variables = not kind_of(text).defines or parse(text).kind == "CreateTableAsStmt"
        return await self._execute(with_values(text, self._scope) if has_variables else text)

    async def _query(self, text: str) -> pa.Table:
        return _rows(await self._execute_with_values(text))

    async def _evaluate(self, expression: str | Tree) -> Value:
        rows = await self._query(f"SELECT {expression if isinstance(expression, str) else expression_text(expression)}")
        if rows.num_columns != 1:
            raise SqlError("42601", f"query returned {rows.num_columns} columns")
        if rows.num_rows > 1:
            raise SqlError("21000", "query returned more than one row")
        return row_values(rows, 0)[0]

    async def _convert(self, value: Value, kind: str) -> Value:
        if value.text is None or value.type == kind or (value.type, kind.lower()) == ("numeric", "decimal"):
            return Value(value.text, kind)
        if limited := limited_text(value, kind):
            return limited
        target = "text" if kind.lower() in ("numeric", "decimal") and value.type in ("integer", "bigint") else kind
        return Value(
            row_values(_rows(await self._execute(f"SELECT CAST({value.constant} AS {target})")), 0)[0].text, kind
        )

    async def _holds(self, condition: Tree) -> bool:
        return (await self._convert(await self._evaluate(condition), "boolean")).text == "t"

    async def _integer(self, expression: Tree) -> int:
        if (text := (await self._convert(await self._evaluate(expression), "integer")).text) is None:
            raise SqlError("22004", "a bound or the step of a FOR loop cannot be null")
        return int(text)

    # ---- variables ----

    async def _declare(self, declaration: Declaration) -> None:
        name, kind, default, not_null = declaration
        source, _, attribute = (part.strip() for part in kind.partition("%"))
        value: Value | Record = {} if kind.lower() == "record" else Value(None, kind)
        if attribute.lower() == "rowtype":
            rows = await self._query(f"SELECT * FROM {source} LIMIT 0")
            value = dict(zip(rows.column_names, row_values(rows, 0), strict=True))
        elif attribute:
            table, _, column = source.rpartition(".")
            rows = await self._query(f"SELECT {column}" + f" FROM {table} LIMIT 0" * bool(table))
            value = Value(None, type_title(rows.schema.types[0]))
        first = await self._evaluate(default) if default else None
        self._scope[name] = Variable(value, not_null)
        if first is not None:
            await self._assign([name], first)

    async def _assign(self, names: list[str], value: Value) -> None:
        variable = self._scope.get(names[0])
        if variable and isinstance(variable.value, Value) and len(names) == 1:
            if value.text is None and variable.not_null:
                raise SqlError("22004", f'null value cannot be assigned to variable "{names[0]}" declared NOT NULL')
            variable.value = await self._convert(value, variable.value.type)
        elif variable and isinstance(variable.value, dict) and len(names) == 2:
            variable.value[names[1]] = await self._convert(value, record_field(variable.value, *names).type)
        else:
            raise unsupported_error(f"an assignment to {'.'.join(names)} as a whole")

    async def _assign_row(self, target: Tree, rows: pa.Table, position: int) -> None:
        ((_, fields),) = target.items()
        names, values = (
            [one["name"] for one in fields.get("fields", ())] or [fields["refname"]],
            row_values(rows, position),
        )
        if (variable := self._scope.get(names[0])) and isinstance(variable.value, dict):
            variable.value = dict(zip(rows.column_names, values, strict=True))
            return
        for place, name in enumerate(names):
            await self._assign(name.split(".", 1), values[place] if place < len(values) else Value(None, "text"))

    def _set_found(self, is_found: bool) -> None:
        self._scope.maps[-1]["found"].value = Value("t" if is_found else "f", "boolean")

    # ---- statements ----

    async def _run_assignment(self, fields: Tree) -> None:
        names, expression = plpgsql.split_assignment(expression_text(fields["expr"]))
        await self._assign(names, await self._evaluate(expression))

    async def _run_sql(self, fields: Tree) -> None:
        result = await self._execute_with_values(text := expression_text(fields["sqlstmt"]))
        if result.table is not None and "into" not in fields:
            raise SqlError("42601", "query has no destination for result data", "use PERFORM to discard it")
        await self._take_result(fields, result, is_strict="strict" in fields or kind_of(text).writes_rows)
        if result.table is not None or result.written is not None:
            self._set_found(self._row_count > 0)

    async def _take_result(self, fields: Tree, result: StatementResult, is_strict: bool) -> None:
        """is_strict: several rows are an error."""
        self._row_count = (result.written or 0) if result.table is None else result.table.num_rows
        if "into" not in fields:
            return
        if "strict" in fields and not self._row_count:
            raise SqlError("P0002", "query returned no rows")
        if is_strict and self._row_count > 1:
            raise SqlError("P0003", "query returned more than one row")
        self._row_count = min(self._row_count, 1)
        await self._assign_row(fields["target"], _rows(result), 0)

    async def _perform(self, fields: Tree) -> None:
        self._row_count = (await self._query(expression_text(fields["expr"]))).num_rows
        self._set_found(self._row_count > 0)

    async def _dynamic_result(self, fields: Tree) -> StatementResult:
        if (text := (await self._evaluate(fields["query"])).text) is None:
            raise SqlError("22004", "query string argument of EXECUTE is null")
        values = {f"${number}": await self._evaluate(one) for number, one in enumerate(fields.get("params", ()), 1)}
        uses = (token for token in tokens(text) if token.text in values)
        return await self._execute(
            apply_edits(text, (Edit(one.start, one.end, f"({values[one.text].constant})") for one in uses))
        )

    async def _run_dynamic(self, fields: Tree) -> None:
        await self._take_result(fields, await self._dynamic_result(fields), is_strict="strict" in fields)

    async def _get_diagnostics(self, fields: Tree) -> None:
        for item in find_nodes(fields, "PLpgSQL_diag_item"):
            if item["kind"] != "ROW_COUNT":
                raise unsupported_error(f"GET DIAGNOSTICS of {item['kind']}")
            (variable,) = self._program.variables[item.get("target", 0)].values()
            await self._assign([variable.get("refname", "")], Value(str(self._row_count), "bigint"))

    async def _raise(self, fields: Tree) -> None:
        if fields.keys() <= {"lineno", "elog_level"}:
            raise self._handled or SqlError(
                "0Z002", "RAISE without parameters cannot be used outside an exception handler"
            )
        options = {
            one.get("opt_type", ERRCODE): await self._evaluate(one["expr"])
            for one in find_nodes(fields, "PLpgSQL_raise_option")
        }
        texts = {kind: value.text or "" for kind, value in options.items()}
        arguments = iter([await self._evaluate(one) for one in fields.get("params", ())])

        def fill(sign: re.Match[str]) -> str:
            return "%" if sign[0] == "%%" else "<NULL>" if (text := next(arguments).text) is None else text

        condition = texts.get(ERRCODE) or fields.get("condname", "P0001")
        message = re.sub("%%?", fill, fields["message"]) if "message" in fields else texts.get(MESSAGE, condition)
        if fields["elog_level"] >= ERROR:
            raise SqlError(condition_code(condition), message, texts.get(HINT, "")).with_fields(
                detail=texts.get(DETAIL, "")
            )
        if fields["elog_level"] >= INFO:
            self._add_message(self._warnings if fields["elog_level"] >= WARNING else self._notices, message)

    async def _assert(self, fields: Tree) -> None:
        if not await self._holds(fields["cond"]):
            message = (await self._evaluate(fields["message"])).text if "message" in fields else None
            raise SqlError("P0004", message or "assertion failed")

    # ---- control ----

    async def _run_block(self, fields: Tree) -> None:
        outer, self._scope = self._scope, self._scope.new_child()
        try:
            for declaration in fields.get(plpgsql.DECLARATIONS, ()):
                await self._declare(declaration)
            await self._run_with_handlers(fields)
        except Jump as jump:
            if jump.verb != "EXIT" or jump.label != fields.get("label"):
                raise
        finally:
            self._scope = outer

    async def _run_with_handlers(self, fields: Tree) -> None:
        steps, handlers = (
            len(self._state.transaction.steps),
            fields.get("exceptions", {}).get("PLpgSQL_exception_block", {}),
        )
        try:
            await self._run_all(fields.get("body"))
            return
        except SqlError as error:
            candidates = (one["PLpgSQL_exception"] for one in handlers.get("exc_list", ()))
            if (handler := next((one for one in candidates if _catches(one, error.code)), None)) is None:
                raise
            outer, self._handled = self._handled, error
        await self._roll_back_to_step(steps)
        self._scope["sqlstate"] = Variable(Value(self._handled.code, "text"))
        self._scope["sqlerrm"] = Variable(Value(self._handled.message, "text"))
        try:
            await self._run_all(handler.get("action"))
        finally:
            self._handled = outer

    async def _run_if(self, fields: Tree) -> None:
        branches = [(fields["cond"], fields.get("then_body"))]
        branches += [
            (one["PLpgSQL_if_elsif"]["cond"], one["PLpgSQL_if_elsif"].get("stmts"))
            for one in fields.get("elsif_list", ())
        ]
        if not await self._run_first_branch(branches):
            await self._run_all(fields.get("else_body"))

    async def _run_first_branch(self, branches: list[tuple[Tree, Any]]) -> bool:
        for condition, body in branches:
            if await self._holds(condition):
                await self._run_all(body)
                return True
        return False

    async def _run_case(self, fields: Tree) -> None:
        if "t_expr" in fields:  # the parser has put a variable for it into the conditions
            name = self._program.variables[fields["t_varno"]]["PLpgSQL_var"]["refname"]
            self._scope[name] = Variable(await self._evaluate(fields["t_expr"]))
        cases = (one["PLpgSQL_case_when"] for one in fields["case_when_list"])
        if not await self._run_first_branch([(one["expr"], one.get("stmts")) for one in cases]):
            if "have_else" not in fields:
                raise SqlError("20000", "case not found", "CASE statement is missing ELSE part.")
            await self._run_all(fields.get("else_stmts"))

    async def _jump(self, fields: Tree) -> None:
        if "cond" not in fields or await self._holds(fields["cond"]):
            raise Jump("EXIT" if "is_exit" in fields else "CONTINUE", fields.get("label", ""))

    async def _return(self, _: Tree) -> None:
        raise Jump("RETURN")

    async def _run_turn(self, loop: Tree) -> bool:
        """Returns whether the loop goes on."""
        await asyncio.sleep(0)
        self._state.check_cancelled()
        if asyncio.get_running_loop().time() - self._began_s > self._state.timeout_s:
            raise SqlError(*TIMED_OUT)
        try:
            await self._run_all(loop.get("body"))
        except Jump as jump:
            if jump.verb == "RETURN" or jump.label not in ("", loop.get("label")):
                raise
            return jump.verb == "CONTINUE"
        return True

    async def _run_loop(self, fields: Tree) -> None:
        while ("cond" not in fields or await self._holds(fields["cond"])) and await self._run_turn(fields):
            pass

    async def _run_over_numbers(self, fields: Tree) -> None:
        first, last = await self._integer(fields["lower"]), await self._integer(fields["upper"])
        if (step := await self._integer(fields["step"]) if "step" in fields else 1) < 1:
            raise SqlError("22023", "BY value of FOR loop must be greater than zero")
        numbers = range(first, last - 1, -step) if "reverse" in fields else range(first, last + 1, step)
        outer, self._scope = self._scope, self._scope.new_child()
        try:
            for number in numbers:
                self._scope[fields["var"]["PLpgSQL_var"]["refname"]] = Variable(Value(str(number), "integer"))
                if not await self._run_turn(fields):
                    break
        finally:
            self._scope = outer
            self._set_found(bool(numbers))

    async def _run_over_rows(self, fields: Tree, rows: pa.Table) -> None:
        if not rows.num_rows:
            await self._assign_row(fields["var"], rows, 0)
        for position in range(rows.num_rows):
            await self._assign_row(fields["var"], rows, position)
            if not await self._run_turn(fields):
                break
        self._set_found(rows.num_rows > 0)

    async def _run_over_query(self, fields: Tree) -> None:
        await self._run_over_rows(fields, await self._query(expression_text(fields["query"])))

    async def _run_over_dynamic_query(self, fields: Tree) -> None:
        await self._run_over_rows(fields, _rows(await self._dynamic_result(fields)))


HANDLERS: dict[str, Callable[[Interpreter, Tree], Awaitable[None]]] = {
    "block": Interpreter._run_block,
    "assign": Interpreter._run_assignment,
    "execsql": Interpreter._run_sql,
    "perform": Interpreter._perform,
    "dynexecute": Interpreter._run_dynamic,
    "getdiag": Interpreter._get_diagnostics,
    "raise": Interpreter._raise,
    "assert": Interpreter._assert,
    "if": Interpreter._run_if,
    "case": Interpreter._run_case,
    "exit": Interpreter._jump,
    "return": Interpreter._return,
    "loop": Interpreter._run_loop,
    "while": Interpreter._run_loop,
    "fori": Interpreter._run_over_numbers,
    "fors": Interpreter._run_over_query,
    "dynfors": Interpreter._run_over_dynamic_query,
}


def _rows(result: StatementResult) -> pa.Table:
    if result.table is None:
        raise SqlError("42601", "a statement that returns no rows cannot be assigned")
    return result.table


def _catches(handler: Tree, code: str) -> bool:
    for name in (one["PLpgSQL_condition"]["condname"] for one in handler["conditions"]):
        if not code.startswith(NOT_OTHERS) if name == "others" else condition_code(name) in (code, code[:2] + "000"):
            return not code.startswith(NEVER_CAUGHT)
    return False
