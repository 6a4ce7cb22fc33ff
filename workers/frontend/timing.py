"""Accounts for the commands that C does not time: those of the engines, and statements on the PostgreSQL port.

They reach the same statistics, slow log and profiles as all others (csrc/clients/costs.h). Their time runs until the
reply, so it includes their waits.
"""

from typing import Any

from nodedb_node.native.clients import SLOW_ARGUMENT_BYTES, SLOW_ARGUMENTS_MAX, SlowCommand
from nodedb_node.native.costs import CommandCosts, Cost
from nodedb_node.native.engine import PythonCommand, record_in_histogram
from nodedb_node.native.metrics import WaitReason
from workers.commands.table import BY_NAME
from workers.engines.sql.wire import PortActivity
from workers.frontend.handlers.server import extract_keys
from workers.frontend.local_admin import LocalAdmin, client_id

REPORT_TICKS = 10  # the SQL process has died or hangs if it does not repeat a report of waiting clients by then


class CommandTimer:
    def __init__(self, costs: CommandCosts, metrics: Any, admin: LocalAdmin, worker: int) -> None:
        self._costs, self._metrics, self._admin, self._worker = costs, metrics, admin, worker
        self._port, self._port_ticks = PortActivity(), 0

    def record_command(self, command: PythonCommand, db: int, reply_bytes: int, took_ns: int) -> None:
        admin, argv = self._admin, command.argv
        self._costs.add_command_time(BY_NAME[command.name].id, took_ns)
        if 0 <= admin.slow_us <= took_ns // 1000:
            shown = [(len(one), one[:SLOW_ARGUMENT_BYTES]) for one in argv[:SLOW_ARGUMENTS_MAX]]
            admin.record_slow_command(
                SlowCommand(command.conn, command.gen, self._worker, False, len(argv), shown, took_ns // 1000)
            )
        if admin.profiler.is_running:
            size, found = reply_bytes + sum(map(len, argv)), extract_keys(argv)
            keys = [key for key, _ in found] if isinstance(found, list) else []
            shares = [((db, key), Cost(1, took_ns // len(keys), size // len(keys))) for key in keys]
            admin.profiler.charge(shares, [(client_id(self._worker, command.gen), Cost(1, took_ns, size))])

    def record_port_activity(self, report: PortActivity) -> None:
        """Counts statements of the PostgreSQL port as calls of the command SQL."""
        admin, waits, count = self._admin, self._metrics.waits, len(report.statements)
        self._port, self._port_ticks = report, REPORT_TICKS
        waits.waited_us[waits.engine_reason] += report.running_us
        waits.waited_us[WaitReason.LOCKS] += report.locked_us
        self._metrics.commands += count
        self._costs.add_command_time(
            BY_NAME["sql"].id, 1000 * sum(one.took_us for one in report.statements), count, count
        )
        for one in report.statements:
            record_in_histogram(self._metrics, "command_us", one.took_us)
            if 0 <= admin.slow_us <= one.took_us:
                shown = [(3, b"SQL"), (one.size, one.beginning)]
                admin.record_slow_command(
                    SlowCommand(0, 0, 0, False, 2, shown, one.took_us, one.address, one.application.encode())
                )
            if admin.profiler.is_running:
                client = f"{one.address} port=postgresql name={one.application}"
                admin.profiler.charge([], [(client, Cost(1, one.took_us * 1000, one.size))])

    def tick(self) -> None:
        """Adds the port's waiting clients to those that the engine has just counted."""
        if self._port_ticks:
            self._port_ticks -= 1
            waits = self._metrics.waits
            waits.connections[waits.engine_reason] += self._port.running
            waits.connections[WaitReason.LOCKS] += self._port.locked
