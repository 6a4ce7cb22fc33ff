"""One connection to the Sentinel port: its login, its subscriptions and the reply to each command.

Invariant: users and passwords are those of the other ports, and every user who can log in may discover. Pure, apart
from the check of passwords.
"""

from __future__ import annotations

from collections.abc import Callable

from nodedb_node.errors import Kind
from nodedb_node.native.kernels import glob_matches
from workers import resp
from workers.acl.access import AccessControl, ClientDescription
from workers.acl.user import DEFAULT
from workers.frontend.context import Session
from workers.frontend.handlers import auth, connection
from workers.frontend.server_info import REDIS_VERSION
from workers.sentinel import replies
from workers.sentinel.discovery import MasterSwitch, TopologyView
from workers.sentinel.replies import ClientContext

CHANNEL = b"+switch-master"
SUBSCRIPTIONS_MAX = 64
NAME_BYTES_MAX = 256  # longest name of a channel or pattern
ANY = 1 << 31
# The minimum and maximum number of arguments of each command, including its name.
ARITY = {"auth": (2, ANY), "hello": (1, ANY), "quit": (1, ANY), "ping": (1, 2), "role": (1, 1), "info": (1, ANY)}
ARITY |= {"sentinel": (2, ANY), "client": (2, ANY), "subscribe": (2, ANY), "psubscribe": (2, ANY)}
ARITY |= {"unsubscribe": (1, ANY), "punsubscribe": (1, ANY)}
CLIENT_ARITY = {b"id": 2, b"getname": 2, b"setname": 3, b"setinfo": 4}
BEFORE_LOGIN = ("auth", "hello", "quit")
WHILE_SUBSCRIBED = ("subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit")


def allows_anonymous_access(access: AccessControl) -> bool:
    default = access.find_user(DEFAULT)
    return default is not None and default.user.enabled and default.user.nopass


class SentinelSession:
    """The state of one Sentinel connection. Implements Login of workers/frontend/handlers/auth.py. `client` describes
    the connection for logs."""

    def __init__(
        self,
        number: int,
        asker: ClientContext,
        access: AccessControl,
        view: Callable[[], TopologyView],
        client: Callable[[], ClientDescription],
    ) -> None:
        self.session, self.access = Session(number), access
        self.resp = 2
        self.closing = False
        self._asker, self._view, self._client = asker, view, client
        self._user = DEFAULT if allows_anonymous_access(access) else None
        self._channels: dict[bytes, None] = {}
        self._patterns: dict[bytes, None] = {}

    def set_resp(self, resp: int) -> None:
        self.resp = resp

    @property
    def authenticated(self) -> bool:
        return self._user is not None or allows_anonymous_access(self.access)

    async def authenticate(self, name: bytes, password: bytes, where: str) -> None:
        await self.access.verify_credentials(name, password, where, self._client())
        self._user = name

    @property
    def user(self) -> bytes | None:
        return self._user

    @property
    def subscriptions(self) -> int:
        return len(self._channels) + len(self._patterns)

    async def handle_command(self, argv: list[bytes]) -> bytes:
        name = argv[0][:128].decode("latin-1").lower()
        if name not in ARITY:
            port = "this is the Sentinel port, which only serves discovery"
            return resp.error(f"ERR unknown command '{argv[0][:128].decode('latin-1')}': {port}")
        if not ARITY[name][0] <= len(argv) <= ARITY[name][1]:
            return resp.error(Kind.WRONG_ARITY.value.format(name=name))
        if not self.authenticated and name not in BEFORE_LOGIN:
            return resp.error("NOAUTH Authentication required.")
        if self._is_in_subscriber_mode and name not in WHILE_SUBSCRIBED:
            allowed = "only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context"
            return resp.error(f"ERR Can't execute '{name}': {allowed}")
        if name == "auth":
            return await auth.auth(self, argv)
        if name == "hello":
            return await auth.apply_hello_options(self, argv) or resp.encode(self._hello_reply(), self.resp)
        return self._dispatch_command(name, argv)

    def _dispatch_command(self, name: str, argv: list[bytes]) -> bytes:
        match name:
            case "sentinel":
                return replies.sentinel_command_reply(self._asker, self._view(), argv, self.resp)
            case "info":
                return replies.info_reply(self._asker, self._view(), argv[1:], self.resp)
            case "role":
                return resp.encode(["sentinel", [self._asker.name] if self._view().master else []], self.resp)
            case "ping" if self._is_in_subscriber_mode:
                return resp.encode([b"pong", b"".join(argv[1:])], self.resp)
            case "ping":
                return resp.bulk(argv[1]) if argv[1:] else b"+PONG\r\n"
            case "client":
                return self._client_command(argv)
            case "subscribe" | "psubscribe":
                return self._subscribe(name, self._patterns if name[0] == "p" else self._channels, argv[1:])
            case "unsubscribe" | "punsubscribe":
                return self._unsubscribe(name, self._patterns if name[0] == "p" else self._channels, argv[1:])
        self.closing = True
        return resp.OK

    def _hello_reply(self) -> resp.Value:
        server: dict[resp.Value, resp.Value] = {"server": "redis", "version": REDIS_VERSION, "proto": self.resp}
        return server | {"id": self.session.gen, "mode": "sentinel", "modules": []}

    def _client_command(self, argv: list[bytes]) -> bytes:
        word = argv[1].lower()
        if word not in CLIENT_ARITY:
            return resp.error(f"ERR unknown subcommand '{argv[1][:128].decode('latin-1')}' on the Sentinel port")
        if len(argv) != CLIENT_ARITY[word]:
            return resp.error(Kind.WRONG_ARITY.value.format(name=f"client|{word.decode()}"))
        if word == b"setname":
            return connection.client_setname(self, argv)
        if word == b"setinfo":
            return connection.client_setinfo(self, argv)
        return resp.encode(self.session.gen if word == b"id" else self.session.name or None, self.resp)

    # ---- subscriptions ----

    @property
    def _is_in_subscriber_mode(self) -> bool:
        return self.resp == 2 and self.subscriptions > 0

    def _encode_push(self, *parts: resp.Value) -> bytes:
        array = resp.encode(list(parts), self.resp)
        return array if self.resp == 2 else b">" + array[1:]

    def _subscribe(self, command: str, held: dict[bytes, None], names: list[bytes]) -> bytes:
        is_too_many = self.subscriptions + len(set(names) - held.keys()) > SUBSCRIPTIONS_MAX
        if is_too_many or max(map(len, names)) > NAME_BYTES_MAX:
            return resp.error(f"ERR this port allows {SUBSCRIPTIONS_MAX} subscriptions of {NAME_BYTES_MAX} bytes each")
        pushes = []
        for name in names:
            held[name] = None
            pushes.append(self._encode_push(command, name, self.subscriptions))
        return b"".join(pushes)

    def _unsubscribe(self, command: str, held: dict[bytes, None], names: list[bytes]) -> bytes:
        pushes = []
        for name in names or list(held):
            held.pop(name, None)
            pushes.append(self._encode_push(command, name, self.subscriptions))
        return b"".join(pushes) or self._encode_push(command, None, self.subscriptions)

    def switch_master_messages(self, switch: MasterSwitch) -> bytes:
        """Returns the encoded +switch-master messages for this connection's subscriptions."""
        text = replies.switch_master_payload(self._asker, switch)
        pushes = [self._encode_push("message", CHANNEL, text)] if CHANNEL in self._channels else []
        pushes += [
            self._encode_push("pmessage", one, CHANNEL, text) for one in self._patterns if glob_matches(one, CHANNEL)
        ]
        return b"".join(pushes)
