"""The PostgreSQL protocol without a network."""

import struct

import pytest

from tests.seeds import rounds
from tests.sql.pgwire.talking import SYNC, Talk, bind, code, execute, greeting, kinds, message, parse, query
from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire.requests import Cancel, RunStatement


def refusing(text, values):
    raise SqlError("42P01", f"no {text}")


def test_a_client_is_greeted_with_settings_and_its_key() -> None:
    said = Talk().say(greeting(user="default", database="d"))
    assert kinds(said).replace("S", "") == "RKZ"
    assert (b"S", b"server_version\x0015.0\0") in said


def test_a_password_is_asked_for_and_checked() -> None:
    talk = Talk(password="secret")
    assert talk.say(greeting(user="ann")) == [(b"R", struct.pack(">i", 3))]
    assert kinds(talk.say(message(b"p", b"secret\0"))).endswith("KZ")
    talk = Talk(password="secret")
    talk.say(greeting(user="ann"))
    assert code(talk.say(message(b"p", b"wrong\0"))) == "28P01"
    assert talk.over


def test_a_password_never_travels_where_others_can_read_it() -> None:
    talk = Talk(password="secret", local=False)
    assert code(talk.say(greeting(user="ann"))) == "28000"
    talk = Talk(password="secret", local=False, tls=True)
    assert kinds(talk.say(greeting(80_877_103))) == "S"
    assert talk.secured
    assert kinds(talk.say(greeting(user="ann"))) == "R"


def test_what_comes_between_the_request_for_tls_and_its_answer_is_refused() -> None:
    assert code(Talk(tls=True).say(greeting(80_877_103), greeting(user="ann"))) == "08P01"


def test_a_node_that_takes_tls_only_takes_nobody_else() -> None:
    assert code(Talk(tls=True, only=True).say(greeting(user="ann"))) == "28000"


def test_a_request_to_cancel_is_no_session() -> None:
    talk = Talk()
    talk.say(greeting(80_877_102)[:4], struct.pack(">i", 80_877_102), b"")
    talk = Talk()
    talk.say(struct.pack(">ii", 16, 80_877_102), b"abcdefgh")
    assert talk.over
    assert talk.asked == [Cancel(b"abcdefgh")]


def test_a_newer_client_is_told_which_protocol_there_is() -> None:
    assert Talk().say(greeting(196_610, user="ann"))[0] == (b"v", struct.pack(">ii", 196_608, 0))


def test_a_simple_query_gives_columns_rows_and_its_tag() -> None:
    said = Talk().come().say(query("select 1; ; select 2 -- ;"))
    assert kinds(said) == "TDDDCTDDDCZ"
    assert said[2] == (b"D", struct.pack(">hi", 2, 1) + b"2" + struct.pack(">i", -1))
    assert said[4] == (b"C", b"SELECT 3\0")


def test_nothing_behind_an_error_runs() -> None:
    talk = Talk(refusing).come()
    said = talk.say(query("select 1; select 2"))
    assert (kinds(said), code(said)) == ("EZ", "42P01")
    assert len([one for one in talk.asked if isinstance(one, RunStatement)]) == 1
    talk.answer = Talk().answer
    assert kinds(talk.say(query("select 1"))) == "TDDDCZ"


def test_after_an_error_all_is_skipped_up_to_the_next_sync() -> None:
    talk = Talk(refusing).come()
    assert kinds(talk.say(parse("select 1"), bind(), execute(), parse("select 2"), bind(), execute(), SYNC)) == "12EZ"


def test_odd_questions_get_an_error_and_the_next_one_an_answer() -> None:
    talk = Talk().come()
    assert kinds(talk.say(query('show "ALL"')))[-2:] == "CZ"
    for text in ("set a = 1", "create table x (a text)", ""):
        assert code(talk.say(query(f"declare c cursor for {text}"))) == "42601"
    assert kinds(talk.say(query("select 1")))[-2:] == "CZ"


def test_rows_are_fetched_in_pieces() -> None:
    talk = Talk().come()
    talk.say(query("begin"))
    assert kinds(talk.say(parse("select 1"), bind(), execute(2), execute(2), SYNC)) == "12DDsDCZ"


