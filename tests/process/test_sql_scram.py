"""With [sql] scram, PostgreSQL's clients log in without sending their passwords."""

import asyncio
import base64
import hashlib
import hmac
import socket
import struct

import asyncpg
import psycopg
import pytest
import redis

from tests.process.node import PATIENT, REPLY_S, Node
from tests.process.test_postgresql import connected
from workers.acl.passwords import Argon2Hasher
from workers.acl.scram import Verifier, sign_login

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("node")
    (password := tmp_path_factory.mktemp("files") / "password").write_text("from the file\n")
    settings = PATIENT | {"sql.scram": "true", "clients.password_file": password, "clients.auth_failures_max": 12}
    with Node(directory, settings, workers=1) as running:
        running.settings["sql.port"] = running.port + 9
        running.start()
        connected(running, password="from the file").close()
        yield running


@pytest.fixture
def admin(node):
    with redis.Redis(port=node.port, password="from the file") as client:
        yield client


def log_in(node, user, password):
    """Returns whether the password was accepted."""
    options = {"user": user, "password": password, "require_auth": "scram-sha-256"}
    try:
        with psycopg.connect(host="127.0.0.1", port=node.settings["sql.port"], dbname="nodedb", **options) as session:
            return session.execute("SELECT current_user").fetchall() == [(user,)]
    except psycopg.OperationalError as error:
        assert "password authentication failed" in str(error)
        return False


class RawLogin:
    def __init__(self, node, user):
        self.link = socket.create_connection(("127.0.0.1", node.settings["sql.port"]), REPLY_S)
        startup = struct.pack(">i", 3 << 16) + b"user\0%s\0\0" % user
        self.link.sendall(struct.pack(">i", len(startup) + 4) + startup)
        assert self.read() == b"R\0\0\0\x0aSCRAM-SHA-256\0\0"

    def read(self):
        kind, size = struct.unpack(">ci", self.link.recv(5, socket.MSG_WAITALL))
        return kind + self.link.recv(size - 4, socket.MSG_WAITALL)

    def send(self, body):
        self.link.sendall(b"p" + struct.pack(">i", len(body) + 4) + body)
        return self.read()

    def begin(self, first=b"n,,n=,r=abc"):
        return self.send(b"SCRAM-SHA-256\0" + struct.pack(">i", len(first)) + first)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.link.close()


def test_the_example_of_rfc_7677():
    salt, nonce = base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="), b"rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    transcript = b"n=user,r=%s,r=%s,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r=%s" % (nonce[:20], nonce, nonce)
    proof = base64.b64decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
    stored = Argon2Hasher(scram_salt=salt).hash(b"pencil")
    assert base64.b64encode(sign_login([stored], transcript, proof)) == b"6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    assert not sign_login([stored], transcript, proof[:-1]) and not sign_login([], transcript, proof)


def test_logins_follow_the_users_passwords(node, admin):
    admin.execute_command("ACL SETUSER ann on >old >new +sql +ping")
    assert [log_in(node, "ann", password) for password in ("old", "new", "other")] == [True, True, False]
    with redis.Redis(port=node.port, username="ann", password="new") as ann:
        assert ann.ping()
    _, stored = admin.acl_getuser("ann")["passwords"]
    admin.execute_command("ACL SETUSER bob on +sql", f"#{stored}")
    admin.execute_command("ACL SETUSER bob >more")
    assert log_in(node, "bob", "new") and log_in(node, "bob", "more")
    admin.execute_command("ACL SETUSER ann <old", f"!{stored}", "#" + hashlib.sha256(b"plain").hexdigest())
    admin.execute_command("ACL SETUSER bob off")
    refused = ("ann", "old"), ("ann", "new"), ("ann", "plain"), ("bob", "new"), ("nobody", "new")
    assert not any(log_in(node, *login) for login in refused)
    assert ("auth", "nobody") in [(entry["reason"], entry["username"]) for entry in admin.acl_log()]


@pytest.mark.parametrize("password", ["a,b=c d", "I\N{SOFT HYPHEN}X\N{NO-BREAK SPACE}\N{ROMAN NUMERAL NINE}é", "é\a"])
def test_clients_agree_on_the_form_of_a_password(node, admin, password):
    async def with_asyncpg():
        port = node.settings["sql.port"]
        await (await asyncpg.connect(host="127.0.0.1", port=port, user="cy", password=password)).close()

    admin.execute_command("ACL SETUSER cy on resetpass +sql", f">{password}")
    assert log_in(node, "cy", password)
    asyncio.run(with_asyncpg())


def test_replayed_and_malformed_logins_are_refused(node, admin):
    admin.execute_command("ACL SETUSER dee on >secret +sql")
    with RawLogin(node, b"dee") as login:
        challenge = login.begin()[5:]
        nonce, salt, _ = (part[2:] for part in challenge.split(b","))
        salt, final = base64.b64decode(salt), b"c=biws,r=" + nonce
        client_key = hmac.digest(hashlib.pbkdf2_hmac("sha256", b"secret", salt, 4096), b"Client Key", "sha256")
        transcript = b"n=,r=abc,%s,%s" % (challenge, final)
        signature = hmac.digest(Verifier.of_password(b"secret", salt).stored_key, transcript, "sha256")
        final += b",p=" + base64.b64encode(bytes(a ^ b for a, b in zip(client_key, signature, strict=True)))
        assert login.send(final).startswith(b"R\0\0\0\x0cv=")
    for response in (final, b"", b"c=biws,p=!"):
        with RawLogin(node, b"dee") as login:
            login.begin()
            assert b"malformed SCRAM" in login.send(response)
    for first in (b"", b"p=tls-server-end-point,,n=,r=abc", b"n,a=default,n=,r=abc", b"n,,m=x,n=,r=abc"):
        with RawLogin(node, b"dee") as login:
            assert b"malformed SCRAM" in login.begin(first)
    salts = []
    for user in (b"nobody", b"nobody", b"other"):
        with RawLogin(node, user) as login:
            salts.append(login.begin().split(b",")[1])
    assert salts[0] == salts[1] != salts[2], "a missing user looks like any other"


def test_guesses_are_limited(node):
    with pytest.raises(AssertionError, match="too many failed authentications"):
        for _ in range(100):
            log_in(node, "default", "guess")
