"""Files as people save them give the rows of a clean file, or a message that names the line and the remedy."""

import csv
import datetime
import decimal
import gzip
import io
import json
import uuid
import zipfile

import duckdb
import openpyxl
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nodedb_node.tabular import source_file
from nodedb_node.tabular.exporting import write_csv
from nodedb_node.tabular.loading import column_names
from nodedb_node.tabular.rows import FileError
from tests.tabular.reading import Read

CLEAN = "id,name,zip,since,balance\n1,Zoë,007,2026-01-05,1234.50\n2,Alan,10115,2026-02-21,7.25\n3,Eve,,2026-03-11,-1\n"
ROWS = {
    "1": '{"id":1,"name":"Zoë","zip":"007","since":"2026-01-05","balance":1234.50}',
    "2": '{"id":2,"name":"Alan","zip":"10115","since":"2026-02-21","balance":7.25}',
    "3": '{"id":3,"name":"Eve","since":"2026-03-11","balance":-1}',
}
GERMAN = "id;name;zip;since;balance\n1;Zoë;007;5.1.2026;1.234,50\n2;Alan;10115;21.2.2026;7,25\n3;Eve;;11.3.2026;-1\n"


@pytest.fixture
def read(tmp_path):
    def read(content, key="id", name="file", **options):
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return Read(tmp_path / name, key, **options)

    return read


