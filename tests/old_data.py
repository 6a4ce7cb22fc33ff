"""Unpacks the directories and archives in golden/, which released versions wrote."""

import tarfile
from pathlib import Path

GOLDEN = Path(__file__).parent / "golden"


def unpack(name: str, directory: Path) -> None:
    with tarfile.open(GOLDEN / f"{name}.tar.xz") as packed:
        packed.extraction_filter = getattr(tarfile, "tar_filter", None)  # Debian 12's Python has no filters
        packed.extractall(directory)
