/* batch.h: collects each Raft group's writes into batches. A batch is first open (it accepts writes), then sealed
 * (closed), and then proposed as one log entry. The entry format is at the top of batch.c.
 */
#ifndef ND_BATCH_H
#define ND_BATCH_H
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/requests/request.h"

/* cffi:begin */
#define ND_ENTRY_SPLITS 1 /* log entry flag of a group split; the entry ends with u16 new group, u16 its first vShard */
/* cffi:end */

typedef struct op {
    dest to;
    bool is_counted; /* it counts in its origin's `pending`, as the steps of a transaction do not */
    uint16_t vshard;
    uint32_t offset;
    const nd_cmdrow *row;
} op;

struct batch {
    struct batch *next;
    uint64_t number; /* counts the worker's batches */
    uint64_t index, term, stamp, seed, opened_us;
    int64_t now_ms;  /* the time that the batch's commands use for key expiry (entry_time.h) */
    uint32_t before; /* 1 if the entry starts with an inserted time-setting command (nd.time), otherwise 0 */
    bytes entry;     /* the encoded log entry: header and commands */
    bytes trailer;   /* its items, until the entry is complete (trailer.h) */
    op *ops;
    uint32_t n_ops, cap_ops;
    uint32_t commands;
    uint32_t group;
    uint32_t start_ms; /* start of its commands' deadline (clients/progress.h) */
    uint8_t level;     /* the entry's apply level (log format version), once it is proposed */
    uint64_t grows;    /* estimated bytes that the writes add to rows; counts towards the limit on pending writes */
    bool has_stalled;  /* it stays so, as a notice of later progress may come too late */
    bool needs_space;
    bool splits; /* the batch's only command is nd.split, which splits the group (split.h) */
    /* The remaining fields are for transactions (txn.h), and are 0 in other batches. */
    bool is_part;                /* holds this group's transactions; `ops` is empty; never in group.sealed */
    bool joined;                 /* part of a multi-group transaction, whose batches the log must accept all or none */
    uint32_t done;               /* number of the batch's commands that have run so far */
    uint32_t place;              /* the batch's position among the records of its log append */
    struct txn *txns, *last_txn; /* the transactions to run when this batch is committed */
    struct batch *beside;        /* the next batch that carries commands of the same transactions */
};

/* Returns the vShard (key partition) to store with a write in its log entry, or ND_VSHARD_NONE if the write affects all
 * vShards of the group, as FLUSHALL does. */
static inline uint16_t vshard_for_log_entry(const nd_cmdrow *row, uint32_t vshard)
{
    return row->flags & ND_CMD_GROUP_ALL ? ND_VSHARD_NONE : (uint16_t)vshard;
}

/* Appends a write to the open batch (the next log entry) of the vShard's group. */
void submit_write(nd_engine *e, const vshard_request *req, origin *from);
batch *batch_new(nd_engine *e, uint32_t number);
/* Appends a command to the batch's log entry, but not to b->ops, so that no client gets a reply for it. */
void batch_add(batch *b, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Writes the entry header of the batch e->rec_batches[i], and fills e->recs[i] with the batch's log record. */
void batch_build_log_record(nd_engine *e, uint32_t i, uint64_t stamp, uint64_t seed);
/* Queues a log entry that holds only the split command, behind the writes that the group has collected so far. */
void batch_queue_split(nd_engine *e, group *g, const nd_arg argv[2]);
/* Removes and returns the group's batches that are not yet proposed, oldest first. The caller must pass them to
 * batches_requeue_for_leader or batches_resubmit. */
batch *batches_detach_unproposed(group *g);
/* Releases a batch whose commands have been answered or requeued. Its memory may be reused for another batch. */
void batch_recycle(nd_engine *e, batch *b);

/* Returns when the group's batches last came closer to their commit. */
uint64_t batches_moved_ms(const nd_engine *e, const group *g);
/* If the store overflows, tells the coordinator to repeat its request, and returns true. */
bool postpone_step_for_checkpoint(nd_engine *e, const dest *to);

/* Advances the read timestamp to the time of the batch being applied, so that reads in this event-loop iteration do not
 * run at an earlier time than the batch's writes. */
void advance_read_stamp(nd_engine *e, const batch *b);
/* Removes a finished command from the pending counts, so that its connection no longer waits for it. */
void release_pending_op(nd_engine *e, const batch *b, const op *o);
/* Returns the request of one of the batch's operations. Its arguments are in e->argv. */
static inline vshard_request batch_request_of(nd_engine *e, const batch *b, const op *o)
{
    size_t at = o->offset + 4;
    const uint32_t argc = decode_args(e, b->entry.p, b->entry.len, &at);
    ND_ASSERT(argc);
    return (vshard_request){o->row, o->vshard, argc, e->argv, &o->to};
}

void batches_free(nd_engine *e);

/* Estimates how many bytes the command may add to a row beyond the size of its arguments. Returns 0 if that is
 * negligible (row_growth.c). */
uint64_t estimate_row_growth(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
void seal_open_batch(group *g);
/* Whether a batch of the group that is not yet applied has at most this number. */
bool group_has_batch_up_to(const group *g, uint64_t number);
/* Returns the tag under which replicas keep the results of a transaction's slice for this vShard. */
uint64_t slice_receipt_tag(const nd_arg *tx, uint32_t vshard);
/* Whether it has waited for so long that a client may have got UNKNOWN (txn/stalled_writes.h). */
bool batch_is_stalled(const nd_engine *e, const batch *b);
#endif
