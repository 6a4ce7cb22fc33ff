"""Files as people save them give the rows of a clean file, or a message that names the line and the remedy."""

import datetime
import decimal
import gzip
import io

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nodedb_node.cli.import_rows import Request, open_source
from nodedb_node.tabular.checking import CheckedFile
from nodedb_node.tabular.csv_source import Hints
from nodedb_node.tabular.loading import Target, column_names
from nodedb_node.tabular.rows import FileError, as_document
from nodedb_node.tabular.source_file import SourceFile

CLEAN = "id,name,zip,since,balance\n1,Zoë,007,2026-01-05,1234.50\n2,Alan,10115,2026-02-21,7.25\n3,Eve,,2026-03-11,-1\n"
ROWS = {
    "1": '{"id":1,"name":"Zoë","zip":"007","since":"2026-01-05","balance":1234.50}',
    "2": '{"id":2,"name":"Alan","zip":"10115","since":"2026-02-21","balance":7.25}',
    "3": '{"id":3,"name":"Eve","since":"2026-03-11","balance":-1}',
}
GERMAN = "id;name;zip;since;balance\n1;Zoë;007;5.1.2026;1.234,50\n2;Alan;10115;21.2.2026;7,25\n3;Eve;;11.3.2026;-1\n"


class Read:
    def __init__(self, path, key, encoding, hints):
        request = Request(str(path), Target("", "json", False), key, None, encoding, Hints(**hints), False)
        source = open_source(SourceFile(str(path)), request)
        checked = CheckedFile(source, key)
        self.rows = {key: as_document(row.cells).decode() for key, row in checked.keyed_rows()}
        self.bad, self.columns, self.notes = dict(checked.bad_rows()), checked.columns, source.notes


@pytest.fixture
def read(tmp_path):
    def read(content, key="id", encoding=None, **hints):
        (tmp_path / "file").write_bytes(content.encode() if isinstance(content, str) else content)
        return Read(tmp_path / "file", key, encoding, hints)

    return read


VARIANTS = {
    "clean": CLEAN,
    "gzip": gzip.compress(CLEAN.encode()),
    **{name: CLEAN.encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252")},
    "crlf": CLEAN.replace("\n", "\r\n"),
    "cr": CLEAN.replace("\n", "\r"),
    "mixed line ends": CLEAN.replace("\n", "\r\n", 2).rstrip(),
    "tabs": CLEAN.replace(",", "\t"),
    "spaces after commas": CLEAN.replace(",", ", "),
    "trailing separator": CLEAN.replace("\n", ",\n"),
    "empty rows": CLEAN.replace("\n2,", "\n\n,,,,\n  \n2,") + ",,,,\n",
    "title": "Customers, 2026\n\n" + CLEAN,
    "padded title": "Customers,,,,\nExported,today,,,\n,,,,\n" + CLEAN,
    "german": GERMAN,
    "declared separator": "sep=;\n" + GERMAN,
    "thousands": CLEAN.replace("1234.50", '"1,234.50"'),
    "month names": CLEAN.replace("2026-01-05", "5 Jan 2026").replace("2026-02-21", "21 February 2026").replace(
        "2026-03-11", "11-Mar-2026"
    ),
}


@pytest.mark.parametrize("name", VARIANTS)
def test_variants_give_the_same_rows(read, name):
    found = read(VARIANTS[name])
    assert (found.rows, found.bad) == (ROWS, {})
    assert list(found.columns.values()) == ["bigint", "text", "text", "date", "double precision"]


@pytest.mark.parametrize(
    "value", ["007", "+4917612345678", "1234567890123456789012", "12E45", "0.12345678901234567891", " a ", "555 123"]
)
def test_identifiers_stay_as_they_are(read, value):
    assert read(f"id,code\n1,{value}\n2,5\n").rows["1"] == f'{{"id":1,"code":"{value}"}}'


@pytest.mark.parametrize(
    ("content", "option", "value"),
    [
        ("id,x\n1,01/02/2026\n", "--dates dmy", '"2026-02-01"'),
        ("id,x\n1,01/02/2026 1:05 PM\n", "--dates mdy", '"2026-01-02 13:05"'),
        ("id;x\n1;1.234\n", "--decimal comma", "1234"),
        ("id;x\n1;1,234\n", "--decimal comma", "1.234"),
        ('id,x\n1,"1,234"\n', "--decimal point", "1234"),
        ('id,x\n1,"1,2"\n', "--decimal comma", "1.2"),
    ],
)
def test_the_user_decides_what_is_ambiguous(read, content, option, value):
    with pytest.raises(FileError, match=f"line 2: .* in column 'x' is ambiguous: add .*{option}"):
        read(content)
    assert read(content, options=(option,)).rows == {"1": f'{{"id":1,"x":{value}}}'}
    assert read(content, text=("x",)).columns["x"] == "text"


def test_a_late_value_decides_a_column(read):
    body = "".join(f"{number},01/02/2026,5\n" for number in range(3000))
    found = read(f"id,day,size\n{body}3000,02/13/2026,n/a\n3001,,\n")
    assert found.rows["0"] == '{"id":0,"day":"2026-01-02","size":"5"}'
    assert "column 'size' is text, because line 3002 has 'n/a'" in found.notes
    assert read(f"id,day,size\n{body}3000,02/13/2026,n/a\n", nulls=("n/a",)).columns["size"] == "bigint"


def test_bad_rows_have_their_lines(read):
    content = 'id,name,size\n,,kg\n1,"two\nlines",5\n2,short\n3,c,7,more\n,no key,8\n1,again,9\n4,d,1\nTotal,,30\n'
    found = read(content)
    assert list(found.rows) == ["1", "4"] and found.columns["id"] == "bigint"
    assert list(found.bad) == [2, 5, 6, 7, 8, 10]
    assert found.bad[8] == "it has the same key as line 3" and "totals" in found.bad[10]
    assert list(read(content, key=None).rows) == ["2", "5", "6", "7"]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("", "no header"),
        ("1,Ann\n2,Bob\n", "line 1 looks like data"),
        ("id,a,a\n1,2,3\n", "two columns are called 'a'"),
        ("number,a\n1,2\n", "--key: there is no column 'id'"),
        ('id,a\n1,b\n2,"open\n3,c\n', "line 3: a quote is not closed"),
        ("id,name\n1,Михаил\n".encode("cp1251"), "line 2 is not UTF-8: .* --encoding"),
        ("id,name\n1,Wałęsa\n".encode("cp1250"), "line 2 is not UTF-8"),
        ("id,name\n1,Müller\n".encode("cp850"), "line 2 is not UTF-8"),
        ("id,name\n1,Zoë\n2,".encode() + b"\xe9\n", "line 3 is not UTF-8"),
        (gzip.compress(CLEAN.encode(), mtime=0)[:-12], "cut off"),
        (b"PAR1 and no more", "Parquet data is damaged"),
        (b"PK\x03\x04", "workbook"),
        ('[{"id": 1}]', "JSON array"),
    ],
)
def test_unreadable_files_are_refused(read, content, message):
    with pytest.raises(FileError, match=message):
        read(content)


