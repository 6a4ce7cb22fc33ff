"""An imitated cloud volume: ext4 on a disk with limited requests and bytes per second. Does I/O, and needs root.

    with LimitedVolume(directory / "volume") as volume:
        ...                     # start a node below volume.path; there are no limits yet
        volume.limit(CLOUD)

The disk is a loop device over the file that volume_server.py serves. It has no write cache, and its contents are in
memory, or in an unnamed file. Invariant: leaving the block leaves no mount, device or process behind.
"""

from __future__ import annotations

import errno
import fcntl
import math
import mmap
import os
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from nodedb_node.host import syscalls
from tools.support import volume_server
from tools.support.volume_server import COSTS, COUNTS, REQUEST_BYTES_MAX

LOOP_CTL_ADD, LOOP_CTL_REMOVE = 0x4C80, 0x4C81
LOOP_NUMBERS = range(500, 1000)  # above those that other programs are given
QUEUE = {
    "write_cache": "write through",
    "scheduler": "none",
    "nr_requests": "64",
    "max_sectors_kb": str(REQUEST_BYTES_MAX >> 10),
}
RELEASE_S = 60.0


class Limits(NamedTuple):
    requests_per_s: float
    bytes_per_s: float
    latency_s: float

    def slowed(self, factor: float) -> Limits:
        """The same disk in slow motion, on which a small machine's CPU is not the bottleneck."""
        return Limits(self.requests_per_s / factor, self.bytes_per_s / factor, self.latency_s * factor)


CLOUD = Limits(3000, 125e6, 0.001)
UNLIMITED = Limits(math.inf, math.inf, 0)


class Traffic(NamedTuple):
    writes: int
    written_bytes: int
    reads: int
    read_bytes: int

    def since(self, earlier: Traffic) -> Traffic:
        return Traffic(*(now - then for now, then in zip(self, earlier, strict=True)))


def unavailable() -> str:
    """Returns why there can be no such volume here, or an empty string."""
    if os.geteuid() != 0:
        return "needs root to mount a volume"
    return next((f"needs {path}" for path in ("/dev/fuse", "/dev/loop-control") if not os.path.exists(path)), "")


class LimitedVolume(ExitStack):
    """A file system at `path`, which is created if necessary. Everybody may write to it."""

    def __init__(self, path: Path, gib: float = 32, in_memory: bool = True) -> None:
        super().__init__()
        self.path = path
        try:
            path.mkdir(parents=True, exist_ok=True)
            self._mount(self._serve_image(int(gib * 1024) << 20, in_memory))
        except BaseException:
            self.close()
            raise

    def limit(self, limits: Limits) -> None:
        """Sets the limits for all later requests."""
        self._figures[: COSTS.size] = COSTS.pack(1 / limits.requests_per_s, 1 / limits.bytes_per_s, limits.latency_s)

    def traffic(self) -> Traffic:
        return Traffic(*COUNTS.unpack_from(self._figures, COSTS.size))

    def _serve_image(self, size: int, in_memory: bool) -> Path:
        image = self.path.with_name(f"{self.path.name}.image")
        image.touch()
        self.callback(image.unlink)
        with open("/dev/fuse", "r+b", buffering=0) as fuse, open(syscalls.memfd_create("figures"), "r+b") as figures:
            figures.truncate(COSTS.size + COUNTS.size)
            self._figures = mmap.mmap(figures.fileno(), 0)
            fds = fuse.fileno(), figures.fileno()
            options = f"fd={fds[0]},rootmode=100000,user_id=0,group_id=0"
            subprocess.run(["mount", "-nic", "-t", "fuse", "-o", options, "volume", image], pass_fds=fds, check=True)
            self.callback(_run, "umount", "-nic", "--lazy", image)
            words = [sys.executable, "-I", volume_server.__file__, *map(str, (*fds, size))]
            words += [] if in_memory else [str(self.path.parent)]
            self.enter_context(subprocess.Popen(words, pass_fds=fds, stdin=subprocess.PIPE, start_new_session=True))
        return image

    def _mount(self, image: Path) -> None:
        control = os.open("/dev/loop-control", os.O_RDWR)
        self.callback(os.close, control)
        number = _add_loop_device(control)  # a device of our own, since its queue keeps the settings
        self.callback(_remove_loop_device, control, number)
        device = f"/dev/loop{number}"
        _run("losetup", "--direct-io=on", device, image)
        with open(device, "rb"):
            _run("losetup", "--detach", device)  # the kernel defers this until the device is unused
            for name, value in QUEUE.items():
                Path(f"/sys/block/loop{number}/queue/{name}").write_text(value)
            _run("mkfs.ext4", "-q", "-m", "0", "-i", "262144", "-E", "nodiscard,lazy_journal_init=1", device)
            _run("mount", "-o", "noinit_itable", device, self.path)
        self.callback(_run, "umount", "--lazy", self.path)
        self.callback(self.limit, UNLIMITED)
        self.path.chmod(0o1777)


def _add_loop_device(control: int) -> int:
    for number in LOOP_NUMBERS:
        with suppress(FileExistsError):
            return fcntl.ioctl(control, LOOP_CTL_ADD, number)
    raise OSError(errno.EBUSY, "no loop device is free")


def _remove_loop_device(control: int, number: int) -> None:
    deadline_s = time.monotonic() + RELEASE_S
    while True:
        try:
            fcntl.ioctl(control, LOOP_CTL_REMOVE, number)
            return
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() > deadline_s:
                raise
        time.sleep(0.05)


def _run(*words: str | Path) -> None:
    subprocess.run(words, check=True)
