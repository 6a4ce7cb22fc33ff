"""Entry of a vector process, which its worker starts."""

import sys

from workers.sidecar import child
from workers.vectors.process import serve

if __name__ == "__main__":
    sys.exit(child.run(serve))