def test_options_describe_unusual_files(read):
    assert read("1,Ann\n", columns=("id", "name")).rows == {"1": '{"id":1,"name":"Ann"}'}
    assert read("a,b\nid,2026\n1,5\n", header=2).rows == {"1": '{"id":1,"2026":5}'}
    assert read("ID:name\n1:Юля\n".encode("cp1251"), encoding="cp1251", separator=":").rows == {
        "1": '{"ID":1,"name":"Юля"}'
    }
    assert read(",id\n0,7.0\n").rows == {"7": '{"column1":0,"id":7.0}'}  # as pandas writes it


def test_json_lines_keep_their_types(read):
    lines = [
        '{"id": 1, "n": 1, "zip": "007", "at": "2026-01-05T10:00:00Z", "tags": [1, {"a": null}], "gone": null}',
        '{"id": 2, "n": 2.5, "long": 123456789012345678901234567890}',
        "",
        '{"id": 3,}',
        '{"id": 4, "id": 5}',
        '{"id": 6, "n": NaN}',
        '{"id": 7, "zip": "\\ud800"}',
        "8",
    ]
    found = read("\n".join(lines))
    assert found.rows == {
        "1": '{"id":1,"n":1,"zip":"007","at":"2026-01-05T10:00:00Z","tags":[1,{"a":null}],"gone":null}',
        "2": '{"id":2,"n":2.5,"long":"123456789012345678901234567890"}',
    }
    assert list(found.bad) == [4, 5, 6, 7, 8]
    assert list(found.columns.values()) == ["bigint", "double precision", "text", "timestamptz", "json", "text", "text"]


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_parquet_keeps_its_values(read, pack):
    columns = {
        "id": [1],
        "big": pa.array([2**64 - 1], pa.uint64()),
        "price": [decimal.Decimal("12.50")],
        "ratio": pa.array([0.1], pa.float32()),
        "nan": [float("nan")],
        "day": [datetime.date(2026, 1, 5)],
        "kind": pa.array(["a"]).dictionary_encode(),
        "tags": [[{"x": 1}]],
        "none": pa.array([None], pa.bool_()),
    }
    pq.write_table(pa.table(columns), file := io.BytesIO())
    found = read(pack(file.getvalue()))
    assert found.rows["1"] == (
        '{"id":1,"big":"18446744073709551615","price":12.50,"ratio":0.1,"nan":"nan","day":"2026-01-05","kind":"a",'
        '"tags":[{"x":1}]}'
    )
    assert (found.columns["price"], found.columns["none"]) == ("numeric(4, 2)", "boolean")


def test_columns_of_a_table_have_plain_and_unique_names():
    names = column_names(["First Name", "first-name", "key", "%", "Größe (m²)"])
    assert list(names.values()) == ["first_name", "first_name_2", "key_2", "column", "größe_m²"]
