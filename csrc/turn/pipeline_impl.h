/* pipeline_impl.h: the queues that the files of pipeline.h share. */
#ifndef ND_PIPELINE_IMPL_H
#define ND_PIPELINE_IMPL_H
#include "turn/pipeline.h"

#define PIPELINE_BUCKETS 256
#define OPERATIONS_MAX 2048 /* in a run or a merged transaction */

enum operation_kind { OPERATION_PLAIN, OPERATION_WIDE, OPERATION_PUBLISH, OPERATION_SCRIPT, OPERATION_TRANSACTION };

enum operation_trait { /* outside the ordered queue, an operation has only the first and the last */
                       TRAIT_WRITES = 1,
                       TRAIT_DISTRIBUTED = 2,
                       TRAIT_RETURNS_DATA = 4, /* the operation's reply may be large */
                       TRAIT_SCRIPTS =
                           8, /* the operation has a script, or a command such as RENAME that runs like one */
                       TRAIT_NO_SCRIPTS = 16, /* the operation would behave differently in a transaction with scripts */
                       TRAIT_PUBLISHES = 32,  /* the operation may publish messages while it runs */
                       TRAIT_ALL_SLOTS = 64,  /* the operation occupies all key slots */
                       TRAIT_UNMERGED = 128,  /* the operation must not be merged */
                       TRAIT_ALONE = 256      /* the operation must not be part of a run */
};

typedef struct operation {
    struct operation *next, **link; /* in the ordered queue; link: the pointer to it there, or NULL */
    struct operation *slot_next;
    struct slot_queue *queue; /* of a plain command */
    enum operation_kind kind;
    uint32_t traits;
    uint32_t seq;  /* sequence number of its reply slot */
    uint32_t size; /* of this allocation, which includes the buffers of `request` */
    bool patient;  /* forward to the leader instead of replying MOVED (dest.patient) */
    bool is_sent;  /* the operation is part of the merged transaction under way */
    txn_request request;
    command cmd;            /* the decoded request; a transaction has only the vShard of one of its keys */
    const nd_cmdrow *inner; /* see plain_command */
    nd_arg argv[];
} operation;

/* A key slot that has a request in flight or waiting commands. */
typedef struct slot_queue {
    struct slot_queue *bucket_next, **bucket_link;
    struct slot_queue *ready_next, **ready_link; /* ready_link is NULL unless it is among the ready ones */
    operation *first, *last; /* those of the run in flight, then those that wait, then those in the ordered queue */
    uint32_t key_slot;
    uint32_t last_seq;   /* of its latest request */
    uint16_t run_length; /* of the run in flight */
    uint16_t run_max;    /* is lowered when replies are too large for a run */
    bool is_busy;
    bool follows_write; /* its latest request has written */
} slot_queue;

/* Operations from the head of the ordered queue that run as one transaction. Its reply arrives in the first one's slot. */
typedef struct merge {
    uint32_t n; /* number of operations; 0 if there is no such transaction */
    uint32_t traits;
} merge;

typedef struct pipeline {
    operation *first, **end;               /* the ordered queue */
    slot_queue *ready_first, **ready_end;  /* the free slots whose first command may start */
    slot_queue *buckets[PIPELINE_BUCKETS]; /* all slot queues, hashed by key slot */
    uint32_t busy_slots;
    uint32_t sent_end;      /* no request from this reply slot on has been sent */
    uint32_t exclusive_end; /* no command may pass an unanswered slot before this one */
    uint32_t batch_first;   /* with `holds_batch`, no command from this slot on may start */
    bool holds_batch;
    merge merged;
    bytes reply; /* the merged transaction's reply, once it has arrived */
} pipeline;

static inline bool seq_before(uint32_t a, uint32_t b) { return (int32_t)(a - b) < 0; }
static inline bool operation_writes(const operation *o) { return (o->traits & TRAIT_WRITES) != 0; }
static inline bool operation_is_held(const pipeline *p, const operation *o)
{
    return p->holds_batch && !seq_before(o->seq, p->batch_first);
}

/* ---- pipeline_operations.c ---- */

