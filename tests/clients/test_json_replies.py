"""Answers of the JSON commands as RedisJSON's documentation shows them, and what is refused, with which words."""

import json

import pytest

from tests.clients.command_harness import Harness

# A document, and what is asked of it: a line each, with the reply behind ->. RESP2, line ends as blanks.
SESSIONS = r"""
{"a":2} : JSON.SET k $.b 8 -> +OK : JSON.GET k $ -> $15 [{"a":2,"b":8}]
{"f1":{"a":1},"f2":{"a":2}} : JSON.SET k $..a 3 -> +OK : JSON.GET k -> $27 {"f1":{"a":3},"f2":{"a":3}}
1 : JSON.SET k $.x.y 2 -> $-1 : JSON.SET k $ 5 NX -> $-1 : JSON.SET k $.x 5 XX -> $-1
{"a":[]} : JSON.SET k $.a[0] 1 -> -ERR index out of bounds : JSON.SET k $..b 1 -> -ERR wrong static path
{"a":[2,4,6,8]} : JSON.MERGE k $.a [10,12] -> +OK : JSON.GET k $ -> $15 [{"a":[10,12]}]
{"f1":{"a":1},"f2":{"a":2}} : JSON.MERGE k $ {"f1":null,"f2":{"a":3,"b":4},"f3":[2]} -> +OK
{"obj":{"a":1},"arr":[1],"str":"s","bool":true,"int":42,"float":3.14} : JSON.CLEAR k $.* -> :4
{"a":[3],"nested":{"a":{"b":2,"c":1}}} : JSON.OBJKEYS k $..a -> *2 $-1 *2 $1 b $1 c : JSON.OBJKEYS k .x -> $-1
{"a":"foo","n":{"a":"hello"},"m":{"a":31}} : JSON.STRLEN k $..a -> *3 :3 :5 $-1
{"bool":true} : JSON.TOGGLE k $.bool -> *1 :0 : JSON.TOGGLE k .bool -> $4 true : JSON.TOGGLE k .x -> -ERR Path '$.x'
{"a":"b","b":[{"a":2},{"a":5},{"a":"c"}]} : JSON.NUMINCRBY k $..a 2 -> $15 [null,4,7,null]
{"foo":"bar"} : JSON.NUMINCRBY k .foo2 3 -> -ERR Path '$.foo2' does not exist or does not contains a number
{"foo":"bar"} : JSON.NUMINCRBY k $.foo2 3 -> $2 [] : JSON.GET k .x -> -ERR Path '$.x' does not exist
[9223372036854775807,1.5e308] : JSON.NUMINCRBY k $[0] 1 -> $22 [9.223372036854776e18]
[9223372036854775807,1.5e308] : JSON.NUMMULTBY k $[1] 10 -> -ERR result is not a number
[0,1,2,3] : JSON.ARRTRIM k $ 1 1 -> *1 :1 : JSON.ARRPOP k -> $1 1 : JSON.ARRPOP k . -> $-1
[0,1,2,3] : JSON.ARRINSERT k . 9 1 -> -ERR index out of bounds : JSON.ARRINDEX k . 3 1 -> :3
{"a":1,"b":[1,2.5,true,null]} : JSON.RESP k -> *5 +{ $1 a :1 $1 b *5 +[ :1 $3 2.5 +true $-1
{"a":1} : JSON.TYPE k $.a -> *1 $7 integer : JSON.TYPE k .b -> $-1 : JSON.TYPE none $ -> $-1
{"a":1} : JSON.DEL k $.a -> :1 : JSON.DEL k -> :1 : JSON.DEL k -> :0
"""


