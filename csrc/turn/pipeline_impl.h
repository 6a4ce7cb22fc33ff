/* pipeline_impl.h: the queue that pipeline.c and pipeline_merge.c share. */
#ifndef ND_PIPELINE_IMPL_H
#define ND_PIPELINE_IMPL_H
#include "turn/pipeline.h"

#define PIPELINE_BUCKETS 256

enum operation_kind { OPERATION_PLAIN, OPERATION_PUBLISH, OPERATION_SCRIPT, OPERATION_TRANSACTION };

enum operation_trait {
    TRAIT_WRITES = 1,
    TRAIT_DISTRIBUTED = 2,
    TRAIT_RETURNS_DATA = 4, /* the operation's reply may be large */
    TRAIT_SCRIPTS = 8,      /* the operation has a script, or a command such as RENAME that runs like one */
    TRAIT_NO_SCRIPTS = 16,  /* the operation would behave differently in a transaction with scripts */
    TRAIT_PUBLISHES = 32,   /* the operation may publish messages while it runs */
    TRAIT_ALONE = 64        /* the operation must not be merged */
};

typedef struct operation {
    struct operation *next, **link; /* in the queue; link: the pointer to this operation */
    struct operation *bucket_next, **bucket_link;
    enum operation_kind kind;
    uint32_t traits;
    uint32_t seq;    /* sequence number of its reply slot */
    uint32_t vshard; /* the vShard of one of its keys */
    bool patient;    /* forward to the leader instead of replying MOVED (dest.patient) */
    bool is_sent;    /* the operation is part of the merged transaction under way */
    size_t size;     /* size of this allocation, which includes the buffers of `request` */
    txn_request request;
    command cmd;            /* the decoded request, unless it is a transaction */
    const nd_cmdrow *inner; /* for a plain command: see pipeline_add_plain */
    nd_arg argv[];
} operation;

/* Operations from the head of the queue that run as one transaction. Its reply arrives in the first one's slot. */
typedef struct merge {
    uint32_t n; /* number of operations; 0 if there is no such transaction */
    uint32_t traits;
} merge;

typedef struct pipeline {
    operation *first, **end;
    operation *buckets[PIPELINE_BUCKETS]; /* the queued operations, hashed by vShard */
    uint32_t exclusive_end;               /* no command may pass an unanswered slot before this one */
    uint32_t wave_end;    /* the operations before this slot start when no command that passed them is unanswered */
    uint32_t settled_end; /* all commands before this slot that passed the queue are answered */
    merge merged;
    bytes reply; /* the merged transaction's reply, once it has arrived */
} pipeline;

static inline bool seq_before(uint32_t a, uint32_t b) { return (int32_t)(a - b) < 0; }
static inline bool operation_writes(const operation *o) { return (o->traits & TRAIT_WRITES) != 0; }

/* Operations that can start together without a transaction. Begins as zero. */
typedef struct parallel_step {
    uint32_t n, writes;
    bool is_closed; /* the step holds a non-plain operation, so nothing may join it */
    write_run run;
} parallel_step;

/* Adds the operation to the step. Returns false if it must wait for the step's replies instead. */
bool parallel_step_add(const nd_engine *e, parallel_step *step, const operation *o);

/* Each of these answers a queued operation and frees it. */
void operation_answer(nd_engine *e, conn *c, operation *o, const uint8_t *p, size_t n);
void operation_refuse(nd_engine *e, conn *c, operation *o, const char *error);
void run_queued_publish(nd_engine *e, conn *c, operation *o);

/* Chooses the operations to merge. The result has n == 0 if merging would save nothing. */
merge choose_operations_to_merge(const nd_engine *e, const conn *c);
/* Encodes the chosen operations into `commands`, and returns their transaction. */
txn_request merge_encode_transaction(const nd_engine *e, const conn *c, const merge *m, bytes *commands);
/* Divides the merged transaction's reply among its operations. Those that must run again stay in the queue. */
void finish_merged_transaction(nd_engine *e, conn *c);
#endif
