"""Which copy of each group a recovery takes."""

from types import SimpleNamespace

import pytest

from nodedb_node.errors import StartError
from nodedb_node.multiraft.wal_records import QUARANTINED
from nodedb_node.native.store import GroupHeader
from workers.redistribute import GroupCopy, best_copy_per_group


def copy(source: str, vshards: range, term: int, index: int, halt: str = "") -> GroupCopy:
    return GroupCopy(SimpleNamespace(data_dir=source), vshards, GroupHeader(index, term, b""), halt)


def chosen(groups: dict[int, range], *copies: GroupCopy) -> list[tuple[str, range]]:
    return [(one.source.data_dir, one.vshards) for one in best_copy_per_group(groups, copies).values()]


def test_a_later_term_beats_a_longer_log_and_the_first_of_equals_wins() -> None:
    rows = range(8)
    assert chosen({0: rows}, copy("a", rows, 2, 90), copy("b", rows, 3, 50), copy("c", rows, 3, 50)) == [("b", rows)]
    assert chosen({0: rows}, copy("a", rows, 0, 0), copy("b", rows, 1, 1)) == [("b", rows)]


def test_a_copy_from_before_a_split_stands_in_for_the_half_that_nobody_has() -> None:
    low, high = range(4), range(4, 8)
    copies = copy("before", range(8), 2, 10), copy("after", low, 2, 15), copy("after", high, 0, 0)
    assert chosen({0: low, 8: high}, *copies) == [("after", low), ("before", high)]


def test_a_halted_copy_is_passed_over_but_never_for_an_empty_one() -> None:
    rows = range(8)
    halted = copy("a", rows, 3, 90, "it is quarantined")
    assert chosen({0: rows}, halted, copy("b", rows, 3, 80)) == [("b", rows)]
    with pytest.raises(StartError, match="the only copy of group 0, in a, is halted: it is quarantined"):
        chosen({0: rows}, copy("b", rows, 0, 0), halted)


def test_a_copy_that_lost_its_log_is_the_last_resort_of_a_repair(capsys) -> None:
    rows = range(8)
    copies = [copy("a", rows, 3, 80, QUARANTINED), copy("b", rows, 3, 90, QUARANTINED)]
    with pytest.raises(StartError, match="recover --repair"):
        best_copy_per_group({0: rows}, copies)
    assert best_copy_per_group({0: rows}, copies, accepts_loss=True) == {0: copies[1]}
    assert "in b, ends at entry 90" in capsys.readouterr().out


def test_a_complete_copy_beats_an_incomplete_one_unless_it_lacks_entries() -> None:
    rows = range(8)
    mixed = copy("mixed", rows, 3, 50)._replace(reach=90)
    assert chosen({0: rows}, mixed, copy("complete", rows, 3, 50)) == [("complete", rows)]
    assert chosen({0: rows}, copy("older", rows, 3, 40), mixed) == [("mixed", rows)]
