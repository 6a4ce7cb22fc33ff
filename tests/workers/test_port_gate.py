"""When a worker admits logins to the PostgreSQL port, and when readiness waits for that port."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from workers.engines.sql.errors import SqlError
from workers.engines.sql.port_gate import PortGate


def test_a_stop_waits_for_no_process_without_logins():
    sidecar = Mock()
    gate = PortGate(Mock(), sidecar)
    asyncio.run(gate.close_for_shutdown())
    assert not sidecar.mock_calls
    with pytest.raises(SqlError, match="shutting down") as refusal:
        gate.admit_login()
    assert refusal.value.code == "57P03"


def test_logins_are_admitted_as_soon_as_the_majority_is_back():
    gate = PortGate(Mock(), Mock())
    gate.is_cut_off = lambda: True
    gate.update()
    with pytest.raises(SqlError, match="majority"):
        gate.admit_login()
    gate.is_cut_off = lambda: False
    gate.admit_login()


def test_a_process_that_cannot_start_does_not_keep_the_node_unready():
    host = Mock()
    sidecar = SimpleNamespace(has_failed=False)
    gate = PortGate(host, sidecar)
    gate.set_opening(True)
    gate.update()
    assert host.metrics.sql_port_opening
    sidecar.has_failed = True
    gate.update()
    assert not host.metrics.sql_port_opening
