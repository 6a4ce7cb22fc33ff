"""What CONFIG SET and CLIENT PAUSE have changed, in a memory file that outlives the workers' crashes. Does I/O.

All workers write the same changes. Each field is one aligned word, so they need no lock.
"""

import mmap
import os

from workers.frontend.live_settings import SETTINGS

PAUSE = "pause"
NAMES = (*SETTINGS, PAUSE)
SIZE = 2 * 8 * len(NAMES)


class SavedSettings:
    """A time and a value for each name: when a setting was changed, in ms, or when the pause ends, in µs."""

    def __init__(self, fd: int = -1) -> None:
        """Without a descriptor, the memory belongs to this process."""
        if fd >= 0:
            os.ftruncate(fd, SIZE)
        self._words = memoryview(mmap.mmap(fd, SIZE)).cast("q")

    def save(self, name: str, time: int, value: int) -> None:
        """A time of 0 means that there is no change."""
        at = 2 * NAMES.index(name)
        self._words[at + 1] = value
        self._words[at] = time

    def load(self) -> dict[str, tuple[int, int]]:
        entries = zip(NAMES, self._words[::2], self._words[1::2], strict=True)
        return {name: (time, value) for name, time, value in entries if time}