def test_parameters_have_the_types_that_the_client_gives() -> None:
    talk = Talk().come()
    talk.say(parse("select '$1', $1, $2", oids=(23, 0)), bind(b"\0\0\0\7", bytes(8), binary=1), execute(), SYNC)
    assert talk.asked[-1] == RunStatement("select '$1', CAST($1 AS INTEGER), CAST($2 AS BIGINT)", ["7", "0"], 0)


def test_a_transaction_that_failed_takes_nothing_but_its_end() -> None:
    talk = Talk(refusing).come()
    assert talk.say(query("begin"))[-1] == (b"Z", b"T")
    assert talk.say(query("select 1"))[-1] == (b"Z", b"E")
    assert code(talk.say(query("select 1"))) == "25P02"
    assert talk.say(query("commit")) == [(b"C", b"ROLLBACK\0"), (b"Z", b"I")]


def test_cursors_give_their_rows_once() -> None:
    talk = Talk().come()
    talk.say(query("begin; declare c no scroll cursor for select 1"))
    assert kinds(talk.say(query("fetch 2 from c"))) == "TDDCZ"
    assert talk.say(query("fetch 99999999999999999999 in c"))[-2] == (b"C", b"FETCH 1\0")
    assert talk.say(query("fetch forward all in c"))[-2] == (b"C", b"FETCH 0\0")
    talk.say(query("commit"))
    assert code(talk.say(query("fetch 1 from c"))) == "34000"


def test_a_rollback_closes_the_cursors_of_what_it_undoes() -> None:
    talk = Talk().come()

    def open_cursors(text: str) -> str:
        talk.say(query(text), query("savepoint probe"))
        replies = {name: talk.say(query(f"move 0 in {name}"), query("rollback to probe")) for name in "abcd"}
        return "".join(name for name, said in replies.items() if kinds(said)[0] == "C")

    declare = "declare {} cursor with hold for select 1".format
    talk.say(query(declare("a")))
    script = f"begin; savepoint x; {declare('b')}; release x; savepoint y; {declare('c')}; savepoint z; {declare('d')}"
    assert open_cursors(f"{script}; rollback to z") == "abc"
    assert open_cursors("rollback to y") == "ab"
    assert open_cursors("rollback; begin") == "a"


def test_prepared_statements_are_limited_by_their_size() -> None:
    talk = Talk().come()
    assert "E" not in kinds(talk.say(query("; ".join(f"prepare s{number} as select 1" for number in range(1500)))))
    assert code(talk.say(query(f"prepare long as select '{'x' * (14 << 20)}'"))) == "53400"


def test_a_mirror_shows_that_it_takes_no_writes_until_it_is_promoted() -> None:
    talk = Talk().come()
    for talk.is_mirror, wanted in (True, b"on"), (False, b"off"):
        for name in "in_hot_standby", "transaction_read_only":
            assert talk.say(query(f"show {name}"))[1][1].endswith(wanted)


def test_settings_are_kept_and_those_that_would_change_answers_are_refused() -> None:
    talk = Talk().come(application_name="one", TimeZone="Europe/Rome")
    said = talk.say(query("set application_name = 'two'"))
    assert said[0] == (b"S", b"application_name\0two\0")
    assert b"two" in talk.say(query("show application_name"))[1][1]
    assert talk.protocol.settings.dialect.zone == "Europe/Rome"
    assert code(talk.say(query("set time zone 'Europe/Nowhere'"))) == "22023"
    assert code(talk.say(query("set client_encoding to 'latin1'"))) == "0A000"
    assert kinds(talk.say(query("set client_encoding to 'utf-8'"))) == "CZ"
    assert kinds(talk.say(query("set client_encoding = '''utf-8'''"))) == "CZ"  # asyncpg, through PgBouncer
    talk.say(query("show tables"))
    assert talk.asked[-1].text == "show tables"  # what is no setting of the protocol is the session's
    talk.say(query("set statement_timeout to '2s'"), query("select 1"))
    assert talk.asked[-1].timeout_ms == 2000


