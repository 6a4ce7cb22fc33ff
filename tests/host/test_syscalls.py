"""The system calls that the node makes itself, because not every build of Python has them."""

import os
import re
import select
import subprocess
from pathlib import Path

import pytest

from nodedb_node.host import syscalls

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.parametrize("inheritable", [False, True])
def test_a_memory_file_keeps_what_is_written(inheritable):
    with open(syscalls.memfd_create("name", inheritable), "w+b", buffering=0) as file:
        file.write(b"text")
        assert os.pread(file.fileno(), 9, 0) == b"text" and os.get_inheritable(file.fileno()) == inheritable


def test_a_process_descriptor_reports_the_end():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        descriptor = syscalls.pidfd_open(child.pid)
        assert not select.select([descriptor], [], [], 0)[0]
    assert select.select([descriptor], [], [], 30)[0]
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        syscalls.pidfd_open(child.pid)


def test_the_node_and_its_tools_do_not_use_pythons_own():
    sources = [path for package in ("nodedb_node", "workers", "tools") for path in (ROOT / package).rglob("*.py")]
    assert [path for path in sources if re.search(r"\bos\.(memfd_create|pidfd_open|MFD_)", path.read_text())] == []
