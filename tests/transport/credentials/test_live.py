"""What a process shows and judges by, while files change under it; and trusts that are not taken."""

# Proves: M30

import hashlib
import tracemalloc
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from nodedb_node.errors import StartError
from nodedb_node.ids import ClusterId
from nodedb_node.transport.credentials import trust
from nodedb_node.transport.credentials.authority import DAY_S, SigningKey, make_crl
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.live import InsecureCredentials, LiveCredentials, may_replace_trust
from nodedb_node.transport.credentials.reasons import Refusal, RefusalReason
from nodedb_node.transport.credentials.trust import Membership, Trust, TrustError
from nodedb_node.transport.credentials.verify import ExpectedPeer, PeerIdentity
from tests.transport.credentials.kit import (
    AUTHORITY,
    CLUSTER,
    KEY,
    NODE,
    NOW_S,
    OTHER_AUTHORITY,
    OTHER_NODE,
    leaf,
    trusting,
)
from tests.transport.credentials.stage import MemoryStore, renewal


class Clock:
    def __init__(self) -> None:
        self.now_s = NOW_S

    def __call__(self) -> int:
        return self.now_s


def live(path: Path, clock: Clock) -> LiveCredentials:
    return LiveCredentials(CredentialFiles(str(path)), clock)


def shown(one: LiveCredentials) -> list[bytes]:
    return [one.own().certificate.public_bytes(Encoding.DER)]


def reason(found: PeerIdentity | Refusal) -> RefusalReason | None:
    return found.reason if isinstance(found, Refusal) else None


def test_a_process_has_nothing_before_control_wrote_it(tmp_path: Path) -> None:
    clock, one = Clock(), live(tmp_path, Clock())
    assert not one.reload()
    node = renewal(MemoryStore(), tmp_path)
    node.open(NOW_S)
    assert one.reload()
    assert not one.reload()
    assert clock.now_s == NOW_S
    found = one.verify_peer_chain(shown(one), ExpectedPeer(NODE))
    assert isinstance(found, PeerIdentity)
    key = one.own().key.public_key()
    assert key == one.own().certificate.public_key(), "the key that is shown is the certificate's"


def test_a_certificate_is_replaced_with_the_trust_that_knows_it(tmp_path: Path) -> None:
    node, one = renewal(MemoryStore(), tmp_path), live(tmp_path, Clock())
    node.open(NOW_S)
    one.reload()
    before = shown(one)
    node.renew(NOW_S + 1)
    assert not one.reload(), "control has not written the trust that pins it"
    assert shown(one) == before
    node.tick(NOW_S + 1)
    assert one.reload()
    assert shown(one) != before
    assert reason(one.verify_peer_chain(shown(one), ExpectedPeer(NODE))) is None
    assert reason(one.verify_peer_chain(before, ExpectedPeer(NODE))) is None, "the old one, for a while"


def test_peers_judged_again_fall_to_a_revocation_a_removal_and_their_end(tmp_path: Path) -> None:
    clock = Clock()
    node, one = renewal(MemoryStore(), tmp_path), live(tmp_path, clock)
    node.open(NOW_S)
    keys = SigningKey.make(), SigningKey.make()
    rows = [node.authority.issue(key.request("x"), OTHER_NODE, NOW_S) for key in keys]
    node.tick(NOW_S)
    one.reload()
    chains = [[row.certificate] for row in rows]
    assert [reason(one.verify_peer_chain(chain, ExpectedPeer())) for chain in chains] == [None, None]
    node.authority.revoke(rows[0].serial, NOW_S)
    node.tick(NOW_S)
    assert one.reload()
    assert [reason(one.verify_peer_chain(chain, ExpectedPeer())) for chain in chains] == [RefusalReason.REVOKED, None]
    clock.now_s = rows[1].not_after_s + 1
    assert reason(one.verify_peer_chain(chains[1], ExpectedPeer())) is RefusalReason.EXPIRED
    clock.now_s = NOW_S
    node.authority.remove(OTHER_NODE, NOW_S)
    node.tick(NOW_S)
    assert one.reload()
    assert reason(one.verify_peer_chain(chains[1], ExpectedPeer())) is RefusalReason.REMOVED_NODE


