"""The entry point of an SQL process, which its worker starts."""

import os
import sys

from nodedb_node.imports import hide_modules
from workers.sidecar import child

if __name__ == "__main__":
    hide_modules("pandas", "pyarrow._dataset_parquet", "pyarrow._dataset_orc")  # pyarrow would load 33 MiB of them
    os.environ.setdefault("MIMALLOC_ALLOW_THP", "0")  # pyarrow's allocator would take huge pages for a few rows
    sys.exit(child.run("workers.engines.sql.process"))
