"""The shell session in docs/tutorial.md runs as written and prints what the page shows."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.process, pytest.mark.cluster]

PAGE = Path(__file__).resolve().parents[2] / "docs/tutorial.md"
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
    script = "\n".join([AS_AT_A_TERMINAL, *(f"{command}\n{CHECK}\necho '{NEXT}'" for command, _ in steps)])
    env = {name: value for name, value in os.environ.items() if not name.startswith("NODEDB_")}
    env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"
    out, err = tmp_path / "stdout", tmp_path / "stderr"
    with out.open("w") as stdout, err.open("w") as stderr:
        shell = subprocess.Popen(
            ["bash", "-c", script], cwd=tmp_path, env=env, stdout=stdout, stderr=stderr, start_new_session=True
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
