"""Random statements over several processes answer what duckdb answers on all rows, whichever way their rows take."""
# Proves: M15, M17

import random
from pathlib import Path

import pytest

from tests.seeds import run_seed
from tests.sql import statements
from tests.sql.shards import holding
from workers.engines.sql.memory import series, snapshot
from workers.engines.sql.rewrite.statement import default_column_name
from workers.engines.sql.run import execute


@pytest.mark.slow
def test_random_statements_answer_what_duckdb_does_on_all_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "PIECE_BYTES", 4000)
    monkeypatch.setattr(series, "PAGE_SAMPLES", 50)
    rng = random.Random(run_seed())
    whole = statements.tables(rng, 600)
    plain, samples = statements.plain(whole), whole.pop(statements.SERIES)
    shards = holding(whole, 4, rng.choice)
    with shards.with_series(tmp_path, "host", "rack"):
        for words in statements.adding(samples):
            shards.store_of(words[1]).run(*words)
        for _ in range(300):
            text = statements.statement(rng)
            monkeypatch.setattr(execute, "SPLIT_BYTES", rng.choice((0, 0, 0, 0, 1 << 30)))
            found, wanted = shards.ask(text), plain.sql(text).to_arrow_table()
            assert found.schema.equals(
                wanted.rename_columns([*map(default_column_name, wanted.column_names)]).schema
            ), text
            assert statements.agree(text, statements.rows_of(found), statements.rows_of(wanted)), text
            assert shards.way != "again", text
    assert all(shards.ways[way] > 10 for way in ("pulled", "split", "broadcast", "shuffled")), shards.ways
