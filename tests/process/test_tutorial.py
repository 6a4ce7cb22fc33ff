"""The shell sessions in README.md and docs/tutorial.md run as written and print what the pages show."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.node import BUSY_MACHINE, ROOT
from tools.support import cluster
from tools.support.node import without_capabilities
from tools.support.ports import free_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]

PAGE = ROOT / "docs/tutorial.md"
NEXT = "--- next command ---"
CHECK = "[ $? = 0 ] || echo 'the command failed'"
# At a terminal redis-cli quotes and numbers its replies; in a pipeline it does not.
AS_AT_A_TERMINAL = """redis-cli() {
    if [ -p /dev/stdout ]; then command redis-cli "$@"; else command redis-cli --no-raw "$@"; fi
}"""


def session(page: str) -> list[tuple[str, str]]:
    """Each command of the page's console blocks, with the output shown below it."""
    text = "".join(re.findall(r"^```console\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
    return re.findall(r"^\$ (.*)\n((?:[^$\n].*\n)*)", text, re.MULTILINE)


def test_the_tutorial_prints_what_it_shows(tmp_path: Path) -> None:
    # The page uses the default ports, so this run takes loopback addresses of its own.
    network = f"127.{1 + os.getpid() // 250 % 250}.{os.getpid() % 250}."
    steps = session(PAGE.read_text().replace("127.0.0.", network))
    assert len(steps) > 20
    check_session(steps, tmp_path)


def test_the_readme_prints_what_it_shows(tmp_path: Path, monkeypatch) -> None:
    """The cluster gets ports and a directory of its own, and tools/cluster skips the set-up."""
    base = free_ports(300) - 100
    page = re.sub(r"\b21([123]00)\b", lambda port: str(base + int(port[1])), (ROOT / "README.md").read_text())
    steps = session(page.replace("cluster up", f"cluster up --dir nodes --base-port {base}"))
    assert len(steps) > 5
    main = "from tools.support import cluster as c; c.LAST = c.Path('last'); raise SystemExit(c.main())"
    settings = " ".join(f"{name}={value}" for name, value in BUSY_MACHINE.items()) + " NODEDB_CLIENTS_DEADLINE_MS=60000"
    monkeypatch.setattr(cluster, "LAST", tmp_path / "last")
    try:
        check_session(steps, tmp_path, f'tools/cluster() {{ {settings} python -c "{main}" "$@"; }}')
    finally:
        cluster.down(cluster.last_started_cluster())


def check_session(steps: list[tuple[str, str]], tmp_path: Path, prelude: str = "") -> None:
    script = "\n".join([AS_AT_A_TERMINAL, prelude, *(f"{command}\n{CHECK}\necho '{NEXT}'" for command, _ in steps)])
    env = {name: value for name, value in os.environ.items() if not name.startswith("NODEDB_")}
    env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"
    out, err = tmp_path / "stdout", tmp_path / "stderr"
    with out.open("w") as stdout, err.open("w") as stderr:
        shell = subprocess.Popen(
            [*without_capabilities(), "bash", "-c", script],
            cwd=tmp_path,
            env=env,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )
    try:
        with contextlib.suppress(subprocess.TimeoutExpired):
            shell.wait(180)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
    printed = out.read_text().split(f"{NEXT}\n")[:-1]
    for (command, shown), output in zip(steps, printed, strict=False):
        assert output == shown, f"$ {command}\n{output}\n{err.read_text()}"
    assert len(printed) == len(steps), f"did not finish: {steps[len(printed)][0]}\n{err.read_text()}"
