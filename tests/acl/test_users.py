"""Rules, passwords and limits of users, without a node; their agreement with Redis is a test of its own."""

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from workers.acl import commandset, rules
from workers.acl.compile import compile_user
from workers.acl.limiter import MINUTE_US, Bucket, FailureLimiter
from workers.acl.logins import Logins, TooManyFailures
from workers.acl.passwords import Argon2Hasher, HashQueueFull, PasswordVerifier, sha256
from workers.acl.user import StoredUser, User, decode, default_user, encode


class Plain:
    """A hasher that is quick."""

    def hash(self, password: bytes) -> str:
        return sha256(password)

    def matches(self, password: bytes, stored: str) -> bool:
        return sha256(password) == stored


WORDS = [
    *b"on off nopass reset ~a* %R~b %W~c* allkeys resetkeys &x &* resetchannels +@all -@all +get -get".split(),
    *b"+@read -@read +config -config +config|get -config|get +select|0 -select +@hash -@hash +@slow -@slow".split(),
    *b">p (+set) clearselectors".split(),
    b"(+get ~x* &y)",
]


def made(*words: bytes) -> User:
    return rules.apply_rules(User(b"u"), list(words), Plain())


@settings(deadline=None)
@given(st.lists(st.sampled_from(WORDS), max_size=12))
def test_the_line_of_a_user_makes_it_again(words: list[bytes]) -> None:
    try:
        user = made(*words)
    except rules.BadRule:
        return
    again = rules.join_selector_words(user.acl_list_line().split(b" ")[2:])
    assert made(b"resetpass", *again) == user
    assert decode(encode(user)) == user


@settings(deadline=None)
@given(st.lists(st.sampled_from([word for word in WORDS if word[:1] in b"+-"]), max_size=12))
def test_what_is_left_out_of_the_rules_means_nothing(words: list[bytes]) -> None:
    bits = 0
    for word in words:
        rule = word.decode()
        if not commandset.is_first_argument_rule(rule):
            bits = (
                bits | commandset.commands_covered_by_rule(rule)
                if rule[0] == "+"
                else bits & ~commandset.commands_covered_by_rule(rule)
            )
    assert commandset.allowed_commands(made(*words).selectors[0].commands) == bits


def test_commands_that_the_node_lacks_may_be_allowed_and_denied() -> None:
    """They cannot run. Their rules stay for the version that has them."""
    lacking = next(name for name, command in commandset.COMMANDS.items() if command.bit >= commandset.IDS_MAX)
    denied = made(b"+@all", b"-" + lacking.encode())
    assert denied.selectors[0].commands == ("+@all", f"-{lacking}")
    assert compile_user(denied) == compile_user(made(b"+@all")), "who may do everything that there is is not looked at"
    allowed = made(b"+get", b"+" + lacking.encode())
    assert allowed.selectors[0].commands == ("-@all", "+get", f"+{lacking}")
    assert compile_user(allowed) == compile_user(made(b"+get"))


def test_rules_are_all_or_none() -> None:
    before = default_user()
    with pytest.raises(rules.BadRule):
        rules.apply_rules(before, [b"off", b"resetkeys", b"+nosuch"], Plain())
    assert before == default_user()


@pytest.mark.parametrize(
    "word",
    [
        b"#$argon2id$v=19$m=4294967296,t=2,p=1$c2FsdHNhbHRzYWx0$" + b"A" * 43,
        b"#$argon2id$v=19$m=999999,t=2,p=1$c2FsdHNhbHRzYWx0$" + b"A" * 43,
        b"#$argon2i$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0$" + b"A" * 43,
        b"#$argon2id$v=19$m=19456,t=2,p=1$c2Fsd$" + b"A" * 43,
    ],
)
def test_a_hash_that_would_cost_too_much_is_refused(word: bytes) -> None:
    with pytest.raises(rules.BadRule):
        made(word)


def test_new_passwords_are_argon2id_and_compare() -> None:
    hasher = Argon2Hasher()
    stored = hasher.hash(b"secret")
    assert rules.ARGON2.fullmatch(stored) and stored != hasher.hash(b"secret")
    assert hasher.matches(b"secret", stored) and not hasher.matches(b"guess", stored)
    user = rules.apply_rules(User(b"u"), [b">secret", b">secret", b">other"], hasher)
    assert len(user.passwords) == 2
    assert len(rules.apply_rules(user, [b"<secret"], hasher).passwords) == 1


def test_passwords_are_checked_against_the_present_user() -> None:
    async def scene() -> None:
        passwords = PasswordVerifier(asyncio.get_running_loop())
        user = rules.apply_rules(User(b"u"), [b"on", b">secret"], passwords.hasher())
        assert await passwords.check(user, b"secret", hides=True)
        assert await passwords.check(user, b"secret", hides=True)
        assert not await passwords.check(user, b"guess", hides=True)
        assert not await passwords.check(None, b"secret", hides=True)
        off = rules.apply_rules(user, [b"off"], passwords.hasher())
        assert not await passwords.check(off, b"secret", hides=True)
        changed = rules.apply_rules(user, [b"resetpass", b"#" + sha256(b"new").encode()], passwords.hasher())
        assert not await passwords.check(changed, b"secret", hides=False)
        assert await passwords.check(changed, b"new", hides=False)

    asyncio.run(scene())


