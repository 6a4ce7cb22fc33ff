"""Times are stored and printed by the same rules of their zones as expressions use, whatever rules the host has."""

import random

import pyarrow as pa
import pytest

from tests.seeds import SEED
from tests.sql.shards import DB
from workers.engines.sql.database import connect
from workers.engines.sql.values.conversion import convert_texts
from workers.engines.sql.values.rows import encode_column
from workers.engines.sql.values.scalars import ZONED
from workers.engines.sql.values.zones import zone_names
from workers.engines.sql.wire import Dialect

# The versions and builds of the time zone database disagree about these.
DISPUTED = {"America/Vancouver": 2027, "Africa/Casablanca": 2027, "Europe/Amsterdam": 1930, "Europe/Stockholm": 1945}
UNUSUAL = {"Pacific/Apia": 2011, "Asia/Manila": 1500, "America/New_York": 9000}  # Apia skipped a day
QUERY = """SELECT clock::VARCHAR || ' {zone}', clock::TIMESTAMPTZ AS instant, instant - INTERVAL 1 SECOND AS earlier,
    [instant::TIMESTAMP, earlier::TIMESTAMP]::VARCHAR[]
    FROM range(make_date({year}, 1, 1), make_date({year} + 1, 1, 1), INTERVAL 30 MINUTE) AS clocks (clock)"""


def check_year(zone, year):
    with connect(DB, Dialect(True, zone)) as cursor:
        rows = cursor.sql(QUERY.format(zone=zone, year=year)).to_arrow_table()
    clocks, instants, earlier, texts = rows.combine_chunks().columns
    assert convert_texts(clocks.chunk(0), ZONED).cast(pa.int64()) == instants.chunk(0).cast(pa.int64()), (zone, year)
    printed = (encode_column(column.chunk(0), False).cast(pa.string()).to_pylist() for column in (instants, earlier))
    assert [[text[:19] for text in pair] for pair in zip(*printed, strict=True)] == texts.to_pylist(), (zone, year)


@pytest.mark.parametrize(("zone", "year"), (DISPUTED | UNUSUAL).items())
def test_a_stored_time_is_the_one_that_expressions_compute_and_prints_the_same(zone, year):
    check_year(zone, year)


def test_any_zone_agrees_with_expressions():
    draw = random.Random(SEED)
    check_year(draw.choice(sorted(name for name in zone_names().values() if "/" in name)), draw.randrange(1900, 2100))
