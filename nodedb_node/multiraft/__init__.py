"""Runs all Raft groups of one process, with shared heartbeats and one write-ahead log.

Invariant: every module here is pure unless its docstring says otherwise: it takes messages, times and completions, and
returns a RaftOutput (records to write and messages to send). nodedb_node.raft has the rules of one group; entry
payloads stay in C (csrc/groups/log/batch.h).

    messages.py   heartbeats between processes, RaftOutput, a group's status
    lanes.py      liveness of peers: one heartbeat per connection counts for many groups
    core.py       MultiRaft: holds each group's Raft state, and collects their output into a RaftOutput
    service.py    tells the C engine of leaders and leases; commits.py: queues committed entries for it
    wal_records.py  converts between Raft's records and WAL records; recovers raft.Restored
    snapshot/     snapshots of groups, in chunks: transfers.py decides who sends and who receives
    replica.py    the states of a replica and their transitions; replicas.py takes each replica through them
    log.py        runs the groups on the worker's write-ahead log (Does I/O)
    start.py      recovers a log directory and returns the running log (Does I/O)
"""
