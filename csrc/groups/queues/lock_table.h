/* lock_table.h: the state of each vShard's lock, and the commands that wait for it. txn/locks.h has the protocol. */
#ifndef ND_GROUPS_QUEUES_LOCK_TABLE_H
#define ND_GROUPS_QUEUES_LOCK_TABLE_H
#include "engine/engine.h"
#include "engine/group.h"
#include "groups/queues/deferred.h"
#include "groups/rows/key_sets.h"

#define KEY_COUNTERS (1u << 18)

typedef struct lock_waits { /* how long a transaction or script has been waiting for locks */
    uint32_t n;             /* how many times it was queued behind a lock */
    uint32_t vshard;        /* the vShard of the last such lock */
} lock_waits;

typedef struct vshard_lock { /* the in-memory lock state of one vShard */
    nd_tx tx;
    uint64_t since_us; /* when the lock was taken, or the coordinator was last asked about it */
    enum {
        STATE_UNLOCKED,
        STATE_LOCKING,
        STATE_LOCKED,
        STATE_UNLOCKING
    } state; /* LOCKING and UNLOCKING last until the log entry, and any further lock request, is applied */
    /* If the lock was requested while the vShard was free: the group's stamp + 1. As long as the group has that stamp,
     * the request is not in the log. Otherwise 0. */
    uint64_t unlogged;
    struct deferred_cmd *first, *last; /* queue of waiting commands, oldest first */
    lock_keys keys;                    /* the keys that `tx` locks */
    lock_keys covered;                 /* `keys`, plus the keys of earlier locks that may still be open */
    bool slow;                         /* `tx` is making progress with large values (txn_progress.h) */
    uint64_t moved_ms;                 /* when the lock was last released, or its holder known to make progress */
    uint64_t changed_us;               /* when `state` was last set */
    bool is_stalled;                   /* stalled_writes.h */
    key_filter stalled_keys;
} vshard_lock;

#define LOCKS_ALONE UINT64_MAX
#define LOCKS_WRITTEN UINT64_MAX

typedef struct locks { /* a worker's vShard locks and change counters */
    vshard_lock *v;    /* lock state, indexed by vShard */
    uint32_t *changes; /* by vShard: number of writes applied */
    /* While optimistic reads are in use, writes are also counted by the hashes of their keys, so that a read need not
     * repeat because of other keys. Any other write counts in `unkeyed`, by vShard. */
    uint32_t *by_key, *unkeyed;
    uint32_t counting;  /* for how many more ticks writes are counted by key */
    uint32_t *foreign;  /* by vShard: count of writes that invalidate the coordinator's key cache */
    uint64_t *quiet_ns; /* by vShard: monotonic time of the last write or later; LOCKS_WRITTEN if not yet set */
    int64_t *swept_ms;  /* by vShard: the time of the last deletion of an expired key or field */
    list written;       /* vShards written since the last optimistic read, which are due a new `quiet_ns` time */
    bool copied;        /* the write being applied was already made in the coordinator's key cache */
    bool known;         /* the stored locks of all unreplicated groups have been loaded */
    uint64_t *terms;    /* by group: Raft term when its locks were loaded; LOCKS_ALONE if unreplicated, 0 if not yet */
    bool serves;        /* set while queued commands resume, so that they do not wait behind their own queue */
    bool sealing;       /* set while a local transaction is checked for the next append, in which it precedes locks */
    list ended;         /* unlocked vShards whose queues have yet to be resumed */
    bytes taken;        /* the locks of a group step that need not wait, until they are submitted */
    uint16_t *barriers; /* by group: the vShard whose lock a FLUSHALL waits for, + 1; 0 if no FLUSHALL waits */
    lock_waits resumed; /* the lock waits of the request that is leaving a lock's queue; zero at other times */
    uint64_t stalled_batches; /* identifies the batches whose keys are marked as stalled; 0 if there is none */
    uint64_t stall_check_us;  /* when they are next looked for */
} locks;

