/* request.h: a command on its way to a vShard, and the kinds of request that workers send each other. */
#ifndef ND_GROUPS_REQUESTS_REQUEST_H
#define ND_GROUPS_REQUESTS_REQUEST_H
#include "engine/engine.h"

typedef struct command { /* one decoded command */
    const nd_cmdrow *row;
    uint32_t vshard, argc;
    const nd_arg *argv;
} command;

typedef struct vshard_request { /* a command for one vShard, and where its reply goes; it owns nothing */
    const nd_cmdrow *row;
    uint32_t vshard, argc;
    const nd_arg *argv;
    const dest *to;
} vshard_request;

typedef struct stored_request { /* a request that waits; it is the last member of its queue's entry */
    dest to;
    const nd_cmdrow *row;
    uint32_t vshard, argc;
    size_t n;
    uint8_t args[]; /* argc × {u32 length, bytes} */
} stored_request;

/* Returns a new entry of a queue: `offset` bytes of zeros, and then the stored request. It counts in the backlog until
 * request_uncount. If the backlog is full, replies with an overload error and returns NULL. */
void *request_store(nd_engine *e, const vshard_request *req, size_t offset);
void request_uncount(nd_engine *e, const stored_request *stored);
/* Makes *req point into `stored`. Returns its array of arguments, which the caller frees. */
nd_arg *request_load(const stored_request *stored, vshard_request *req);

/* Returns the record of pending writes for the command's client, or NULL if it has no client or the client is gone. */
origin *find_client_origin(nd_engine *e, const dest *to);
/* Whether the command is a distributed transaction request that only the leader of the vShard's group may handle. */
bool coordinator_needs_leader(const nd_engine *e, const nd_cmdrow *row);
/* Whether the terms of a lock request, its second argument, say that the transaction needs space. */
static inline bool lock_request_needs_storage(const nd_arg *terms) { return terms->len % 2; }
bool result_is_retryable(const uint8_t *p, size_t n); /* whether the result is a temporary error */

/* An internal request, which a worker sends on its own behalf, is identified by dest.seq: 16 bits for the attempt, 5
 * for the kind of request, and the low 11 (this mask) for the participant or member. Replies go to
 * coordinator_on_reply. */
#define PART_MASK 2047u
#define PART_GROUP_STEP 1024u /* added to the first participant of a group step (group_steps.h) */

/* Kinds of internal request that a worker sends on its own behalf. They start at 16, because lower values are the steps
 * of the distributed commit protocol (enum nd_due). */
enum {
    ASK_OPTIMISTIC_READ = 16,
    ASK_CHECK,
    ASK_MARKS,
    ASK_SCRIPT_READ,
    ASK_EACH,
    ASK_COORDINATOR,
    ASK_EPOCH,
    ASK_OUTCOME,
    ASK_PAGES,
    ASK_CLOSED,
    ASK_TRANSFER,
    ASK_BATCH,
    ASK_RECONNAISSANCE,
    ASK_BUNDLE,
    ASK_RECEIPT /* its attempt is the vShard, and its replies go to forward_take_answer */
};

/* Whether the request takes or releases a lock, asks for its release, works for its holder, or asks for a receipt. */
bool locks_request_needs_no_order(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv);

/* Whether the request is a step of a transaction that is under way. Such a step frees the write backlog, so it never
 * waits for room there. */
static inline bool is_transaction_step(const nd_engine *e, const nd_cmdrow *row, const dest *to)
{
    if (to->src & SRC_REMOTE)
        return row != e->spread_row && coordinator_needs_leader(e, row);
    return row != e->spread_row && (to->conn & CONN_CALL) && to->seq;
}

static inline uint32_t call_seq(uint32_t attempt, uint32_t kind, uint32_t part)
{
    return attempt << 16 | kind << 11 | part;
}
static inline uint32_t call_attempt(const dest *to) { return to->seq >> 16; }
static inline uint32_t call_kind(const dest *to) { return to->seq >> 11 & 31; }
static inline uint32_t call_participant_index(const dest *to) { return to->seq & PART_MASK; }
#endif