VARIANTS = {
    "clean": CLEAN,
    "gzip": gzip.compress(CLEAN.encode()),
    **{name: CLEAN.encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")},
    "crlf": CLEAN.replace("\n", "\r\n"),
    "cr": CLEAN.replace("\n", "\r"),
    "mixed line ends": CLEAN.replace("\n", "\r\n", 2).rstrip(),
    "tabs": CLEAN.replace(",", "\t"),
    "spaces after commas": CLEAN.replace(",", ", "),
    "trailing separator": CLEAN.replace("\n", ",\n"),
    "empty rows": CLEAN.replace("\n2,", "\n\n,,,,\n  \n2,") + ",,,,\n",
    "title": "Customers, 2026\n\n" + CLEAN,
    "padded title": "Customers,,,,\nExported,today,,,\n,,,,\n" + CLEAN,
    "indented title": ",Customers,,,,\n,,,,,\n" + "".join(f",{line}\n" for line in CLEAN.splitlines()),
    "german": GERMAN,
    "declared separator": "sep=;\n" + GERMAN,
    "thousands": CLEAN.replace("1234.50", '"1,234.50"'),
    "month names": CLEAN.replace("2026-01-05", "5 Jan 2026")
    .replace("2026-02-21", "21 February 2026")
    .replace("2026-03-11", "11-Mar-2026"),
}


@pytest.mark.parametrize("name", VARIANTS)
def test_variants_give_the_same_rows(read, name):
    found = read(VARIANTS[name])
    assert (found.rows, found.bad) == (ROWS, {})
    assert list(found.columns.values()) == ["bigint", "text", "text", "date", "double precision"]


@pytest.mark.parametrize(
    "value",
    ["007", "+4917612345678", "+49.301234567", "9" * 19, "12E45", "99999999999999.99", "1e-999", " a ", "555 123"],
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
    assert "column 'size' is text, because line 3002 has 'n/a'; see --null" in found.notes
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
        ("Ann,01234\nBob,02345\n", "line 1 looks like data"),
        ("Account,Giro\nOwner,Ann\n\nid,sum\nA,3\nB,4\n", "add --header 1 or --header 4"),
        ("id,a,a\n1,2,3\n", "two columns are called 'a'"),
        ("number,a\n1,2\n", "--key: there is no column 'id'"),
        ('id,a\n1,b\n2,"open\n3,c\n', "line 3: a quote is not closed"),
        ("id,name\n1,Михаил\n".encode("cp1251"), "line 2 is not UTF-8: .* --encoding"),
        (CLEAN.encode("cp1252"), "line 2 is not UTF-8: .* --encoding windows-1252"),
        ('id,title,n\n1,"Blue Hours,4\n2,Low Tide,5\n3,Remix 12",6\n', "line 2: a quote joins 3 lines"),
        ('id,by,title\n1,"Doe, J","Dusk\n2,Roe,Remix 12"\n', "line 2: a quote joins 2 lines"),
        ('id;maker;part\n1;Norra;bolt\n2;";nut\n3;";washer\n', "line 3: a quote joins 2 lines"),
        ("id,name\n1,Wałęsa\n".encode("cp1250"), "line 2 is not UTF-8"),
        ("id,name\n1,Müller\n".encode("cp850"), "line 2 is not UTF-8"),
        ("id,name\n1,Zoë\n2,".encode() + b"\xe9\n", "line 3 is not UTF-8"),
        (gzip.compress(CLEAN.encode(), mtime=0)[:-12], "cut off"),
        (b"PAR1 and no more", "Parquet data is damaged"),
        (b"PK\x03\x04", "workbook"),
        ('[{"id": 1}, {"id": 2}', "cut off after element 2"),
        ('[{"id": 1}, {"id": }]', "element 2 of the array is not JSON"),
        ('[{"id": 1}] [{"id": 2}]', "text follows the array"),
        ("id;price, net\nA;1,50\nB;2,75\n", "add --separator ',' or --separator ';'"),
        ("Prices, net\nid;price, net\nA;low, high\nB;none, low\n", "add --separator"),
        ("id\nSmith, John\nDoe, Jane\nRoe, Rick\n", "add --header 1 or --header 2"),
        ("Exported,today\n\nid,city\nA,Rome\n", "add --header 1 or --header 3"),
        ('id\ttitle\n1\t"Open\n2\tPlain\n3\tSingle 12"\n', "line 2: a quote joins 3 lines .* --quotes no"),
        ('id\ttitle\n1\t"Tiny" Tim\n', "line 2: .* --quotes no"),
        ("id,ip\n1,192.168.100.200\n2,172.217.168.110\n", "ambiguous: .* --text 'ip'"),
        ("id;ip\n1;192.168.100.200\n", "ambiguous: .* --text 'ip'"),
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


@pytest.mark.parametrize(
    ("content", "options", "rows"),
    [
        ("a, b\tc\nx, y\t1\n", {"name": "a.tsv"}, [{"a, b": "x, y", "c": 1}]),
        ("a;b\nx;1,50\ny;2,75\n", {}, [{"a": "x", "b": 1.5}, {"a": "y", "b": 2.75}]),
        ('a,b\nx,"1;2"\ny,"3;4"\n', {}, [{"a": "x", "b": "1;2"}, {"a": "y", "b": "3;4"}]),
        ("a,b\nx,y,\nz,w,\n", {}, [{"a": "x", "b": "y"}, {"a": "z", "b": "w"}]),
        ('a, b, c\nx, y,"z, w"\n', {}, [{"a": "x", "b": "y", "c": "z, w"}]),
        ("a,b,,\n1,5,,\n", {}, [{"a": 1, "b": 5}]),
        ("a\nx\ny\nStop; Go\n", {}, [{"a": "x"}, {"a": "y"}, {"a": "Stop; Go"}]),
        ("a\nSmith, J\nDoe, J\n", {"header": 1}, [{"a": "Smith, J"}, {"a": "Doe, J"}]),
        ('"Order\r\nnumber",b\nx,2\n', {}, [{"Order number": "x", "b": 2}]),
        ('"a, first",b\nx,  y\nz, \n', {}, [{"a, first": "x", "b": "  y"}, {"a, first": "z", "b": " "}]),
        ('a\tb\n"x\t1\ny"\t2\n', {"quotes": False}, [{"a": '"x', "b": 1}, {"a": 'y"', "b": 2}]),
        ("a,b\nx,1\nTotal,2\n", {"all_rows": True}, [{"a": "x", "b": 1}, {"a": "Total", "b": 2}]),
        ("a,b\nFall,1\nMay,2\nSummer,3\n", {}, [{"a": "Fall", "b": 1}, {"a": "May", "b": 2}, {"a": "Summer", "b": 3}]),
        ("a,b\n.5,1e-300\n+1.5,2.5E3\n", {}, [{"a": 0.5, "b": 1e-300}, {"a": 1.5, "b": 2500}]),
        (f"a,b\n{2**63 - 1},0.30000000000000004\n", {}, [{"a": 2**63 - 1, "b": 0.1 + 0.2}]),
    ],
)
def test_rows_keep_their_cells(read, content, options, rows):
    found = read(content, key=None, **options)
    assert ([*map(json.loads, found.rows.values())], found.bad) == (rows, {})


@pytest.mark.parametrize("last", ["Total,6,8", "Grand total:,,9", ",6,8", "Total of 3 regions,6,8", "region,units,sum"])
def test_totals_and_repeated_headers_are_bad_rows(read, last):
    found = read(f"region,units,sum\nNorth,1,2.5\nSouth,3,4.5\nEast,2,1\n{last}\n", key=None)
    assert len(found.rows) == 3 and "--all-rows" in found.bad[5]


@pytest.mark.parametrize("header", ["id,city", '"id","city"'])
def test_joined_files_repeat_their_byte_order_mark(read, header):
    found = read(f"\ufeff{header}\nA,Rome\n\ufeff{header}\nB,Oslo\n")
    assert list(found.rows) == ["A", "B"] and "repeats the header" in found.bad[3]


@pytest.mark.parametrize("at", range(5))
def test_an_odd_value_is_named_wherever_it_is(read, at):
    found = read("id,x\n" + "".join(f"{row},{'N/A' if row == at else row + 0.5}\n" for row in range(5)))
    assert "'N/A'" in " ".join([*found.notes, *found.bad.values()])


def test_each_conversion_is_reported(read):
    assert read("id,version\n1,2026.1.5\n").notes == [
        "in column 'version', '2026.1.5' was read as 2026-01-05; see --text 'version'"
    ]
    assert "'3.10' equals 3.1; see --text 'version'" in read("id,version\n1,3.9\n2,3.10\n").notes[0]
    assert read("id,price,share\n1,3.10,2.0\n2,7.25,0.25\n3,4,1.5\n").notes == []
    assert "wrote 46027 for 2026-01-05" in read("id,since\n1,46027\n").notes[0]
    assert "line 3 looks like a subtotal" in read("id,n\na,1\nSubtotal,1\nb,2\n").notes[0]
    assert "line 2 has '2' (bigint) after" in read('{"id":1,"n":"n/a"}\n{"id":2,"n":2}').notes[0]
    assert "--quotes no" in read('id\ta\n1\t"Tiny"\n').notes[0]


@pytest.mark.parametrize("options", [{}, {"separator": ","}])
def test_one_column_loses_no_row_in_silence(read, options):
    found = read('name\nAnn\n""\n\n" "\n\nBob\n""\n\n', key=None, **options)
    assert found.rows == {"1": '{"name":"Ann"}', "3": '{"name":" "}', "4": '{"name":"Bob"}'}
    assert found.bad == {3: "it has no values", 8: "it has no values"}
    assert [note[-15:] for note in found.notes if "blank" in note] == ["2, first line 4"]
    assert not any("blank" in note for note in read('name\r"a\rb"\rBob\r\r', key=None, **options).notes)


def test_a_sheet_with_one_column_reports_its_blank_rows(read):
    book = openpyxl.Workbook()
    for row in ["id"], [1], [], [2]:
        book.active.append(row)
    assert read(saved(book)).notes == ["blank rows were left out, but may be missing values: 1, first row 3"]


@pytest.mark.parametrize("form", [".17g", ".18e", ".15e", ".25g"])
def test_doubles_that_are_printed_in_full_are_numbers(read, form):
    texts = [
        format(number, form) for number in (0.1, -1 / 3, 0.0, 7.0, 1e-300, 5e-324, 1e100, *(n / 7 for n in range(99)))
    ]
    found = read("id,x\n" + "".join(f"{at},{text}\n" for at, text in enumerate(texts)))
    assert (found.columns["x"], found.bad, found.notes) == ("double precision", {}, [])
    assert list(found.rows.values()) == [f'{{"id":{at},"x":{text}}}' for at, text in enumerate(texts)]


@pytest.mark.parametrize("others", [0, 60])
@pytest.mark.parametrize(
    "value",
    [
        f"{2**70}",
        f"{2**70}.0",
        "99999999999999.99",
        "80000000000000.09",
        "0.10000000000000000001",
        "1.5e-999",
        "1.5e999",
    ],
)
def test_a_column_that_is_text_for_its_digits_has_a_note(read, value, others):
    found = read("id,x\n" + "".join(f"{at},{at}\n" for at in range(others)) + f"99,{value}\n")
    assert found.rows["99"] == f'{{"id":99,"x":"{value}"}}'
    assert found.notes == [
        f"column 'x' is text, because line {others + 2} has '{value}', whose digits a double would change"
    ]


def test_a_late_bigint_beside_a_fraction_has_a_note(read):
    found = read("id,x\n" + "".join(f"{at},{x}\n" for at, x in enumerate([*range(60), 2**53 + 1, 0.5])))
    assert found.columns["x"] == "text" and "line 62" in found.notes[0]


def test_json_numbers_keep_their_digits(read):
    found = read('{"id": 1, "a": 1234567890123456.7891, "b": [1e999], "c": 9007199254740993}\n{"id": 2, "c": 0.5}')
    assert found.rows["1"] == '{"id":1,"a":"1234567890123456.7891","b":["1e999"],"c":9007199254740993}'
    assert found.columns["c"] == "text" and len(found.notes) == 2


@pytest.mark.parametrize("indent", [None, 2])
def test_a_json_array_is_read_in_pieces(read, monkeypatch, indent):
    monkeypatch.setattr(source_file, "CHUNK_BYTES", 3)
    rows = [{"id": 1, "text": "a ], {"}, {"id": 2, "tags": [1.5, {"b": None}]}]
    found = read(json.dumps([*rows, 1.25e-7], indent=indent))
    assert [*map(json.loads, found.rows.values())] == rows and list(found.bad) == [3]


def parquet(**columns):
    pq.write_table(pa.table(columns), file := io.BytesIO())
    return file.getvalue()


def test_parquet_with_uuids_nan_and_unusual_times(read):
    one = uuid.UUID(int=7)
    found = read(
        parquet(
            id=pa.array([one.bytes], pa.uuid()),
            readings=[[1.0, float("nan")]],
            span=pa.array([{"end": 253402300800 * 10**6}], pa.struct([("end", pa.timestamp("us"))])),
            fine=pa.array([1], pa.timestamp("ns")),
            coarse=pa.array([1000], pa.timestamp("ns", "UTC")),
        )
    )
    row = json.loads(found.rows[str(one)])
    assert (row["readings"], row["span"]) == ([1.0, "nan"], {"end": "10000-01-01 00:00:00.000000"})
    assert (found.columns["fine"], found.columns["coarse"]) == ("text", "timestamptz") and "'fine'" in found.notes[0]
    assert list(read(parquet(id=[7.0, 12345678901.0, 0.5])).rows) == ["7", "12345678901", "0.5"]


def test_parquet_keeps_an_index_that_pandas_stores_as_a_range(read):
    frame = pd.DataFrame({"n": range(1500)}, index=pd.RangeIndex(101, 3101, 2, name="id"))
    found = read(frame.to_parquet())
    assert found.rows["3099"] == '{"id":3099,"n":1499}' and found.columns["id"] == "bigint"
    assert list(read(frame.reset_index(drop=True).to_parquet(), key=None).columns) == ["n"]


def test_parquet_that_declares_no_rows(read):
    data = parquet(id=[5, 6, 7])
    at = data.index(b"\x16\x06\x19\x1c")  # the file's number of rows, before the list of row groups
    data = data[: at + 1] + b"\x00" + data[at + 2 :]
    assert pq.ParquetFile(io.BytesIO(data)).metadata.num_rows == 0
    assert list(read(data).rows) == ["5", "6", "7"]


def saved(book):
    book.save(file := io.BytesIO())
    return file.getvalue()


def test_a_workbook_gives_its_stored_values(read):
    book = openpyxl.Workbook()
    for row in (
        ["Customers"],
        [],
        ["id", "name", "zip", "since", "seen", "balance", "active"],
        [1, " Zoë", 7, datetime.date(2026, 1, 5), datetime.datetime(2026, 1, 5), 1.234, True],
        [2, "two\nlines", "10115"],
        ["Total", None, None, None, None, 1.234],
    ):
        book.active.append(row)
    book.active["C4"].number_format, book.active["F4"].number_format = "000", "0.0"
    found = read(saved(book))
    assert found.rows == {
        "1": '{"id":1,"name":" Zoë","zip":"007","since":"2026-01-05","seen":"2026-01-05 00:00:00","balance":1.234,'
        '"active":true}',
        "2": '{"id":2,"name":"two\\nlines","zip":"10115"}',
    }
    assert list(found.bad) == [6] and "row 1 is above the header" in found.notes[0]
    book.create_sheet("Sums").append(["id", "=1+1"])
    with pytest.raises(FileError, match="'Sheet', 'Sums' have values: choose one with --sheet"):
        read(saved(book))
    with pytest.raises(FileError, match="the formula in cell B1 has no stored result"):
        read(saved(book), sheet="Sums")
    assert read(saved(book), sheet="Sheet").rows == found.rows


def test_the_decimal_comma_does_not_change_a_workbooks_numbers(read):
    book = openpyxl.Workbook()
    for row in ["id", "stored", "mixed"], [1, 1.234, 1.234], [2, 2.345, "1.000,5"]:
        book.active.append(row)
    assert read(saved(book), options=("--decimal comma",)).rows == {
        "1": '{"id":1,"stored":1.234,"mixed":1.234}',
        "2": '{"id":2,"stored":2.345,"mixed":1000.5}',
    }


def workbook(rows, formats=(), merged=(), replaced=()):
    """`formats` are those of column B from row 2 on, and `replaced` has pairs of texts in the XML."""
    book = openpyxl.Workbook()
    for row in rows:
        book.active.append(row)
    for cell, code in zip(book.active["B"][1:], formats, strict=False):
        cell.number_format = code
    for area in merged:
        book.active.merge_cells(area)
    with zipfile.ZipFile(io.BytesIO(saved(book))) as old, zipfile.ZipFile(file := io.BytesIO(), "w") as new:
        for name in old.namelist():
            xml = old.read(name).decode()
            for pair in replaced:
                xml = xml.replace(*pair)
            new.writestr(name, xml)
    return file.getvalue()


def test_placeholders_of_formulas_are_refused(read):
    rows, zero = [["id", "x"], [1, "=A2-1"]], [("<v />", "<v>0</v>"), ("<v></v>", "<v>0</v>"), ("<v/>", "<v>0</v>")]
    with pytest.raises(FileError, match=r"formula in cell B2 .* --stored-results"):
        read(workbook(rows, replaced=zero))
    accepted = read(workbook(rows, replaced=zero), stored_results=True)
    computed = read(workbook(rows, replaced=[*zero, (' fullCalcOnLoad="1"', "")]))
    assert accepted.rows == computed.rows == {"1": '{"id":1,"x":0}'} and computed.notes == []
    assert "may be outdated" in read(workbook(rows, replaced=[*zero, ("<v>0<", "<v>7<")])).notes[0]


def test_merged_cells_give_their_value_to_each_row(read):
    rows = [["region", "id", "a", "b"], ["N", 1, "x"], [None, 2, "y", "z"], ["S", 3, "y"], [None, 4, "y"]]
    found = read(workbook(rows, merged=["A2:A3", "A4:A5", "C2:D2", "D3:D4"]))
    values = [[*json.loads(row).values()] for row in found.rows.values()]
    assert values == [["N", 1, "x"], ["N", 2, "y", "z"], ["S", 3, "y", "z"], ["S", 4, "y"]]
    assert [note[-5:] for note in found.notes if "merged" in note] == ["C2:D2", "A2:A3"]


@pytest.mark.parametrize(
    ("value", "code", "text"),
    [
        (21341234, r"00000\-0000", "02134-1234"),
        (2134, r"[<=99999]00000;00000\-0000", "02134"),
        (21341234, r"[<=99999]00000;00000\-0000", "02134-1234"),
        (2125551234, r"[<=9999999]###\-####;\(###\)\ ###\-####", "(212) 555-1234"),
        (612345678, '0#" "##" "##" "##" "##', "06 12 34 56 78"),
        (7, '"A-"000;@', "A-007"),
        (12345, "000", 12345),
        (7.5, "000", 7.5),
        (1234567, r"#\ ###\ ##0", 1234567),
        (1234, '#,##0" kg"', 1234),
        (1234, '"$"0_)', 1234),
        (45761, "mm-dd-yy", "2025-04-14"),
        (1.5, "[h]:mm", "36:00:00"),
        (20240131, "yyyy-mm-dd", 20240131),
    ],
)
def test_number_formats(read, value, code, text):
    found = read(workbook([["id", "x"], [1, value]], [code], replaced=[('numFmtId="14"', 'numFmtId="31"')]))
    assert json.loads(found.rows["1"])["x"] == text
    assert any("format of a date" in note for note in found.notes) == (value == 20240131)


def test_other_archives_are_refused_by_name(read):
    strict = ("schemas.openxmlformats.org/spreadsheetml/2006/main", "purl.oclc.org/ooxml/spreadsheetml/main")
    with pytest.raises(FileError, match="Strict Open XML"):
        read(workbook([["id"], [1]], replaced=[strict]))
    for name, why in ("content.xml", "OpenDocument"), ("xl/workbook.bin", "xlsb"), ("rows.csv", "unpack it"):
        with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
            archive.writestr(name, "")
        with pytest.raises(FileError, match=why):
            read(file.getvalue())


def test_rows_inside_a_json_object(read):
    answer = {"tags": ["a", []], "data": {"n": 2, "items": [{"id": 1}, {"id": 2}], "more": []}, "next": None}
    with pytest.raises(FileError, match=r"--rows-in 'data\.items'"):
        read(json.dumps(answer, indent=2))
    assert "--rows-in 'data.items'" in read(json.dumps(answer), key=None).notes[0]
    for indent in None, 2:
        assert read(json.dumps(answer, indent=indent), rows_in="data.items").rows == {"1": '{"id":1}', "2": '{"id":2}'}
    with pytest.raises(FileError, match="no object with an array 'items'"):
        read(json.dumps(answer), rows_in="items")
    with pytest.raises(FileError, match="around the rows is not JSON"):
        read(json.dumps(answer)[:-1], rows_in="data.items")
    with pytest.raises(FileError, match="spans several lines"):
        read(json.dumps({"id": 1}, indent=2) * 2)


def test_parquet_keeps_far_and_fine_times_of_spark(read):
    far = [datetime.datetime(9999, 12, 31), datetime.datetime(1, 1, 1), None]
    table = pa.table({"far": far, "listed": [[one] for one in far], "fine": pa.array([1] * 3, pa.timestamp("ns"))})
    pq.write_table(table, file := io.BytesIO(), store_schema=False, use_deprecated_int96_timestamps=True)
    found = read(file.getvalue(), key=None)
    for key, text in ("1", "9999-12-31 00:00:00.000000"), ("2", "0001-01-01 00:00:00.000000"):
        assert json.loads(found.rows[key]) == {"far": text, "listed": [text], "fine": "1970-01-01 00:00:00.000000001"}
    assert found.columns["far"] == "timestamp"


def test_a_parquet_page_must_match_its_checksum(read):
    pq.write_table(pa.table({"id": ["1111"]}), file := io.BytesIO(), compression="none", write_page_checksum=True)
    with pytest.raises(FileError, match="damaged"):
        read(file.getvalue().replace(b"1111", b"1131"))


def test_binary_values_need_an_option_unless_they_are_text(read):
    assert read(parquet(id=[b"a"])).rows == {"a": '{"id":"a"}'}
    plain = pa.array([b"\xff\0"])
    for column in plain, plain.cast(pa.binary(2)), plain.dictionary_encode(), [plain.to_pylist()]:
        with pytest.raises(FileError, match="--binary hex"):
            read(data := parquet(id=[1], digest=column))
        assert '"ff00"' in read(data, binary="hex").rows["1"] and '"/wA="' in read(data, binary="base64").rows["1"]


@pytest.mark.parametrize("data", [parquet(id=[1, None, 3]), '{"id":1}\n{"id":null}\n{"id":3}'], ids=["parquet", "json"])
def test_a_row_of_nulls_is_an_empty_row(read, data):
    found = read(data)
    assert ([*found.rows], found.bad, len(found.notes)) == (["1", "3"], {}, 1)


@pytest.mark.parametrize("as_workbook", [False, True])
@pytest.mark.parametrize(
    ("pivot", "names"),
    [
        ({"columns": "product", "values": ["n", "m"]}, "region,m rice,m tea,n rice,n tea"),
        ({"columns": "month", "values": ["n"]}, "region,n 1,n 2"),
        ({"columns": ["product", "year"], "values": "n"}, "region,rice 2021,tea 2020"),
        ({"values": "n", "aggfunc": ["sum", "max"]}, "region,sum n,max n"),
        ({"index": ["region", "year"], "columns": "product", "values": ["n"]}, "region,year,n rice,n tea"),
    ],
)
def test_the_header_rows_of_a_pivot_table_are_no_data(read, pivot, names, as_workbook):
    sales = {"region": [*"nnss"], "product": ["tea", "rice"] * 2, "year": [2020, 2021] * 2, "month": [1, 2] * 2}
    table = pd.DataFrame(sales | {"n": range(4), "m": range(4)}).pivot_table(**{"index": "region"} | pivot)
    (table.to_excel if as_workbook else table.to_csv)(file := io.BytesIO())
    found = read(file.getvalue(), key=None)
    assert (",".join(found.columns), len(found.rows), [*found.bad]) == (names, len(table), [2, 3])


@pytest.mark.parametrize(
    "text",
    [
        ",a,b\nx,1,2\ny,,\nz,3,4",
        "a,b\nx,\ny,1\nz,2",
        "a,born\nx,1990\ny,\nz,1985",
        "a,price\nx,1999\ny,\nz,5",
        "a,size\nx,XL\ny,\nz,42",
    ],
)
def test_rows_with_missing_values_are_no_header(read, text):
    assert len(read(text, key=None).rows) == 3


def test_a_cell_of_several_lines_may_hold_separators(read):
    rows = read('id,address,n\n1,"Main St 5\nSpringfield, IL",4\n').rows
    assert rows == {"1": '{"id":1,"address":"Main St 5\\nSpringfield, IL","n":4}'}


def parquet_bytes(column, field=None):
    file = io.BytesIO()
    pq.write_table(pa.table([column], pa.schema([field or pa.field("x", column.type)])), file)
    return file.getvalue()


def test_infinite_times_of_parquet_stay_times(read):
    days = pa.array([2**31 - 1, 1 - 2**31], pa.date32())
    for column, kind in (days, "date"), (pa.array([2**63 - 1, 1 - 2**63], pa.timestamp("us")), "timestamp"):
        table = read(parquet_bytes(column), key=None)
        assert (list(table.rows.values()), table.columns) == (['{"x":"infinity"}', '{"x":"-infinity"}'], {"x": kind})
    lists = pa.ListArray.from_arrays([0, 2], days)
    assert read(parquet_bytes(lists), key=None).rows == {"1": '{"x":["infinity","-infinity"]}'}


def test_times_of_parquet_that_would_become_numbers_are_refused(read):
    with pytest.raises(FileError, match="'x' has a time beyond the year 32767"):
        read(parquet_bytes(pa.array([2**30], pa.date32())), key=None)
    period = {"ARROW:extension:name": "pandas.period", "ARROW:extension:metadata": '{"freq": "M"}'}
    with pytest.raises(FileError, match=r"'x' has the type 'pandas\.period'"):
        read(parquet_bytes(pa.array([674]), pa.field("x", pa.int64(), metadata=period)), key=None)


def test_intervals_of_parquet_are_refused(read, tmp_path):
    duckdb.execute(f"COPY (SELECT INTERVAL 1 DAY AS x) TO '{tmp_path}/intervals.parquet'")
    with pytest.raises(FileError, match="'x' holds intervals"):
        read((tmp_path / "intervals.parquet").read_bytes(), key=None)


def test_no_exported_text_becomes_a_formula_at_another_separator():
    texts = ["=1", "Ann;=1+1;", 'a; "@b"', "one\n+2;", "a\t-b", "a;b, c-d"]
    file = io.BytesIO()
    assert write_csv(file, {"id": "INTEGER", "x": "VARCHAR"}, ([b"1", x.encode()] for x in texts), ",", False) == 5
    for separator in ",;\t":
        rows = csv.reader(io.StringIO(file.getvalue().decode(), newline=""), delimiter=separator)
        assert not [cell for row in rows for cell in row if cell.lstrip(' "').startswith(tuple("=+-@"))]
