"""Dates, times and durations in expressions and as properties."""

import pytest

from tests.graph.random_graphs import spread_ids
from tests.graph.session import Session
from workers.engines.graph.model import GraphError

TEXTS = {
    "date()": "2023-11-14",
    "localtime.transaction()": "22:13:20",
    "date('2020-W10-3')": "2020-03-04",
    "date('2020-100')": "2020-04-09",
    "date('202003')": "2020-03-01",
    "date('0001-01-01T23:59:59.5')": "0001-01-01",
    "date({year: 2020, quarter: 2, dayOfQuarter: 91})": "2020-06-30",
    "date(localdatetime('1969-12-31 23:59'))": "1969-12-31",
    "localtime('1011')": "10:11:00",
    "localdatetime('2020-03-04T10:11:12.000+00:00')": "2020-03-04T10:11:12",
    "localdatetime({year: 2020, week: 1, hour: 3})": "2019-12-30T03:00:00",
    "duration('P1Y14M2W3DT25H-1M')": "P2Y2M18DT59M",
    "duration({hours: 1.5, milliseconds: 2000})": "PT1H30M2S",
    "duration({})": "PT0S",
    "duration('P1D') - duration('P1M')": "P-1M1D",
    "date('2020-01-31') + duration('P1M')": "2020-02-29",
    "date('2020-03-01') - duration('PT47H')": "2020-02-29",
    "duration('PT2H') + localtime('23:00')": "01:00:00",
    "'on ' + date('2020')": "on 2020-01-01",
    "date('2020') < date('2021') AND duration('P1D') = duration('PT24H')": "true",
    "date('2020') = localdatetime('2020') OR date('1970') = 0": "false",
    "date('2020') < localdatetime('2021')": None,
    "date(null)": None,
    "date('2021-01-03').weekYear * 10 + date('2021-01-03').dayOfWeek": "20207",
    "duration('P1Y2M').months + localtime('10:11').minute": "13",
    "typeOf(localdatetime())": "Datetime",
}
ERRORS = {
    "date('2021-02-29')": "Failed to parse date '2021-02-29': day 29 must be in range",
    "date('03/04/2020')": "ISO 8601",
    "date({year: 2021, ordinalDay: 366})": "ordinalDay is out of range",
    "date({year: 2020, quarter: 1, dayOfQuarter: 92})": "dayOfQuarter is out of range",
    "date({year: 2020, month: 1, week: 1})": "'week' does not belong",
    "date({year: 9223372036854775807})": "Failed to parse",
    "date({month: 1})": "year is missing",
    "localtime({hour: 1.5})": "must be integers",
    "localtime('24:00')": "hour must be",
    "localtime('10:11:12.5')": "whole seconds",
    "localdatetime('2020-03-04T10:11:12+02:00')": "no zone",
    "duration('P')": "ISO 8601",
    "duration('PT0.5S')": "whole seconds",
    "duration({months: 0.5})": "whole months",
    "duration({days: 1 / 0.0})": "Failed to parse",
    "duration({years: 9223372036854775807})": "years 1 to 9999",
    "date('9999-12-31') + duration('P1D')": "years 1 to 9999",
    "date() + 1": "expected Duration but was Integer",
    "date() + date()": "expected Duration but was Date",
    "1 - duration('P1D')": "but was Duration",
    "date().hour": "no component 'hour'",
}


@pytest.fixture(scope="module")
def graph():
    return Session()


def test_expressions(graph):
    assert {text: graph.value(f"RETURN toString({text})") for text in TEXTS} == TEXTS


@pytest.mark.parametrize("text", ERRORS)
def test_what_a_value_cannot_hold_is_refused(graph, text):
    with pytest.raises(GraphError, match=ERRORS[text]):
        graph(f"RETURN {text}")


def test_they_are_stored_merged_and_grouped_by_other_processes():
    graph = Session(peers=1)
    for number in range(8):
        graph("MERGE (e:E {n: $n, day: date({year: 2020 + $n % 2}), spans: [duration('P1M')]})", n=number)
        spread_ids(graph)
    graph("MERGE (e:E {day: date('2020')})")
    rows = graph("MATCH (e:E) WHERE e.day.year > 2000 RETURN e.day, e.spans, count(*) ORDER BY e.day DESC")
    assert repr(rows) == "[(Date(2021-01-01), [Duration(P1M)], 4), (Date(2020-01-01), [Duration(P1M)], 4)]"
    assert graph.host.answered
