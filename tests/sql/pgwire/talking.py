"""One client's side of the protocol without a network: messages go in, and what the node says comes out."""

import struct

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire.protocol import ConnectionSecurity, Protocol
from workers.engines.sql.pgwire.requests import (
    AskIsMirror,
    AwaitDrain,
    AwaitInput,
    Cancel,
    Describe,
    InferTypes,
    Login,
    RunStatement,
    StartTls,
)
from workers.engines.sql.session.state import StatementResult

ROWS = pa.table({"n": [1, 2, 3], "t": ["a", None, "c"]})


def message(kind, body=b""):
    return kind + struct.pack(">i", len(body) + 4) + body


def greeting(code=196_608, **given):
    body = b"".join(f"{name}\0{value}\0".encode() for name, value in given.items()) + b"\0" * bool(given)
    return struct.pack(">ii", len(body) + 8, code) + body


def query(text):
    return message(b"Q", text.encode() + b"\0")


def parse(text, name="", oids=()):
    return message(b"P", f"{name}\0{text}\0".encode() + struct.pack(f">h{len(oids)}i", len(oids), *oids))


def bind(*values, name="", portal="", binary=0):
    data = b"".join(struct.pack(">i", -1) if v is None else struct.pack(">i", len(v)) + v for v in values)
    return message(b"B", f"{portal}\0{name}\0".encode() + struct.pack(">hhh", 1, binary, len(values)) + data + bytes(2))


def execute(most=0, portal=""):
    return message(b"E", portal.encode() + b"\0" + struct.pack(">i", most))


SYNC = message(b"S")


class Talk:
    """A client; `answer` gives the rows of a statement."""

    def __init__(self, answer=lambda text, values: ROWS, local=True, tls=False, only=False, password=None):
        self.answer, self.password = answer, password
        self.asked, self.over, self.secured = [], False, False
        self.protocol = Protocol(ConnectionSecurity(local, tls, only), b"12345678", lambda: 1.0)
        self.talk = self.protocol.run_connection()
        self.next = next(self.talk)

    def say(self, *data):
        """The messages that come back, as (kind, body)."""
        self.protocol.feed_bytes(b"".join(data))
        send, said = self.talk.send, None
        try:
            while True:
                self.next = send(said)
                if isinstance(self.next, AwaitInput):
                    break
                try:
                    send, said = self.talk.send, self.done(self.next)
                except SqlError as error:
                    send, said = self.talk.throw, error
        except StopIteration:
            self.over = True
        return self.heard()

    def heard(self):
        data, found = b"".join(self.protocol.written), []
        self.protocol.written.clear()
        while data:
            if data[:1] in b"NS" and (len(data) == 1 or data[1:2] != b"\0"):
                found.append((data[:1], b""))
                data = data[1:]
                continue
            size = int.from_bytes(data[1:5])
            found.append((data[:1], data[5 : size + 1]))
            data = data[size + 1 :]
        return found

    is_mirror = False

    def done(self, question):
        self.asked.append(question)
        match question:
            case Login(user, _, password):
                if self.password is None or password == self.password:
                    return user
                if password is None:
                    return None
                raise SqlError("28P01", "no")
            case RunStatement(text, values, _):
                table = self.answer(text, values)
                return StatementResult("CREATE TABLE" if table is None else f"SELECT {table.num_rows}", table)
            case Describe(text):
                return self.answer(text, ()).schema
            case InferTypes(_, count):
                return [20] * count
            case AskIsMirror():
                return self.is_mirror
            case StartTls():
                self.secured = True
            case Cancel() | AwaitDrain():
                pass
        return None

    def come(self, **given):
        """Past the greeting."""
        self.say(greeting(**{"user": "default"} | given))
        return self


def kinds(messages):
    return b"".join(kind for kind, _ in messages).decode()


def code(messages):
    """The SQLSTATE of the first error."""
    body = next(body for kind, body in messages if kind == b"E")
    return next(part[1:] for part in body.split(b"\0") if part[:1] == b"C").decode()
