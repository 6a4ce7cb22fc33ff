/* locks.h: the vShard locks of distributed transactions (coordinator.h), at the worker that owns the rows.
 *
 * The command nd.claim takes a lock. From the time a lock is submitted to the log until the transaction's commands for
 * that vShard (its slice) are applied, nothing else writes the keys that it uses, or reads those that it writes. Such
 * commands, and the next lock, are queued here in order and resume afterwards. Commands on other keys pass. The request
 * names the keys in filters (key_sets.h), which are not stored: a reloaded lock covers all keys.
 *
 * FLUSHALL waits until no vShard of the group is locked, and later locks in the group wait behind it. Held locks are
 * stored with the rows (commands/txn_records.h) and reloaded after a start. If a lock is held for too long, the
 * coordinator is asked for the transaction's outcome.
 *
 * In a cluster, the group's leader does all this. It loads the stored locks once its first log entry is applied, and
 * enforces them for as long as it leads in that term. Commands that still wait when it steps down go to the next
 * leader.
 */
#ifndef ND_GROUPS_TXN_LOCKS_H
#define ND_GROUPS_TXN_LOCKS_H
#include "clients/conn.h"
#include "commands/txn_records.h"
#include "engine/group.h"
#include "groups/entry_time.h"
#include "groups/txn/key_sets.h"

#define KEY_COUNTERS (1u << 18)

struct deferred_cmd;

/* The status byte of a reply to a lock request (nd.claim) or to a request to apply and unlock (nd.slice). The values
 * travel between nodes and must not change. */
enum lock_reply {
    LOCK_HELD = 'h',          /* nd.claim: lock granted; the results of the reads follow */
    LOCK_FENCED = 'f',        /* nd.claim: lock granted, but the vShard is a read-only mirror */
    LOCK_WATCH_CHANGED = 'w', /* nd.claim: lock granted, but a watched key has changed */
    LOCK_BUSY = 'b',          /* nd.claim: an earlier transaction still holds the lock; retry */
    LOCK_OVER = 'o',          /* either request: the lock was already released, or can no longer be taken */
    LOCK_APPLIED = 'd'        /* nd.slice: the commands ran and the lock is released; results follow */
};

typedef struct vshard_lock { /* the in-memory lock state of one vShard */
    nd_tx tx;
    uint64_t since_us; /* when the lock was taken, or the coordinator was last asked about it */
    enum {
        STATE_UNLOCKED,
        STATE_LOCKING,
        STATE_LOCKED,
        STATE_UNLOCKING
    } state; /* LOCKING and UNLOCKING last until the log entry is applied */
    /* If the lock was requested while the vShard was free: the group's stamp + 1. As long as the group has that stamp,
     * the request is not in the log. Otherwise 0. */
    uint64_t unlogged;
    struct deferred_cmd *first, *last; /* queue of waiting commands, oldest first */
    lock_keys keys;                    /* the keys that `tx` locks */
    lock_keys covered;                 /* `keys`, plus the keys of earlier locks that may still be open */
    key_filter clients;                /* hashes of the clients that have a command in the queue */
    bool slow;                         /* `tx` is making progress with large values (txn_progress.h) */
    uint64_t moved_ms;                 /* when the lock was last released, or its holder known to make progress */
    uint64_t changed_us;               /* when `state` was last set */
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
    uint16_t *barriers; /* by group: the vShard whose lock a FLUSHALL waits for, + 1; 0 if no FLUSHALL waits */
} locks;

static inline uint32_t *locks_key_change_counter(const locks *k, const nd_arg *key)
{
    return &k->by_key[nd_rowhash_key(key->ptr, key->len) % KEY_COUNTERS];
}

void locks_init(nd_engine *e);
void locks_free(nd_engine *e);

/* Loads the stored locks of unreplicated groups. Must run after a start, before any command is served. */
void locks_load(nd_engine *e);
/* Whether a lock request (nd.claim), apply request (nd.slice) or optimistic read (nd.glance) from another node is well
 * formed. */
bool locks_are_well_formed(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Applies a committed command of the distributed transaction protocol, such as a lock request (nd.claim). */
void locks_apply_protocol_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                  uint32_t argc, const entry_time *when, nd_reply *reply);
/* Whether a WATCH of this key, or a local transaction that watches it, must wait for the vShard's lock. */
bool locks_block_watched_key(const nd_engine *e, uint32_t vshard, const nd_arg *key);
/* Like locks_enqueue, for a local transaction or script that has waited `waits` times before. */
void locks_enqueue_txn(nd_engine *e, uint32_t vshard, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                       const dest *to, uint32_t waits);
/* Call when a group got an entry that has only local transactions. `stamp` was the group's stamp before. */
void locks_on_local_txn_entry(nd_engine *e, const group *g, uint64_t stamp);
void locks_resume_waiting(nd_engine *e); /* resumes the commands queued on vShards that are now unlocked */
void locks_tick(nd_engine *e); /* asks the coordinator for the outcome of transactions that hold locks too long */
#endif