operation *operation_new(nd_engine *e, enum operation_kind kind, uint32_t traits, size_t more);
operation *operation_of_command(nd_engine *e, enum operation_kind kind, uint32_t traits, const command *cmd);
/* Gives a new operation its reply slot. `is_ordered`: it joins the ordered queue. */
void operation_enqueue(nd_engine *e, conn *c, operation *o, bool is_ordered);
void operation_leave_ordered_queue(conn *c, operation *o);
void operation_remove(nd_engine *e, conn *c, operation *o); /* takes it from all queues */
void operation_free(nd_engine *e, operation *o);
/* Each of these answers a queued operation and frees it. */
void operation_answer(nd_engine *e, conn *c, operation *o, const uint8_t *p, size_t n);
void operation_refuse(nd_engine *e, conn *c, operation *o, const char *error);
void run_queued_publish(nd_engine *e, conn *c, operation *o);
/* Answers an operation whose request has failed as a whole. `request_writes`: that request had a write. */
void operation_fail(nd_engine *e, conn *c, operation *o, const nd_arg *error, bool request_writes);
/* Refuses the operation and returns true, if an earlier failure forbids it. */
bool operation_refuse_if_abandoned(nd_engine *e, conn *c, operation *o);

/* These read the reply to a run or a merged transaction. */
bool reply_starts_with(const nd_arg *reply, const char *text);
bool reply_is_refusal(const nd_arg *error); /* whether nothing was applied, and no late reply can follow */
void reply_skip_line(nd_arg *rest);
/* Removes n RESP values from the front of `rest`, and returns them. Sets *left_out if one was dropped for its size. */
nd_arg reply_take_values(nd_arg *rest, int64_t n, bool *left_out);

/* ---- pipeline_slots.c ---- */

pipeline *pipeline_of(nd_engine *e, conn *c); /* creates it if necessary */
slot_queue *slot_queue_find(const pipeline *p, uint32_t key_slot);
void slot_queue_append(nd_engine *e, pipeline *p, uint32_t key_slot, operation *o);
void slot_queue_remove(nd_engine *e, pipeline *p, operation *o);
/* Call after a change of the queue. It becomes ready or not, or is freed. */
void slot_queue_update(nd_engine *e, pipeline *p, slot_queue *q);
/* Marks the slot of a queued operation as busy, or all if `q` is NULL. Returns the destination of the request's reply. */
dest pipeline_begin_queued_request(nd_engine *e, conn *c, const operation *o, slot_queue *q, bool writes);

/* ---- pipeline_send.c ---- */

typedef struct outgoing {           /* a request, as a command for the worker that takes it */
    const txn_request *transaction; /* NULL for a lone command, and for a script that is not distributed */
    slot_queue *queue;              /* the slot that it occupies; NULL for an operation of the ordered queue */
    uint32_t traits;
    bool is_merged; /* it is a run or a merged transaction */
} outgoing;

enum start { START_SENT, START_WAITS, START_REFUSED };

/* Whether the connection may start another operation in this turn, in which it began at `busy_ns`. */
bool pipeline_may_start(nd_engine *e, conn *c, const operation *o, uint64_t busy_ns);
/* Sends a request that begins with this operation. A lone operation is then freed. START_WAITS: the connection will be
 * resumed. START_REFUSED: the operation was answered and freed. */
enum start pipeline_send(nd_engine *e, conn *c, operation *o, const outgoing *out);

/* ---- pipeline_runs.c ---- */

void runs_start_ready(nd_engine *e, conn *c, uint64_t busy_ns); /* sends the commands of the ready slots */
void run_take_reply(nd_engine *e, conn *c, slot_queue *q, const nd_arg *reply);

/* ---- pipeline_batches.c ---- */

void pipeline_note_conflict(conn *c);                     /* a command has found a write in flight for its slot */
void pipeline_hold_or_start_batch(nd_engine *e, conn *c); /* updates `holds_batch` */

/* ---- pipeline_merge.c ---- */

/* Ordered operations that can start together without a transaction. Begins as zero. */
typedef struct parallel_step {
    uint32_t n, writes;
    bool is_closed;        /* the step holds a non-plain operation, so nothing may join it */
    uint32_t written_slot; /* the key slot of its writes, under strict order */
} parallel_step;

/* Adds the operation to the step. Returns false if it must wait for the step's replies instead. */
bool parallel_step_add(const conn *c, parallel_step *step, const operation *o);
/* Chooses the operations to merge. The result has n == 0 if merging would save nothing. */
merge choose_operations_to_merge(nd_engine *e, const conn *c);
/* Encodes the chosen operations into `commands`, and returns their transaction. */
txn_request merge_encode_transaction(const nd_engine *e, const conn *c, const merge *m, bytes *commands);
/* Divides the merged transaction's reply among its operations. Those that must run again stay in the queue. */
void finish_merged_transaction(nd_engine *e, conn *c);
#endif
