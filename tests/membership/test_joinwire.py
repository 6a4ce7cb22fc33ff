"""What two nodes say when one joins: nobody without the token reads, makes or changes it."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from nodedb_node.errors import StartError
from nodedb_node.membership import joinwire, rules
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.joinwire import JoinReply, JoinRequest
from nodedb_node.supervisor import joining

REQUEST = JoinRequest("1.2.3", Node(0, "a" * 40, "", 1, 2, 3, 4), 2, b"request", b"key")
NONCE = b"twelve bytes"
WRITTEN, TOKEN = rules.new_join_token(b"drawn".ljust(28), 0, 60, 1)


def test_both_sides_know_the_key_from_the_token_alone() -> None:
    sent = joinwire.encrypt_frame(rules.parse_token_id(WRITTEN), rules.derive_join_key(WRITTEN), REQUEST, NONCE)
    assert WRITTEN.partition(".")[2].encode() not in sent
    sealed = joinwire.decode_frame(sent[4:])
    assert joinwire.decrypt_message(sealed, TOKEN.key, JoinRequest) == REQUEST
    answer = joinwire.decode_frame(
        joinwire.encrypt_frame(TOKEN.id, TOKEN.key, JoinReply(number=4), b"another one!", sealed.nonce)[4:]
    )
    assert joinwire.decrypt_message(answer, TOKEN.key, JoinReply, sealed.nonce).number == 4
    with pytest.raises(ValueError, match="another token"):
        joinwire.decrypt_message(answer, TOKEN.key, JoinReply, b"of another")


def test_changed_bytes_and_other_tokens_are_not_believed() -> None:
    sent = joinwire.encrypt_frame(TOKEN.id, TOKEN.key, REQUEST, NONCE)[4:]
    with pytest.raises(ValueError, match="another token"):
        joinwire.decrypt_message(joinwire.decode_frame(sent), rules.derive_join_key("other"), JoinRequest)
    for at in range(len(sent)):
        changed = sent[:at] + bytes([sent[at] ^ 1]) + sent[at + 1 :]
        try:
            found = joinwire.decrypt_message(joinwire.decode_frame(changed), TOKEN.key, JoinRequest)
        except ValueError:
            continue
        assert found == REQUEST, "only the name of a field that says nothing"


def test_a_node_asks_again_if_the_member_closes_without_a_reply() -> None:
    answer = JoinReply(cluster=Cluster("c" * 32, 8, 1, (REQUEST.node,)), number=4)
    with socket.create_server(("127.0.0.1", 0)) as member, ThreadPoolExecutor() as pool:
        member.settimeout(30)
        asking = pool.submit(joining.request_join, f"127.0.0.1:{member.getsockname()[1]}", WRITTEN, REQUEST)
        member.accept()[0].close()
        with member.accept()[0] as link:
            sealed = joinwire.decode_frame(link.recv(int.from_bytes(link.recv(4), "little"), socket.MSG_WAITALL))
            link.sendall(joinwire.encrypt_frame(TOKEN.id, TOKEN.key, answer, NONCE, sealed.nonce))
        assert asking.result() == answer


def test_a_node_waits_longer_for_a_member_that_restarts_than_for_one_that_never_listened(monkeypatch) -> None:
    now_s, connect = [0.0], socket.create_connection
    clock = SimpleNamespace(monotonic=lambda: now_s[0], sleep=lambda seconds: now_s.append(now_s.pop() + seconds))

    def connect_unless_restarting(*arguments):
        if restarting.is_set() and now_s[0] < 4 * joining.CONNECT_S:
            raise ConnectionRefusedError
        return connect(*arguments)

    monkeypatch.setattr(joining, "time", clock)
    monkeypatch.setattr(socket, "create_connection", connect_unless_restarting)
    answer, restarting = JoinReply(cluster=Cluster("c" * 32, 8, 1, (REQUEST.node,)), number=4), threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as member, ThreadPoolExecutor() as pool:
        address = f"127.0.0.1:{member.getsockname()[1]}"

        def restart_and_admit():
            with member.accept()[0]:
                restarting.set()
            with member.accept()[0] as link:
                sealed = joinwire.decode_frame(link.recv(int.from_bytes(link.recv(4), "little"), socket.MSG_WAITALL))
                link.sendall(joinwire.encrypt_frame(TOKEN.id, TOKEN.key, answer, NONCE, sealed.nonce))

        member.settimeout(30)
        pool.submit(restart_and_admit)
        assert joining.request_join(address, WRITTEN, REQUEST) == answer
        now_s[0] = 0
        with pytest.raises(StartError, match="does not let nodes join"):
            joining.request_join(address, WRITTEN, REQUEST)
