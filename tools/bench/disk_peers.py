"""Kvrocks and PostgreSQL as servers of a benchmark. Both sync every write. Does I/O."""

from __future__ import annotations

import re
import shutil
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

from tools.bench.servers import Server
from tools.bench.small_keys import CLIENTS, VALUE_BYTES
from tools.support.node import HOST, output_of, wait_for

USER = "nobody"  # PostgreSQL refuses to run as root
KEY = "'key:' || lpad(({})::bigint::text, 12, '0')"
VALUE = f"rpad('', {VALUE_BYTES}, md5(random()::text))"
STATEMENTS = {
    "set": f"INSERT INTO kv VALUES ({KEY.format(':n')}, {VALUE}) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
    "get": f"SELECT v FROM kv WHERE k = {KEY.format(':n')}",
}


@dataclass
class KvrocksServer(Server):
    """It has a thread for each client, so that they can share syncs."""

    program: str = "kvrocks"
    settings: dict[str, str] = field(default_factory=dict)

    def argv(self) -> list[str]:
        options = {"port": self.port, "dir": self.directory, "workers": CLIENTS, "rocksdb.write_options.sync": "yes"}
        words = (word for name, value in (options | self.settings).items() for word in (f"--{name}", str(value)))
        return [self.program, "--bind", HOST, *words]


@dataclass
class PostgresServer(Server):
    """It keeps the keys in one table, and pgbench is its client. `programs` is the directory with initdb."""

    programs: Path = Path()
    settings: dict[str, str] = field(default_factory=dict)

    def spawn(self) -> subprocess.Popen[bytes]:
        data = self.directory / "data"
        with self.log.open("ab") as log:
            if not data.exists():
                data.mkdir()
                shutil.chown(data, USER)
                words = [self.programs / "initdb", "--no-sync", "--auth=trust", "--no-locale", data]
                subprocess.run(words, user=USER, cwd="/", stdout=log, check=True)
            (data / "postmaster.pid").unlink(missing_ok=True)
            options = [f"--{name}={value}" for name, value in self.settings.items()]
            words = [self.programs / "postgres", "-D", data, "-h", HOST, "-p", str(self.port), "-k", "", *options]
            return subprocess.Popen(words, user=USER, cwd="/", stdout=log, stderr=log)

    def wait_ready(self, deadline: float) -> None:
        def is_ready() -> bool:
            assert self.process and self.process.poll() is None, self.log.read_text()
            return "ready to accept connections" in self.log.read_text()

        wait_for(is_ready, "PostgreSQL", deadline - time.monotonic())

    def fill(self, keys: int) -> None:
        script = f"""CREATE TABLE kv (k text, v text) WITH (fillfactor = 85);
            INSERT INTO kv SELECT {KEY.format("n")}, {VALUE} FROM generate_series(0, {keys - 1}) n;
            ALTER TABLE kv ADD PRIMARY KEY (k); UPDATE kv SET v = {VALUE} WHERE random() < 1 / 8.0;
            VACUUM ANALYZE kv; CHECKPOINT;"""
        self._run_client("psql", script, "--no-psqlrc", "--set=ON_ERROR_STOP=1")

    def send(self, command: str, keys: int, seconds: float) -> tuple[int, float]:
        """Runs the equivalent of SET or GET on uniform keys. Returns the number of replies, and their rate."""
        script = f"\\set n random(0, {keys - 1})\n{STATEMENTS[command]}"
        options = "--no-vacuum", "--protocol=prepared", f"--client={CLIENTS}", f"--time={max(1, round(seconds))}"
        found = re.search(r"(?s)processed: (\d+).*tps = (\S+)", self._run_client("pgbench", script, *options))
        assert found
        return int(found[1]), float(found[2])

    def _run_client(self, program: str, script: str, *options: str) -> str:
        words = [str(self.programs / program), "-h", HOST, "-p", str(self.port), "-U", USER, "-f", "-", *options]
        return output_of(subprocess.run([*words, "postgres"], input=script, text=True, capture_output=True))