@pytest.mark.parametrize("session", SESSIONS.strip().splitlines())
def test_answers_are_those_of_the_documentation(harness: Harness, session: str) -> None:
    document, *asked = session.split(" : ")
    harness.run(b"JSON.SET", b"k", b"$", document.encode())
    for one in asked:
        command, _, expected = one.partition(" -> ")
        reply = harness.run(*command.encode().split()).replace(b"\r\n", b" ").decode()
        assert reply.startswith(expected) if expected[0] == "-" else reply.strip() == expected, command


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (b"[" * 10_000, b"recursion limit exceeded at line 1 column 129"),
        (b'{"a":' * 10_000, b"recursion limit exceeded"),
        (b'"\xff"', b"ERR Couldn't parse as UTF-8 string"),
        (b'"\xed\xa0\x80"', b"ERR Couldn't parse as UTF-8 string"),
        (b"[1,\n2e999]", b"number out of range at line 2 column 6"),
        (b'{"a" 1}', b"expected `:` at line 1 column 6"),
        (b"[1 2]", b"expected `,` or `]` at line 1 column 4"),
        (b'"\t"', b"control character (\\u0000-\\u001F) found while parsing a string at line 1 column 2"),
        (b"", b"EOF while parsing a value at line 1 column 0"),
        (b"01", b"invalid number"),
        (b"nul", b"EOF while parsing a value"),
    ],
)
def test_what_is_no_json_is_refused_and_changes_nothing(harness: Harness, text: bytes, error: bytes) -> None:
    harness.run(b"JSON.SET", b"k", b"$", b"[1]")
    for path in (b"$", b"$[0]"):
        assert harness.run(b"JSON.SET", b"k", path, text)[1:].startswith(error)
    assert harness.run(b"JSON.GET", b"k") == b"$3\r\n[1]\r\n"


@pytest.mark.parametrize(
    ("path", "error"),
    [
        (b"$" + b".a" * 40_000, b"ERR a path has at most 65536 bytes"),
        (b"$[?(" + b"(" * 1000, b"Error occurred on position"),
        (b"$[?(@" + b"||@" * 2000 + b")]", b"Error occurred on position"),
        (b"$[", b"Error occurred on position 2, expected an index"),
        (b"$.a]", b"Error occurred on position 3, expected '.' or '['"),
        (b"$..*..*..*..*..*", b"ERR this path looks at too many values"),
    ],
)
def test_paths_that_cannot_be_gone_are_refused(harness: Harness, path: bytes, error: bytes) -> None:
    deep = b'["' + b"x" * 3000 + b'",1,2' + b",[1,2,3" * 40 + b"]" * 41
    harness.run(b"JSON.SET", b"k", b"$", deep)
    assert harness.run(b"JSON.GET", b"k", path)[1:].startswith(error)


def test_a_document_stays_within_its_bounds(harness: Harness) -> None:
    harness.run(b"JSON.SET", b"k", b"$", b"[" * 100 + b"]" * 100)
    assert (
        harness.run(b"JSON.SET", b"k", b"$" + b"[0]" * 99, b"[" * 30 + b"]" * 30)
        == b"-ERR recursion limit exceeded\r\n"
    )
    harness.run(b"JSON.SET", b"k", b"$", b"[" + b"1," * 1000 + b"1]")
    error = harness.run(b"JSON.SET", b"k", b"$[*]", b'"' + b"x" * 20_000 + b'"')
    assert error == b"-ERR the document would take more than 16777216 bytes\r\n"
    assert harness.run(b"JSON.ARRLEN", b"k") == b":1001\r\n"


@pytest.mark.parametrize(
    ("pattern", "text", "matches"),
    [
        ("foo", "barefoots", True),
        ("^foo$", "afoo", False),
        ("(?i)AL", "ALloy", True),
        ("^a{2,3}b$", "aaaab", False),
        ("[^a-c]+x", "abcdx", True),
        ("\\bcat\\b", "concat", False),
        ("é.$", "café!", True),
        ("[[:alpha:]]{3}", "ab1", False),
        ("(x+x+)+y", "x" * 5000, False),  # which a search that goes back would never end
        ("(", "(", False),
    ],
)
def test_patterns_in_filters(harness: Harness, pattern: str, text: str, matches: bool) -> None:
    quoted = json.dumps(text, ensure_ascii=False).encode()
    harness.run(b"JSON.SET", b"k", b"$", b"[%s]" % quoted)
    found = b"[%s]" % quoted if matches else b"[]"
    path = f"$[?(@ =~ {json.dumps(pattern, ensure_ascii=False)})]".encode()
    assert harness.run(b"JSON.GET", b"k", path) == b"$%d\r\n%s\r\n" % (len(found), found)


