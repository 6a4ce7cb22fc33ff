/* tracking.h: CLIENT TRACKING, which sends invalidations to clients that cache what they read.
 *
 * A client's own worker records the keys that it has read. Every worker reports changed keys, also as a follower, to
 * the workers of its node that have tracking clients. remote_changes.h covers groups without a replica on this node.
 * If changes may have been missed, after a worker's death, a new leader or a snapshot, everything is invalidated.
 *
 * An invalidation follows the replies to all commands that were dispatched before it, so a value is either current
 * or invalidated afterwards. It precedes the reply to any command that was sent after a client of this node saw the
 * write answered.
 */
#ifndef ND_TRACKING_H
#define ND_TRACKING_H
#include "clients/conn.h"

/* cffi:begin */
#define ND_TRACK_ON 1
#define ND_TRACK_BCAST 2 /* the client tracks all keys with its prefixes that its user may read */
#define ND_TRACK_OPTIN 4
#define ND_TRACK_OPTOUT 8
#define ND_TRACK_NOLOOP 16   /* the client's own writes cause no invalidation */
#define ND_TRACK_CACHING 32  /* CLIENT CACHING was sent: OPTIN and OPTOUT mean the opposite for the next command */
#define ND_TRACK_BROKEN 64   /* the target of REDIRECT has gone */
typedef struct nd_track_to { /* the target of REDIRECT; gen 0 = the client itself */
    uint32_t worker, conn, gen;
} nd_track_to;
/* Sets the connection's ND_TRACK_* flags; 0 turns tracking off. */
void nd_engine_set_tracking(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t flags, const nd_track_to *to);
/* Adds a BCAST prefix. */
void nd_engine_track_prefix(nd_engine *e, uint32_t conn, uint32_t gen, const uint8_t *p, uint64_t n);
void nd_engine_set_client_caching(nd_engine *e, uint32_t conn, uint32_t gen); /* CLIENT CACHING */
uint32_t nd_engine_tracking_flags(nd_engine *e, uint32_t conn, uint32_t gen); /* returns its flags */
/* Limits this worker's tracked keys; beyond it, some are invalidated. 0 = no limit. */
void nd_engine_set_tracked_keys_max(nd_engine *e, uint64_t keys);
/* cffi:end */

typedef struct tracked_key tracked_key;
typedef struct tracking_peer { /* one for each other worker */
    bool follows;              /* the worker has tracking clients */
    uint32_t unacknowledged;   /* number of our announcement that it has yet to acknowledge, or 0 */
    bytes notices, changes;    /* outgoing bytes that are not yet in the ring */
} tracking_peer;

typedef struct tracking { /* one per worker */
    tracking_peer *peers;
    tracked_key **buckets;
    uint32_t cap, at; /* at: the bucket where eviction continues */
    uint64_t n, items, max;
    list clients, broadcast; /* connections that track; those of them with BCAST */
    uint32_t listeners;      /* workers with tracking clients, including this one; at 0, writes cost nothing */
    uint32_t announced;      /* number of the last announcement to another worker */
    bool flushed, lost;      /* in this turn: a database was emptied; changes were missed */
    nd_reply message;
} tracking;

static inline bool tracking_is_active(const tracking *t) { return t->listeners != 0; }
void tracking_on_key_change(nd_engine *e, const nd_arg *key);
void tracking_on_flushdb(nd_engine *e);        /* a database was emptied */
void tracking_on_missed_changes(nd_engine *e); /* changes may have been missed */

/* Whether the keys of the connection's next script are tracked by name. */
bool tracking_covers_script_keys(const conn *c);
/* Tracks the keys that a dispatched command reads. */
void tracking_record_reads(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Track the keys of a command, or of a script, in a transaction. */
void tracking_record_txn_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
void tracking_record_txn_script(nd_engine *e, conn *c, const nd_arg *keys, uint32_t n);
/* Adds the due invalidations to the output. Returns true if the output must wait until all workers know of the
 * tracking. */
bool tracking_delays_output(nd_engine *e, conn *c);
/* Adds the invalidations that are due to the output. Returns true if others still wait for earlier replies: the
 * connection's next command must then wait too, or its reply could pass them. */
bool tracking_delays_input(nd_engine *e, conn *c);
/* Call when the client's user may have lost access to keys. Invalidates its whole cache, and stops tracking its earlier
 * reads. */
void tracking_on_acl_change(nd_engine *e, conn *c);
void tracking_disable_for_conn(nd_engine *e, conn *c);
void tracking_flush_full_invalidations(nd_engine *e); /* before each flush */
void tracking_free(nd_engine *e);

/* Messages between workers, called from peer.c. */
void tracking_send_to_worker(nd_engine *e, uint32_t worker);
bool tracking_receive_from_worker(nd_engine *e, uint32_t worker, const uint8_t *p, size_t n);
void tracking_peer_died(nd_engine *e, uint32_t worker);
void tracking_peer_started(nd_engine *e, uint32_t worker);
#endif
