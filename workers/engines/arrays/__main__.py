"""The entry point of an array process, which its worker starts."""

import sys

from workers.sidecar import child

if __name__ == "__main__":
    sys.exit(child.run("workers.engines.arrays.process"))
