"""The command line of the benchmarks: python -m tools.bench NAME."""

from tools.bench.commands import clusters, engines, storage, throughput  # noqa: F401  # they register their commands
from tools.bench.commands.common import main

if __name__ == "__main__":
    main()
