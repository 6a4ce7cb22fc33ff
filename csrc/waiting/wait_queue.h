/* wait_queue.h: the clients blocked on each key, in order of arrival. A queue lives on the client's node, at the worker
 * that has the key's group.
 *
 * As many clients are woken (blocking_notify_waiter) as the key has elements, oldest first. If this worker leads the group, it
 * checks the key after each change. Otherwise it subscribes at the leader, which replies and then reports every change
 * for as long as the subscription is renewed. A queue therefore survives lost messages and leader changes.
 * Subscriptions are not relayed, as commands are. So while only other members can be reached, the first client polls.
 *
 * Attempts must arrive in queue order. So a client is woken only when those before it at other workers have confirmed
 * their attempts. That takes a trip through the rings, and does not wait for the log.
 */
#ifndef ND_WAIT_QUEUE_H
#define ND_WAIT_QUEUE_H
#include "clients/conn.h"
#include "commands/stream/stream.h"

/* A queue's type is that of the collection. A stream has one queue for plain readers, and one per consumer group. */
enum { WAIT_QUEUE_STREAM = 64, WAIT_QUEUE_GROUP = 128 | WAIT_QUEUE_STREAM };

enum {
    WAIT_QUEUE_JOIN = 1,
    WAIT_QUEUE_LEAVE = 2,
    WAIT_QUEUE_RETRY = 3,       /* the client found nothing, and stays blocked */
    WAIT_QUEUE_CONFIRM = 4,     /* sent through the ring right after a woken client's attempt */
    WAIT_QUEUE_JOIN_AT_END = 5, /* like JOIN, and requests the stream's last id */
    WAIT_QUEUE_ASK_AGAIN = 6 /* like JOIN, after an attempt that reached no leader; the next one waits for the tick */
};

enum { /* what a waiter is told about its key */
       WAKE_NONE = 0,
       WAKE_READY = 1,
       WAKE_POLL = 2 /* it should try, although the key may be empty or have another type */
};

typedef struct waiter {
    struct waiter *next;
    uint32_t conn, gen, number; /* number: the key's index in the command */
    uint16_t src;               /* the client's worker, encoded as in dest.src */
    bool woken;                 /* the client was woken for the key's state at `version` */
    bool unconfirmed;           /* the client was woken at another worker, and its attempt may not have arrived */
    uint32_t asked;             /* number of the request to the leader that it waits for, or 0 */
    uint64_t version, since_us;
} waiter;

/* Applies a WAIT_QUEUE_* operation. `group` names the consumer group if the type is WAIT_QUEUE_GROUP. */
void wait_queue_apply_operation(nd_engine *e, uint8_t what, uint8_t type, uint32_t vshard, const waiter *who,
                                const nd_arg *key, const nd_arg *group);
void wait_queue_check_changed(nd_engine *e); /* wakes waiters in the queues that have changed */
void wait_queue_tick(nd_engine *e);          /* call about every 100 ms */
void wait_queue_peer_died(nd_engine *e, uint32_t worker);
void wait_queue_free(nd_engine *e);

/* Messages between nodes. They use the format of pubsub.c, with the key as the channel name. */
enum { WAIT_QUEUE_SUBSCRIBE = 8, WAIT_QUEUE_NOTIFY = 9 };
/* Handles a message from another node. Returns false if it is malformed. */
bool wait_queue_receive(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *key, const nd_arg *message);

/* Notifies a waiter, directly or through its worker (blocking.c). `answers` marks the reply to its JOIN. */
void blocking_notify_waiter(nd_engine *e, const waiter *w, bool answers, uint8_t wake);
void blocking_notify_last_id(nd_engine *e, const waiter *w, stream_id last); /* precedes the reply to JOIN_AT_END */
#endif
