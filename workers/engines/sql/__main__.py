"""The entry point of an SQL process, which its worker starts."""

import sys

from nodedb_node.imports import hide
from workers.sidecar import child

if __name__ == "__main__":
    hide("pandas")  # pyarrow imports it if it is installed, which takes time and changes the types of some values
    sys.exit(child.run("workers.engines.sql.process"))
