"""Lists the files and processes of running nodes. Any of them may vanish meanwhile, and is then left out.

`Path.glob` does not serve: it raises if a directory vanishes, and so does a `stat` of a file that it has returned.
"""

import glob
import os
from contextlib import suppress
from pathlib import Path

GONE = (FileNotFoundError, ProcessLookupError)


def files(directory: Path, pattern: str) -> dict[Path, os.stat_result]:
    """Returns the status of each file or directory that matches the pattern. `**` matches any depth."""
    found = {}
    for name in glob.glob(pattern, root_dir=directory, recursive=True):
        with suppress(*GONE):
            found[directory / name] = (directory / name).stat()
    return found


def thread_files(pid: int, name: str) -> dict[int, str]:
    """Returns the text of /proc/PID/task/TID/NAME by thread id."""
    found = {}
    for task in files(Path(f"/proc/{pid}/task"), "*"):
        with suppress(*GONE):
            found[int(task.name)] = (task / name).read_text()
    return found


def children(pid: int) -> dict[int, str]:
    """Returns the names, by id, of the children that the process's main thread has started."""
    found = {}
    with suppress(*GONE):
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            with suppress(*GONE):
                found[int(child)] = Path(f"/proc/{child}/comm").read_text().strip()
    return found