def test_every_answer_costs_one_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wrong, of a user that is off, of nobody: the time tells neither who exists nor how near a guess was."""
    compared: list[bytes] = []
    matches = Argon2Hasher.matches

    def counted(self: Argon2Hasher, password: bytes, stored: str) -> bool:
        compared.append(password)
        return matches(self, password, stored)

    async def scene() -> None:
        passwords = PasswordVerifier(asyncio.get_running_loop())
        user = rules.apply_rules(User(b"u"), [b"on", b">secret"], passwords.hasher())
        off = rules.apply_rules(user, [b"off"], passwords.hasher())
        nopass = User(b"n")
        monkeypatch.setattr(Argon2Hasher, "matches", counted)
        for known, guess in ((user, b"wrong"), (user, b"secreT"), (off, b"secret"), (None, b"secret"), (nopass, b"x")):
            assert not await passwords.check(known, guess, hides=True)
        assert compared == [b"wrong", b"secreT", b"secret", b"secret", b"x"]

    asyncio.run(scene())


# Proves: U6
def test_waiting_passwords_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("workers.acl.passwords.WAITING_MAX", 2)

    async def scene() -> None:
        passwords = PasswordVerifier(asyncio.get_running_loop())
        user = rules.apply_rules(User(b"u"), [b"on", b">secret"], passwords.hasher())
        checks = [passwords.check(user, b"guess%d" % number, hides=True) for number in range(2 + 3)]
        done = await asyncio.gather(*checks, return_exceptions=True)
        assert [isinstance(one, HashQueueFull) for one in done].count(True) == 3

    asyncio.run(scene())


def log_in_at_once(attempts: list[tuple[str, bytes]]) -> list[bool | BaseException]:
    """Tries each (address, password). The password is b"secret", and an address may fail three times."""

    async def scene() -> list[bool | BaseException]:
        passwords = PasswordVerifier(asyncio.get_running_loop())
        user, logins = rules.apply_rules(User(b"u"), [b"on", b">secret"], passwords.hasher()), Logins(passwords, 3, int)
        checks = [logins.check(address, user, password, hides=True) for address, password in attempts]
        return await asyncio.gather(*checks, return_exceptions=True)

    return asyncio.run(scene())


def test_equal_logins_share_one_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("workers.acl.passwords.WAITING_MAX", 1)
    assert log_in_at_once([(f"192.0.2.{number % 100}", b"secret") for number in range(300)]) == [True] * 300


def test_an_outdated_password_counts_as_one_guess() -> None:
    assert log_in_at_once([("192.0.2.1", b"old")] * 50 + [("192.0.2.1", b"secret")]) == [False] * 50 + [True]


# Proves: U6
def test_concurrent_guesses_do_not_outrun_the_limit() -> None:
    found = log_in_at_once([("192.0.2.1", word) for word in (b"secret", b"a", b"b", b"c", b"d", b"secret")])
    assert found[:4] == [True, False, False, False] and all(isinstance(one, TooManyFailures) for one in found[4:])


def test_an_address_gets_its_tries_back_over_the_minute() -> None:
    limiter = FailureLimiter(4)
    for _ in range(4):
        assert limiter.wait_ms("192.0.2.1", 0) == 0
        limiter.record_failure("192.0.2.1", 0)
    assert 15_000 <= limiter.wait_ms("192.0.2.1", 0) <= 15_001
    assert limiter.wait_ms("192.0.2.2", 0) == 0
    assert limiter.wait_ms("192.0.2.1", MINUTE_US // 4 + 1) == 0


def test_addresses_are_bounded_and_ipv6_counts_by_network() -> None:
    limiter = FailureLimiter(1, addresses_max=10)
    for number in range(100):
        limiter.record_failure(f"192.0.2.{number}", 0)
    assert len(limiter) == 10
    limiter.record_failure("2001:db8::1", 0)
    assert limiter.wait_ms("2001:db8::ffff", 0) > 0
    assert limiter.wait_ms("2001:db8:0:1::1", 0) == 0
    limiter.record_failure("::ffff:198.51.100.1", 0)
    assert limiter.wait_ms("198.51.100.1", 0) > 0


def test_a_bucket_never_holds_more_than_its_size() -> None:
    bucket = Bucket(2, 1_000_000, 0)
    assert [bucket.take_token(10_000_000) for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize(
    ("words", "joined"),
    [
        ([b"(+get", b"+set)"], [b"(+get +set)"]),
        ([b"(+get", b"(+set", b"+del)"], [b"(+set +del)"]),
        ([b"(+get", b"(+set)", b"+x)"], [b"(+get (+set)", b"+x)"]),
    ],
)
def test_words_of_selectors_are_joined_as_redis_joins_them(words: list[bytes], joined: list[bytes]) -> None:
    assert rules.join_selector_words(words) == joined


def test_an_open_selector_is_named_by_its_last_beginning() -> None:
    with pytest.raises(rules.UnmatchedParenthesis, match=r"^\($"):
        rules.join_selector_words([b"(%W~w2 +set +copy) ", b"("])


@pytest.mark.parametrize(
    ("category", "name"),
    [(b"json", "json.get"), (b"SEARCH", "ft.search"), (b"timeseries", "ts.add"), (b"bloom", "bf.add")],
)
def test_the_category_of_a_module_has_its_commands(category: bytes, name: str) -> None:
    user = rules.apply_rules(User(b"u"), [b"+@" + category, b"(+@all -@%s)" % category], Plain())
    wanted = commandset.allowed_commands(user.selectors[0].commands)
    assert wanted >> commandset.COMMANDS[name].bit & 1 and not wanted >> commandset.COMMANDS["get"].bit & 1
    assert decode(encode(user)) == user
    allowed = [commandset.allowed_commands(selector.commands) for selector in user.selectors]
    assert allowed == [wanted, commandset.EVERYTHING & ~wanted]
    stored_twice = StoredUser(b"u", selectors_as_given=user.selectors)
    assert decode(encode(stored_twice)) == user
