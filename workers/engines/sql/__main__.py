"""The entry point of an SQL process, which its worker starts."""

import os
import sys

from nodedb_node.imports import hide_modules
from workers.sidecar import child

UNUSED_FORMATS = "dataset_orc", "dataset_parquet", "dataset_parquet_encryption"

if __name__ == "__main__":
    hide_modules("pandas", *(f"pyarrow._{name}" for name in UNUSED_FORMATS))  # pyarrow would load 33 MiB of them
    os.environ.setdefault("MIMALLOC_ALLOW_THP", "0")  # pyarrow's allocator would take huge pages for a few rows
    sys.exit(child.run("workers.engines.sql.process"))
