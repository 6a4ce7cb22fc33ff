"""Runs the simulator on an instrumented build of the C core. The further arguments are those of `python -m tests.sim`.

python -m tests.sim.instrumented address --swarm 10     under the address sanitizer
python -m tests.sim.instrumented coverage --swarm 10    then prints the share of lines that ran
"""

import json
import os
import subprocess
import sys
from pathlib import Path

from csrc import build_objects
from tests.sim import disturbances, mutant

FLAGS = {"address": ["-O1", "-g1", "-fsanitize=address"], "coverage": ["-O0", "--coverage"]}
REPORTED = ("groups/queues/*.c", "groups/refusal.c", "turn/pipeline*.c", "peers/*.c", "waiting/*.c")
LIBRARY_VARIABLE = "NODEDB_TEST_INSTRUMENTED_CORE"  # set in the process that simulates


def build(flags: list[str], directory: Path) -> Path:
    command = ["gcc", *flags, "-std=gnu23", *build_objects.machine_flags(), "-fPIC", "-fvisibility=hidden", "-w"]
    sources = [*build_objects.core_files(), disturbances.IMPLEMENTATION]
    objects = build_objects.compile_all(sources, [*command, disturbances.FLAG], directory)
    bindings = build_objects.object_path(build_objects.BUILD / f"{mutant.NATIVE}.c", build_objects.EXTENSION_OBJECTS)
    library = directory / "_native.abi3.so"
    return build_objects.link(["gcc", "-shared", *flags], [*objects, bindings], build_objects.LIBRARIES, library)


def line_counts(source: Path, directory: Path) -> list[int]:
    """How often each line with code has run."""
    output = build_objects.object_path(source, directory)
    (notes,) = output.parent.glob(f"{output.stem}.*gcno")
    report = subprocess.run(["gcov", "--json-format", "--stdout", notes], capture_output=True, check=True).stdout
    (lines,) = (file["lines"] for file in json.loads(report)["files"] if file["file"].endswith(source.name))
    return [line["count"] for line in lines]


def print_coverage(directory: Path) -> None:
    for pattern in REPORTED:
        counts = [count for source in build_objects.CSRC.glob(pattern) for count in line_counts(source, directory)]
        print(f"{sum(map(bool, counts)) / len(counts):4.0%} of {len(counts):4} lines in csrc/{pattern}")


def run(kind: str, arguments: list[str]) -> int:
    directory = build_objects.BUILD / f"sim-{kind}"
    environment = os.environ | {LIBRARY_VARIABLE: str(build(FLAGS[kind], directory))}
    if kind == "address":
        runtime = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
        environment |= {"LD_PRELOAD": runtime, "ASAN_OPTIONS": "detect_leaks=0"}  # Python does not free everything
    for counters in directory.rglob("*.gcda"):
        counters.unlink()
    code = subprocess.call([sys.executable, "-m", "tests.sim.instrumented", *arguments], env=environment)
    if kind == "coverage":
        print_coverage(directory)
    return code


if __name__ == "__main__":
    if library := os.environ.get(LIBRARY_VARIABLE):
        mutant.import_core(Path(library))
        from tests.sim.command_line import main

        main()
    elif sys.argv[1:2] and sys.argv[1] in FLAGS:
        sys.exit(run(sys.argv[1], sys.argv[2:]))
    else:
        sys.exit(__doc__)