@pytest.mark.parametrize(
    ("data", "state"),
    [
        (parse("select 1; select 2"), "42601"),
        (parse("select $99999"), "42P02"),
        (query("declare c cursor for select 1; fetch " + "9" * 5000 + " from c"), "22003"),
        (bind(name="none"), "26000"),
        (execute(portal="none"), "34000"),
        (parse("select $1") + bind(), "08P01"),
        (parse("select $1", oids=(23,)) + bind(b"xy", binary=1), "22P03"),
        (message(b"P", b"no end"), "08P01"),
        (message(b"F"), "08P01"),
        (parse("x" * (18 << 20)), "54000"),
        (message(b"P", b"\0\xff\0\0\0"), "22021"),
    ],
)
def test_bad_messages_get_an_error_and_the_session_goes_on(data, state) -> None:
    talk = Talk().come()
    assert code(talk.say(data, SYNC)) == state
    assert kinds(talk.say(query("select 1"))) == "TDDDCZ"


OTHERS = [b"GET / HTTP/1.1\r\n\r\n", b"\x16\3\1\2\0\1\0\1\xfc\3\3", bytes(8), b"\xff" * 8]


@pytest.mark.parametrize("data", OTHERS)
def test_who_speaks_something_else_is_told_so(data) -> None:
    talk = Talk()
    assert code(talk.say(data)) == "08P01"
    assert talk.over


def test_a_message_that_is_too_long_ends_the_session() -> None:
    talk = Talk().come()
    assert code(talk.say(b"Q" + struct.pack(">i", 1 << 30))) == "54000"
    assert talk.over


def test_prepared_statements_are_bounded() -> None:
    talk = Talk().come()
    assert code(talk.say(*(parse("select 1", str(number)) for number in range(9_000)), SYNC)) == "53400"
    assert kinds(talk.say(query("deallocate all"), parse("select 1", "one"), SYNC)) == "CZ1Z"


def test_no_bytes_bring_it_to_a_fault() -> None:
    """Whatever comes, the client gets answers or an error."""
    good = [parse("select $1, $2", "s", (23, 1009)), bind(b"1", b"{a}", name="s"), execute(1), SYNC, query("show all")]
    good += [query("fetch 1 from c"), query("declare c cursor for x"), message(b"D", b"Ss\0"), message(b"D", b"P\0")]
    good += [message(b"C", b"Ss\0"), bind(b"\0\0\0\1", b"\0" * 20, name="s", binary=1), query("set x to 1")]
    for draw in rounds(500):
        talk = Talk().come()
        for _ in range(8):
            data = bytearray(draw.choice(good))
            for _ in range(draw.choice((0, 0, 1, 3))):
                data[draw.randrange(5, len(data)) if len(data) > 5 else 0] = draw.randrange(256)
            if talk.over:
                break
            talk.say(bytes(data))


def test_no_statement_runs_if_a_comment_of_the_message_has_no_end() -> None:
    talk = Talk().come()
    assert code(talk.say(query("delete from a; commit; delete from b /* c/*.csv */ where n = 1"))) == "42601"
    assert not any(isinstance(one, RunStatement) for one in talk.asked)


def test_portals_end_with_their_transaction() -> None:
    talk = Talk().come()
    talk.say(parse("select 1", "s"), SYNC)
    for end in ("commit", "rollback") * 60:
        talk.say(query("begin"))
        assert kinds(talk.say(bind(name="s", portal="p"), execute(1, "p"), SYNC)) == "2DsZ"
        talk.say(query(end))
        assert code(talk.say(query("begin"), execute(1, "p"), SYNC)) == "34000"
        talk.say(query("rollback"))


def test_each_bind_of_a_statement_can_have_other_formats() -> None:
    talk = Talk().come()
    talk.say(parse("SELECT n FROM t WHERE n = $1", "one", [23]), SYNC)
    for value, binary in ((b"1234", 0), (b"1234", 1), (None, 1), (b"1234", 0)):
        talk.say(bind(value, name="one", binary=binary), execute(), SYNC)
    values = [one.parameters for one in talk.asked if isinstance(one, RunStatement)]
    assert values == [["1234"], [str(int.from_bytes(b"1234"))], [None], ["1234"]]