# Proves: N16
@pytest.mark.parametrize("name", ["trust", "node.pem"])
def test_a_revocation_that_could_not_be_read_is_read_once_it_can_be(tmp_path: Path, name: str) -> None:
    node, one = renewal(MemoryStore(), tmp_path), live(tmp_path, Clock())
    node.open(NOW_S)
    row = node.authority.issue(SigningKey.make().request("x"), OTHER_NODE, NOW_S)
    node.tick(NOW_S)
    one.reload()
    node.authority.revoke(row.serial, NOW_S)
    node.tick(NOW_S)
    path = tmp_path / "tls" / name
    path.chmod(0o644)
    for _ in range(2):
        with pytest.raises(StartError, match="read by others"):
            one.reload()
    assert reason(one.verify_peer_chain([row.certificate], ExpectedPeer())) is None
    path.chmod(0o600)
    assert one.reload()
    assert reason(one.verify_peer_chain([row.certificate], ExpectedPeer())) is RefusalReason.REVOKED


def test_the_reset_key_outlives_the_process_and_is_not_another_nodes(tmp_path: Path) -> None:
    renewal(MemoryStore(), tmp_path / "one").open(NOW_S)
    renewal(MemoryStore(), tmp_path / "two").open(NOW_S)
    first = live(tmp_path / "one", Clock()).reset_key()
    assert first == live(tmp_path / "one", Clock()).reset_key()
    assert len({first, live(tmp_path / "two", Clock()).reset_key()}) == 2
    assert hashlib.sha256(first).digest_size == len(first)


def test_insecure_credentials_are_of_nobody() -> None:
    one = InsecureCredentials(CLUSTER, NODE, NOW_S)
    own = one.own()
    assert own.key.public_key() == own.certificate.public_key()
    assert one.insecure
    assert not one.reload()
    assert len(one.reset_key()) == 32
    with pytest.raises(AssertionError, match="ask `insecure` first"):
        one.verify_peer_chain([], ExpectedPeer())
    assert isinstance(own.certificate, x509.Certificate)


def test_an_older_trust_does_not_succeed() -> None:
    assert may_replace_trust(trusting(generation=1), trusting(generation=2, authorities=[OTHER_AUTHORITY]))
    assert not may_replace_trust(trusting(generation=3), trusting(generation=3, removed=[NODE]))
    assert not may_replace_trust(trusting(generation=3), trusting(generation=2, removed=[NODE]))


def test_a_trust_that_contradicts_the_one_in_use_is_refused() -> None:
    foreign = trust.build_trust(
        ClusterId("f" * 32), 9, [(AUTHORITY.der, make_crl(AUTHORITY, 1, [], NOW_S))], Membership({})
    )
    with pytest.raises(TrustError, match="cluster"):
        may_replace_trust(trusting(), foreign)
    with pytest.raises(TrustError, match="smaller number"):
        may_replace_trust(trusting(), with_list(0))
    assert may_replace_trust(trusting(), with_list(2))


def with_list(number: int) -> Trust:
    pairs = [(AUTHORITY.der, make_crl(AUTHORITY, number, [], NOW_S))]
    return trust.build_trust(CLUSTER, 9, pairs, Membership({NODE: frozenset({KEY.spki_sha256})}))


LIST = make_crl(AUTHORITY, 1, [], NOW_S)


@pytest.mark.parametrize(
    ("pairs", "words"),
    [
        ([], "0 authorities"),
        ([(AUTHORITY.der, LIST)] * 2, "named twice"),
        ([(AUTHORITY.der, LIST)] * 5, "5 authorities"),
        ([(AUTHORITY.der, b"")], "not a revocation list"),
        ([(AUTHORITY.der, make_crl(OTHER_AUTHORITY, 1, [], NOW_S))], "did not sign"),
        ([(AUTHORITY.der, LIST[:-1] + bytes([LIST[-1] ^ 1]))], "did not sign"),
        ([(b"", LIST)], "not an authority"),
        ([(leaf(), LIST)], "not an authority"),
        ([(leaf(signer=KEY, issuer=None, ends_s=NOW_S + DAY_S), LIST)], "not an authority"),
    ],
)
def test_a_trust_that_does_not_hold_is_not_made(pairs: list[tuple[bytes, bytes]], words: str) -> None:
    with pytest.raises(TrustError, match=words):
        trust.build_trust(CLUSTER, 1, pairs, Membership({}))


def test_reading_a_credential_allocates_only_its_size(tmp_path: Path) -> None:
    """Each worker reads them on its event loop whenever a node joins or leaves."""
    files = CredentialFiles(str(tmp_path))
    files.make()
    files.sealing_key()
    tracemalloc.start()
    files.sealing_key()
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 1 << 20
