"""Generates csrc/base/levels.h from the table of apply levels. Does I/O: it reads the C sources."""

import re
from pathlib import Path

from nodedb_node.membership import levels

CSRC = Path(__file__).resolve().parents[2] / "csrc"
HEADER = CSRC / "base" / "levels.h"
TEMPLATE = """/* levels.h: the apply levels that C uses.
 * `python -m tools.docs` generates it from nodedb_node/membership/levels.py. */
#ifndef ND_LEVELS_H
#define ND_LEVELS_H
{}#endif
"""


def features() -> dict[str, int]:
    """Returns the level of each feature, in the table's order."""
    bounds = "OWN", "OLDEST", "UNTOLD"
    return {name: level for name, level in vars(levels).items() if name.isupper() and name not in bounds}


def document() -> str:
    sources = "".join(path.read_text() for path in CSRC.rglob("*.[ch]") if path != HEADER)
    used = set(re.findall(r"\bND_LEVEL_(\w+)", sources))
    return TEMPLATE.format("".join(f"#define ND_LEVEL_{name} {n}\n" for name, n in features().items() if name in used))