@pytest.mark.parametrize("pattern", ["(?i)élan", "\\p{L}", "(?x)a", "(a{1000}){1000}"])
def test_an_unsupported_pattern_is_refused(harness: Harness, pattern: str) -> None:
    quoted = json.dumps(pattern, ensure_ascii=False)
    harness.run(b"JSON.SET", b"k", b"$", f'[{{"text":"Élan","pattern":{quoted}}}]'.encode())
    for command in b"JSON.GET", b"JSON.DEL":
        for operand in quoted, "@.pattern":
            assert harness.run(command, b"k", f"$[?(@.text =~ {operand})]".encode()).startswith(b"-ERR this pattern")


@pytest.mark.parametrize(
    ("a", "b", "are_equal"),
    [
        ('{"x":1,"y":[2,{"p":3,"q":4}]}', '{"y":[2,{"q":4,"p":3}],"x":1}', True),
        ("[1,2]", "[1.0,2]", True),
        ("[1,2]", "[2,1]", False),
        ("[1]", "[1,1]", False),
        ('{"x":1}', '{"y":1}', False),
        ("[]", "{}", False),
    ],
)
def test_filters_compare_containers_by_value(harness: Harness, a: str, b: str, are_equal: bool) -> None:
    harness.run(b"JSON.SET", b"k", b"$", f'[{{"a":{a},"b":{b}}}]'.encode())
    assert harness.run(b"JSON.DEL", b"k", b"$[?(@.a == @.b)]") == b":%d\r\n" % are_equal


def test_documents_are_keys_like_others(harness: Harness) -> None:
    """DUMP gives what Redis's own module writes, so that RESTORE takes either's."""
    document = b'{"a":[1,2.5,"\xc3\xa9"]}'
    whole = b"$%d\r\n%s\r\n" % (len(document), document)
    harness.run(b"JSON.SET", b"{k}1", b"$", document)
    assert harness.run(b"TYPE", b"{k}1") == b"+ReJSON-RL\r\n"
    dump = harness.run(b"DUMP", b"{k}1").partition(b"\r\n")[2][:-2]
    assert (
        dump[:10] == bytes.fromhex("078145e25238df912c03") and document in dump
    )  # a module's value, and the module's number
    assert harness.run(b"RESTORE", b"{k}2", b"0", dump) == b"+OK\r\n"
    assert (
        harness.run(b"COPY", b"{k}2", b"{k}3") == b":1\r\n" and harness.run(b"RENAME", b"{k}3", b"{k}4") == b"+OK\r\n"
    )
    assert harness.run(b"JSON.GET", b"{k}4") == whole
    assert harness.run(b"PEXPIRE", b"{k}4", b"1000") == b":1\r\n"
    assert harness.run(b"JSON.SET", b"{k}4", b"$.a", b"1") == b"+OK\r\n"
    assert harness.run(b"PTTL", b"{k}4") == b":1000\r\n"
    assert harness.run(b"JSON.GET", b"{k}4", now_ms=1_002_000) == b"$-1\r\n"
    assert (
        harness.run(b"GET", b"{k}1")[:10] == b"-WRONGTYPE" and harness.run(b"HGET", b"{k}1", b"a")[:10] == b"-WRONGTYPE"
    )
    harness.run(b"SET", b"{k}5", b"1")
    assert harness.run(b"JSON.GET", b"{k}5") == b"-ERR Existing key has wrong Redis type\r\n"
