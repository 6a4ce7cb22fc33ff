"""Queries about the times at which a zone's clocks change, where a local time may have two meanings or none."""

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

# Their rules for these years are settled, so any PostgreSQL knows them. Some change at midnight, or by half an hour.
ZONES = ("Europe/Berlin", "America/Havana", "America/Santiago", "America/St_Johns", "Australia/Lord_Howe")
YEARS = range(2016, 2023)
ROWS = 24
UNITS = ("second", "minute", "hour", "day", "week", "month", "year")
STEPS = ("1 day", "7 days", "1 month", "24 hours", "1 day 30 minutes", "1 month 1 day 1 hour")
SPELLINGS = ("UTC+3", "GMT-2", "utc+05:30", "UTC", "+03", "-0330", "CET", "EST", "NST", "ART", "ACT")
TABLE = """CREATE TABLE moments (id int PRIMARY KEY, z timestamptz, t timestamp, d date, step interval, written text,
    indexed timestamptz); CREATE INDEX ON moments (indexed)"""
VALUES = """z; z::date; z::timestamp; z::time; t::timestamptz; d::timestamptz; z::text; z - t; z - d; z < t; z = d
    date_trunc('{unit}', z); date_trunc('{unit}', z, '{zone}'); date_trunc('{unit}', d); date_trunc(lower('{unit}'), z)
    z + '{step}'; z - interval '{step}'; z + step; z - step; step + z; (z - '{step}'::interval) + '{step}'
    z AT TIME ZONE '{zone}'; t AT TIME ZONE '{zone}'; d AT TIME ZONE '{zone}'; written::timestamptz
    age(z, '{instant}'); age(z, d); age(d, '{day}'::date); age(t, z); date_bin('5 hours', d, '{day}'::date)
    date_bin('5 hours', z, '{instant}'); to_char(z, 'DD HH24:MI OF'); to_char(d, 'DD HH24:MI OF')
    to_char(t, 'DD HH24:MI OF'); extract(hour from z); extract(timezone from z); extract(epoch from d)
    coalesce(t, z); greatest(z, t); least(z, d); nullif(z, t); CASE WHEN id > 9 THEN z ELSE d END; ARRAY[z, t, d]
    to_json(z); to_timestamp(t::text, 'YYYY-MM-DD HH24:MI:SS'); '{clock} {spelling}'::timestamptz
    '{clock}'::timestamptz; timestamptz '{clock}' + '{step}'; z IN (SELECT '{clock}'::timestamp)
    make_timestamptz({fields}); make_timestamptz({fields}, '{zone}'); make_timestamptz({fields}, 'CET')
    z::timetz::text; '{clock}'::timetz::text; z IN (t, d); z BETWEEN d AND t; z = ANY (ARRAY[t])
    array_position(ARRAY[z], t::timestamptz); lag(z, 1, t) OVER (ORDER BY id)
    ARRAY(SELECT generate_series(z - interval '2 days', z + interval '2 days', '1 day'))
    ARRAY(SELECT generate_series(z + interval '2 months', z - interval '2 months', '-1 month'))
    ARRAY(SELECT * FROM generate_series(d - 1, d + 1, '1 day')); ARRAY(SELECT generate_series(z - step, z, '1 day'))
    ARRAY(SELECT day FROM generate_series((SELECT z + '2 days'), z - interval '2 days', '-1 day') AS day)"""
UNEVEN_SERIES = "generate_series(z + step + step, z - step, -step); generate_series(z - step, z + step + step, step)"
CONDITIONS = """{left} IN (SELECT {right} FROM moments); {left} NOT IN (SELECT {right} FROM moments)
    {left} > ALL (SELECT {right} FROM moments WHERE id < 4); {left} <= ANY (SELECT {right} FROM moments WHERE id = 1)
    {left} = ANY (ARRAY(SELECT {right} FROM moments)); {left} IN (VALUES ({constant})); {left} = {constant}
    {left} = ANY (ARRAY[{constant}]); {left} IN ({constant}, '2000-01-01'::date); {left} >= {constant}
    ({left}, id) IN (SELECT {right}, id FROM moments)
    EXISTS (SELECT FROM moments AS other WHERE other.{right} = moments.{left})
    id IN (SELECT id FROM (SELECT id, {left} FROM moments INTERSECT SELECT id, {right} FROM moments) AS shared)
    id IN (SELECT id FROM (SELECT id, {left} v FROM moments) a JOIN (SELECT {right} v FROM moments) b USING (v))"""


def _split(forms):
    return [form.strip() for line in forms.splitlines() for form in line.split(";")]


def clock_changes(zone, year):
    """The first half hours with another offset."""
    instants = [datetime(year, 1, 1, tzinfo=UTC) + timedelta(minutes=30 * count) for count in range(365 * 48)]
    offsets = [instant.astimezone(ZoneInfo(zone)).utcoffset() for instant in instants]
    return [instants[at] for at in range(1, len(instants)) if offsets[at] != offsets[at - 1]]


def time_script(zone, seed):
    """Statements for a session in the zone, and whether the node may refuse them. They use each form at least once."""
    choose = random.Random(f"{zone} {seed}").choice
    changes = clock_changes(zone, choose(YEARS))

    def instant():
        days = choose((0, 0, 0, -1, 1, -7, -31))
        return choose(changes) + timedelta(days=days, minutes=choose((-90, -60, -30, -15, 0, 15, 30, 60)))

    def clock():
        local = instant().astimezone(ZoneInfo(zone)).replace(tzinfo=None)
        return local + timedelta(hours=choose((0, 0, 1)))  # an hour later may not exist

    def filled(form, **given):
        local = clock()
        constant = choose((f"'{local}'::timestamp", f"'{local.date()}'::date", f"'{instant()}'::timestamptz"))
        words = {"step": choose(STEPS), "zone": choose((zone, *ZONES)), "instant": instant()}
        words |= {"clock": local, "day": local.date(), "fields": ", ".join(map(str, local.timetuple()[:6]))}
        return form.format(**words, spelling=choose(SPELLINGS), constant=constant, **given)

    yield f"DROP TABLE IF EXISTS moments; {TABLE}", False
    for number in range(ROWS):
        local = clock()
        zoned = choose((instant(), local, local.date(), f"{local} {zone}"))
        texts = (zoned, local, local.date(), choose(STEPS), f"{local} {choose(('', zone, 'CET', 'UTC+3'))}", zoned)
        yield f"INSERT INTO moments VALUES ({number}, {', '.join(repr(str(text)) for text in texts)})", False
    for form in _split(VALUES):
        for unit in UNITS if "{" in form else UNITS[:1]:
            yield f"SELECT {filled(form, unit=unit)} FROM moments ORDER BY id", False
    for form in _split(CONDITIONS):
        for left, right in ("z", "t"), ("indexed", "d"), ("t", "z"), ("d", "z"):
            condition = filled(form, left=left, right=right)
            yield f"SELECT DISTINCT id FROM moments WHERE {condition} ORDER BY id", False  # PostgreSQL may repeat a row
    for series in _split(UNEVEN_SERIES):
        for number in range(ROWS):
            yield f"SELECT {series} FROM moments WHERE id = {number}", True
    yield "DROP TABLE moments", False
