"""The machine that makes the load, in a few words for the report. Does I/O: reads /proc."""

import os
import platform
from pathlib import Path


def describe_machine() -> dict[str, str]:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next(
        (line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine()
    )
    memory_kib = int(Path("/proc/meminfo").read_text().split()[1])
    return {
        "processor": model,
        "cores": f"{os.cpu_count()}, {len(os.sched_getaffinity(0))} of them allowed here",
        "memory": f"{memory_kib / (1 << 20):.1f} GiB",
        "kernel": platform.release(),
        "load average before": " ".join(f"{value:.2f}" for value in os.getloadavg()),
    }
