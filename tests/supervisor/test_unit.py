"""The systemd unit tries again whatever may come right by itself, and nothing else."""

import re
from pathlib import Path

import msgspec.inspect

from nodedb_node.config import SuperviseSection
from nodedb_node.errors import PERMANENT, ExitCode
from nodedb_node.supervisor.watch import RestartPolicy
from tests.supervisor.test_watch import LIMITS

UNIT = (Path(__file__).parents[2] / "docs/nodedb-node.service").read_text()


def setting(name: str) -> str:
    found = re.findall(rf"^{name}=(.*)$", UNIT, re.MULTILINE)
    assert len(found) == 1, f"{name} stands {len(found)} times in the unit"
    return str(found[0])


# Proves: P8
def test_the_unit_gives_up_on_lasting_faults_only() -> None:
    assert {int(word) for word in setting("RestartPreventExitStatus").split()} == {code.value for code in PERMANENT}
    assert setting("Restart") == "always" and setting("StartLimitIntervalSec") == "0"
    assert UNIT.index("StartLimitIntervalSec") < UNIT.index("[Service]"), "systemd reads it in [Unit] only"


def test_systemd_and_kubernetes_allow_for_the_longest_stop() -> None:
    limits = {
        field.name: getattr(field.type, "type", field.type)
        for field in msgspec.inspect.type_info(SuperviseSection).fields
    }
    longest_s = (limits["unready_ms"].le + limits["drain_ms"].le) / 1000
    manifest = (Path(__file__).parents[2] / "docs/kubernetes.yaml").read_text()
    grace_s = int(re.findall(r"terminationGracePeriodSeconds: (\d+)", manifest)[0])
    waiting_s = int(re.findall(r'can-stop, --wait, "(\d+)"', manifest)[0])
    assert int(setting("TimeoutStopSec")) > longest_s and grace_s - waiting_s > longest_s


def test_a_full_disk_at_the_start_is_no_lasting_fault() -> None:
    watch = RestartPolicy(2, LIMITS)
    for process in watch.children_to_start(0):
        watch.on_start(process, 0)
    assert watch.on_exit(1, ExitCode.TEMPORARY.value, 10) is None
    assert watch.give_up == ExitCode.TEMPORARY.value and ExitCode.TEMPORARY not in PERMANENT
