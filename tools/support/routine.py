"""Starts what a cluster otherwise does once in weeks: renewals of certificates, and scrubs. Does I/O."""

import time

from tools.support.cluster import Failed, LocalCluster, run_verb, wait_for

RENEWAL_S = 120.0
TOO_SOON = "in the last 10 minutes"


def renew_certificates(cluster: LocalCluster) -> bool:
    """Rotates the CA, and waits for each node's new certificate. The nodes replace their sessions four minutes later.
    Returns False if the previous rotation is too recent to be finished."""

    def expiry_date(node: int) -> float:
        return cluster.node(node).metric("peer_certificate_not_after_seconds")

    def list_unrenewed() -> list[int]:
        return [node for node, date in old_dates.items() if expiry_date(node) == date]

    data_dir = ("--data-dir", str(cluster.data_dir(1)))
    if cluster.node(1).metric("peer_authorities") > 1:
        try:
            run_verb("cert", "rotate-ca", "finish", *data_dir)
        except Failed as error:
            if TOO_SOON in str(error):
                return False
            raise
    old_dates = {node: expiry_date(node) for node in cluster.numbers}
    run_verb("cert", "rotate-ca", "begin", *data_dir)
    deadline = time.monotonic() + RENEWAL_S
    wait_for(lambda: not list_unrenewed(), lambda: f"nodes {list_unrenewed()} keep their certificates", deadline)
    return True


def scrub_all(cluster: LocalCluster, *flags: str) -> None:
    """Raises Failed if a scrub that is awaited finds damage."""
    for node in cluster.numbers:
        run_verb("scrub", *flags, "--data-dir", str(cluster.data_dir(node)))
