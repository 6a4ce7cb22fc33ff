"""What the host's other users can see of a process of the command line."""

import stat
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import os, sys
from nodedb_node.cli.main import main
from nodedb_node.mirror.archive.shelf import ArchiveStorage

os.umask(0o022)
main()
ArchiveStorage("file://" + os.getcwd() + "/archive", create=True).write("folder/object", 1)
print(open("/proc/self/cmdline").read().split("\\0")[3:-1], sys.argv[1:], sep="\\n")
"""


def test_secret_arguments_are_hidden_and_new_files_are_private(tmp_path: Path) -> None:
    arguments = ["--version", "--token", "abc", "--token=de", "--token-file", "f", "redis://ann:p@ss@host:1/2"]
    argv = [sys.executable, "-c", PROGRAM, *arguments]
    *_, shown, own = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=True).stdout.splitlines()
    assert shown == str(["--version", "--token", "***", "--token=**", "--token-file", "f", "redis://ann:****@host:1/2"])
    assert own == str(arguments)
    assert [stat.S_IMODE(path.stat().st_mode) for path in sorted(tmp_path.rglob("*"))] == [0o700, 0o700, 0o600]
