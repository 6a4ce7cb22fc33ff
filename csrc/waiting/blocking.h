/* blocking.h: commands that block until a key has something to take, such as BLPOP, BLMOVE and BZPOPMIN.
 *
 * The client's worker keeps the command. For each key, the worker that stores the key adds the client to a wait queue,
 * and wakes it when an element is available. The command then runs for that one key like any other write; its
 * handler never blocks. An attempt that finds nothing is not logged, and the client keeps its place in the queue.
 *
 * Queues are in order of arrival, and as many clients are woken as the key has elements. A client that disconnects or
 * is served by another key leaves its queues, and the next one is woken (wait_queue.h). In a cluster each node has its
 * own queues, and the log decides between their first clients. A client woken by one key first tries the keys listed
 * before it: their wake-ups may be in flight, or the transaction that woke it may not have written them yet.
 *
 * XREAD and XREADGROUP first read all their streams, one by one, and merge the results into one reply. They also do so
 * without BLOCK if the streams are in several vShards. They block only after this first pass, which resolves "$" to an
 * id. A new entry wakes all plain readers, and as many consumers of a group as can get an entry. XREADGROUP CLAIM also
 * polls ten times a second. Streams that this node leads report their last id as soon as the client joins the queue, so
 * that it misses no entry during the first pass. Once a stream has delivered to a group, no other's error can fail the
 * command, so the remaining streams are read together, and share a sync.
 */
#ifndef ND_BLOCKING_H
#define ND_BLOCKING_H
#include "clients/conn.h"

#define BLOCKING_TIMER 0xFFFFFFFEu /* epoll data of the timer */

typedef struct line line;
typedef struct waiting waiting;
typedef struct blocking_peer { /* messages for one other worker that are not yet in the ring */
    bytes lines, ready;
} blocking_peer;

typedef struct blocking { /* one per worker */
    blocking_peer *peers;
    line **buckets;
    uint32_t cap, n;
    line *changed;    /* wait queues that need to be checked */
    bool all_changed; /* all keys may have changed */
    list ready;       /* connections that may try a key */
    waiting **heap;   /* min-heap of blocked commands, by timeout */
    uint32_t heap_n, heap_cap;
    int timer_fd;
    uint64_t armed_us;      /* when the timer fires; 0 = never */
    uint32_t clients;       /* number of blocked clients */
    uint32_t requests;      /* numbers the requests to leaders; a late reply must not answer a key's next queue */
    uint32_t in_first_pass; /* blocked clients that are still in the first pass over their streams */
    bytes message;          /* scratch buffer of wait_queue.c */
    nd_reply joined;        /* scratch buffer for the merged reply of several streams */
    const nd_cmdrow *last_id_row, *claim_row;
    /* Routes a command whose keys share a vShard (front.c). Returns false if it must stay in the input for now. */
    bool (*keyed)(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
    /* Sends a command to the leader of its vShard, and drops the reply. */
    void (*send)(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
    /* Sends commands to their leaders at once, and gives the client one reply, as coordinator_send_each does. */
    void (*send_each)(nd_engine *e, conn *c, const nd_arg *commands);
    bool (*is_locked)(const nd_engine *e, uint32_t vshard); /* by a transaction */
} blocking;

int blocking_init(nd_engine *e); /* returns -errno if the timer cannot be created */
void blocking_free(nd_engine *e);

/* Starts a command that has the flag BLOCKS. */
bool blocking_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Inspects the reply to a blocked client's attempt. Returns true if it found nothing and stays blocked. */
bool blocking_keeps_waiting(nd_engine *e, conn *c, const uint8_t **p, size_t *n);
void blocking_end(nd_engine *e, conn *c);                 /* removes the client from all wait queues */
void blocking_unblock(nd_engine *e, conn *c, bool error); /* unblocks as by a timeout, or with an error */
/* Checks a blocked client before its next attempt. If its rights no longer suffice, it gets NOPERM. If its connection is
 * closing, it gets only what it has taken already. */
void blocking_recheck_client(nd_engine *e, conn *c);

static inline bool blocking_has_waiters(const blocking *b) { return b->n != 0; }
void blocking_on_key_change(nd_engine *e, const nd_arg *key); /* call when an applied write has changed the key */
void blocking_on_all_keys_changed(nd_engine *e); /* call when any key may have changed or become unavailable */
void blocking_on_timer(nd_engine *e);            /* call when the timer fires */
/* Wakes the next waiters, and runs the attempts of woken local clients. Call after changes and messages. */
void blocking_serve_ready(nd_engine *e);
static inline bool blocking_has_work(const blocking *b) { return b->changed || b->all_changed || b->ready.n; }

/* Messages between workers, called from peer.c. */
void blocking_send_to_worker(nd_engine *e, uint32_t worker);
bool blocking_receive_from_worker(nd_engine *e, uint32_t worker, uint8_t type, const uint8_t *p, size_t n);
void blocking_peer_died(nd_engine *e, uint32_t worker);
void blocking_peer_started(nd_engine *e, uint32_t worker); /* queues our clients at a worker that has started */
#endif