static inline uint32_t *locks_key_change_counter(const locks *k, const nd_arg *key)
{
    return &k->by_key[nd_rowhash_key(key->ptr, key->len) % KEY_COUNTERS];
}

void locks_init(nd_engine *e);
void locks_free(nd_engine *e);

/* Loads the stored locks of unreplicated groups. Must run after a start, before any command is served. */
void locks_load(nd_engine *e);
/* Loads the group's transaction locks if this worker now leads the group, or forgets them. Call when the leader or term
 * may have changed. */
void locks_on_leader_change(nd_engine *e, uint32_t group);
/* Updates the state of the group's transaction locks. Call when the group starts or stops being replicated. */
void locks_on_replication_change(nd_engine *e, uint32_t group);
/* Moves the commands that wait for the group's transaction locks to the queue of commands that wait for its leader.
 * Call only while the group cannot run commands: they are resubmitted, and must end up in that queue. */
void locks_forward_waiting(nd_engine *e, group *g);
/* Call after a split has moved vShards, with their locks, from the parent group to the child. */
void locks_on_group_split(nd_engine *e, uint32_t parent, uint32_t child);
/* Whether a transaction may have committed writes to the vShard that are not applied here yet. */
bool locks_hold_vshard(const nd_engine *e, uint32_t vshard);
/* Returns the vShard whose lock the command must wait for, or ND_VSHARD_NONE. Call only while e->locked_n is not 0. */
uint32_t locks_blocking_vshard(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard);
/* Whether a command that locks_blocking_vshard stops may run all the same: its keys do not conflict with those of the
 * lock. */
bool locks_allow_command(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Queues a command until locked_vshard is unlocked, or replies with an error if it cannot be queued. */
void locks_enqueue(nd_engine *e, uint32_t locked_vshard, const vshard_request *req);
/* Increments the vShard's change counters when its write fence on a mirror changes, so that optimistic reads and cached
 * copies notice the change. */
void locks_bump_change_counters(nd_engine *e, uint32_t vshard);
/* Whether a WATCH of this key, or a local transaction that watches it, must wait for the vShard's lock. */
bool locks_block_watched_key(const nd_engine *e, uint32_t vshard, const nd_arg *key);
/* Like locks_enqueue, for a local transaction or script that has waited `waits` times before. */
void locks_enqueue_txn(nd_engine *e, const vshard_request *req, uint32_t waits);
/* Call when a group got an entry that has only local transactions. `stamp` was the group's stamp before. */
void locks_on_local_txn_entry(nd_engine *e, const group *g, uint64_t stamp);
void locks_resume_waiting(nd_engine *e); /* resumes the commands queued on vShards that are now unlocked */
/* Whether this worker may propose background deletes (expiry, eviction) in the vShard: the worker leads the group, the
 * group is not halted, and the vShard is neither locked by a transaction nor read-only as part of a mirror. */
bool may_propose_deletes(nd_engine *e, uint32_t vshard);
/* The same, but the vShard may have a lock on only some keys, as it nearly always has under many pipelines. Each key then
 * needs locks_allow_delete. Hidden rows stay, since the lock's transaction may have staged them. */
bool may_delete_some_keys(nd_engine *e, uint32_t vshard);
bool locks_allow_delete(const nd_engine *e, uint32_t vshard, const nd_arg *key);
void txn_progress_start_grace(nd_engine *e, deferred_cmd *k);
void txn_progress_end_grace(nd_engine *e, deferred_cmd *k); /* the command gets one more ordinary deadline */

/* ---- for txn/locks.c and txn/stalled_writes.c ---- */

void set_stalled(nd_engine *e, uint32_t vshard, bool is_stalled);
void set_lock_state(nd_engine *e, uint32_t vshard, int state);
/* Returns the vShard's lock record from the store. */
nd_lock read_stored_lock(nd_engine *e, uint32_t vshard);
/* Takes over a stored lock, whose keys are unknown. */
void adopt_stored_lock(vshard_lock *v, const nd_lock *held);
bool blocks_commands(const nd_engine *e, uint32_t vshard);
#endif
