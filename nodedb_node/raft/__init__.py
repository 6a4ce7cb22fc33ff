"""Raft for one group, as a pure state machine. Its inputs are messages, time and completed syncs. Its outputs are log
records, messages and committed entries.

Invariant: this package reads no clock, draws no random numbers of its own and does no I/O. A vote or an acknowledgement
is sent only after the records that it depends on are durable. multiraft/ runs all groups of a process. It exchanges
heartbeats per lane instead of per group, and this package reads their results through `Contacts`.

A *promise* is a follower's commitment not to vote for some time, and a leader's lease relies on a majority of them.
Promises count from a message's arrival, and leases from its sending. The caller must therefore read `now_us` after the
input has arrived, and before any output is sent. Otherwise a pause could make a promise end before its lease.

The *owner* is the code that drives a replica. It uses these methods of core.Raft:

    step, tick, next_deadline_us              deliver a message, or let time pass
    take_ready, persisted                     fetch a turn's outputs, and report that its records are durable
    propose, propose_config                   append an entry
    transfer, campaign, resign                change the leader
    lane_up, lane_lost, lane_exception        report what the lanes' heartbeats show
    reachable, unreachable, peer_restarted    report the state of a follower's connection
    applied_to, compacted, retained_index     apply and compact the log
    offer_snapshot, snapshot_failed           send a snapshot
    snapshot_installed, snapshot_refused      receive a snapshot
    lease_valid, lease_until_us               serve reads
    is_alone, settle                          bypass Raft while the group has one member

The status (role, term, leader, commit and so on) is read from the fields of state.State.

The owner keeps the entries' payloads, attaches them to each AppendEntries, and supplies the heartbeats.
docs/internals/raft_counter.py is a small owner. Unlike multiraft/ and transport/, this package needs no C extension.
"""
