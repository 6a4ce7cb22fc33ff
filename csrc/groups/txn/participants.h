/* participants.h: a transaction on keys of several vShards, taken apart: what each vShard is asked, and what the client is told (coordinator.h).
 *
 * Questions to others, and to this worker itself, are commands whose answers come back to coordinator_answer: `to.conn` is CONN_CALL and
 * the transaction's id, `to.seq` says what was asked: u16 try, u5 what, u11 part.
 */
#ifndef ND_GROUPS_TXN_PARTICIPANTS_H
#define ND_GROUPS_TXN_PARTICIPANTS_H
#include <string.h>

#include "engine/entry.h"
#include "groups/txn/coordinator.h"
#include "groups/txn/element_move.h"
#include "groups/workspace.h"

#define DIST_TXN_TOO_LARGE "ERR this is more than 17 MiB of writes at once: send it in several parts"
#define PART_HEADER \
    8 /* of what an order keeps of a part: u16 vShard, u16 1 = it is ordered before all is claimed, u32 length; commands as in an entry follow */

#define PART_MASK 2047u

/* Beside those of enum nd_due. */
enum { ASK_GLANCE = 16, ASK_CHECK, ASK_MARKS, ASK_ORDERS, ASK_EPOCH, ASK_FATE, ASK_SCRIPTS, ASK_CLOSED };

typedef struct participant { /* the part of one vShard */
    uint16_t vshard;
    bool awaited; /* an answer of ASK_… */
    bool applied; /* its slice, and the results are here */
    bool lost;    /* it is applied, and nobody knows the results */
    uint64_t seen[3];
    int64_t now_ms;       /* by which its claim judged expiry */
    uint64_t version;     /* of its rows, for copies (scripts/key_cache.h) */
    bytes watches, reads; /* done under the claim */
    bytes commands;       /* its slice */
    bytes results;        /* of the one or the other */
    size_t at;            /* of results: the next one */
} participant;

typedef struct distributed_batch distributed_batch;

typedef struct dist_txn {
    uint32_t id;
    dest to;
    txn_ask ask; /* owns its bytes, in one piece behind this */
    nd_tx tx;
    bool writes, needs_space, answered;
    bool ordered;  /* e->orders has it */
    bool logged;   /* its order is under way into the log, or there */
    bool apart;    /* some command needs several vShards at once: all run here, on the keys' values */
    bool fails;    /* a watched key has changed */
    bool unsteady; /* something has changed between two looks */
    uint16_t tries;
    uint32_t n, cap, left; /* parts, and answers that are awaited of them */
    uint64_t began_ms;
    size_t size;
    char error[WORKSPACE_ERROR_BYTES]; /* why it cannot be done; "" = nothing is against it */
    participant *parts;
    borrowed_keys keys;
    bool moves; /* it is only this: */
    element_move move;
    bytes reply;                       /* of one whose commands ran here */
    struct distributed_batch *scripts; /* it is scripts (scripts/distributed.h) */
    bool passed;                       /* its slices are on their way: later ones that share a vShard may begin */
} dist_txn;

static inline uint64_t dist_txn_now(const nd_engine *e) { return e->now_us / 1000; }

/* A new one owns a copy of what is asked; it counts as pending until it is answered. */
dist_txn *dist_txn_begin(nd_engine *e, const txn_ask *ask, bool writes, const dest *to);
dist_txn *dist_txn_find(const nd_engine *e, uint32_t id); /* NULL: it is forgotten */
void dist_txn_answered(nd_engine *e, dist_txn *s);        /* its client knows what became of it */
void dist_txn_forget(nd_engine *e, dist_txn *s);

participant *participant_new(dist_txn *s, uint32_t vshard);
/* Where each vShard's part is: its number + 1, or 0. Valid until it is asked for again. */
uint16_t *places_of(nd_engine *e, const dist_txn *s);
/* The part of the vShard, a new one if there is none yet. */
participant *participant_of(dist_txn *s, uint16_t *places, uint32_t vshard);
/* Each part gets its commands and watched keys. Returns the bytes that an order has to keep. */
size_t participants_split(nd_engine *e, dist_txn *s);
void participant_results(participant *p, const uint8_t *from, size_t n);
nd_arg next_result(participant *p);

/* Each part gets those of the watched keys that it has. */
void participants_add_watches(dist_txn *s, uint16_t *places, const txn_ask *ask);
/* Its vShards are to be claimed. */
void dist_txn_order(nd_engine *e, dist_txn *s);
/* Have the worker of the vShard do something; s NULL: for no transaction. */
void participants_ask(nd_engine *e, const dist_txn *s, uint32_t what, uint32_t number, const nd_cmdrow *row,
                      uint32_t vshard, const nd_arg *argv, uint32_t argc);

void dist_txn_tell(nd_engine *e, dist_txn *s, const char *error);
void dist_txn_tell_reply(nd_engine *e, dist_txn *s); /* that of one whose commands ran here */
/* The replies that the parts have brought, as one. */
void participants_join(nd_engine *e, dist_txn *s);
/* Runs the commands that need several vShards at once. Their changes become the parts' slices; when there are none, or the commands cannot
 * be done, the client is told. */
void dist_txn_try(nd_engine *e, dist_txn *s);
#endif
