/* batch.h: collects each Raft group's writes into batches. A batch is first open (it accepts writes), then sealed
 * (closed), and then proposed as one log entry. The entry format is at the top of batch.c.
 */
#ifndef ND_BATCH_H
#define ND_BATCH_H
#include "clients/conn.h"
#include "engine/entry.h"
#include "engine/group.h"

/* cffi:begin */
nd_wal_rec *nd_engine_sealed_records(nd_engine *e);
/* Closes the pending batches of writes, puts one log record for each into nd_engine_sealed_records, and returns their
 * number. The payload pointers stay valid until the batches are applied. `alone` means that none of this worker's
 * groups is replicated, so the log accepts all records and writes them in one append. A transaction may then write to
 * several groups (txn.h). */
int nd_engine_seal_batches(nd_engine *e, uint64_t stamp, uint64_t seed, uint64_t now_us, uint32_t alone);
/* Sets the time that new log entries use to decide whether keys have expired. With 0, each entry uses its own timestamp
 * (entry_time.h). */
void nd_engine_set_expiry_time(nd_engine *e, int64_t now_ms);
/* Returns 1 if the log records just built by nd_engine_seal_batches contain a command that needs disk space, and so
 * must fail when the disk is full. */
int nd_engine_sealed_needs_space(nd_engine *e);
/* Copies the term and index that the Raft log assigned to each record into the record's batch. A record with index 0
 * was refused, and its term field holds the ND_TEXT_* error for its commands. Returns the number of refused records. */
uint32_t nd_engine_on_batches_proposed(nd_engine *e, uint32_t n);
/* Halts the group: from now on, commands for its keys, including reads, get this error, unless they can be forwarded to
 * another replica. Writes that were proposed but not committed get UNKNOWN. Reads that cover the whole group still run.
 * Must not be called while a log append is in flight. */
void nd_engine_halt(nd_engine *e, uint32_t group, const char *text);
/* Fails the writes in all records from nd_engine_seal_batches with the ND_TEXT_* error, because the log refused
 * them. */
void nd_engine_refuse_sealed(nd_engine *e, uint32_t text);
/* Submits deletes for expired rows: about due_max of the rows in memory, and up to rows_max of those that are only on
 * disk. Returns the number of expired rows found, which is at least the limit if work is left. */
int nd_engine_sweep_expired(nd_engine *e, uint64_t stamp, uint64_t now_us, uint32_t due_max, uint32_t rows_max);
/* cffi:end */

typedef struct op {
    dest to;
    bool read; /* a read that waits for its client's earlier writes; its arguments are in batch.reads */
    /* Set for a read that arrived before the writes that it waits for were proposed. Their commit proves that this
     * replica was still the leader, so the read needs no leader lease. */
    bool early;
    uint16_t vshard;
    uint32_t offset;
    const nd_cmdrow *row;
} op;

struct batch {
    struct batch *next;
    uint64_t index, term, stamp, seed, opened_us;
    int64_t now_ms;  /* the time that the batch's commands use for key expiry (entry_time.h) */
    uint32_t before; /* 1 if the entry starts with an inserted time-setting command (nd.time), otherwise 0 */
    bytes entry;     /* the encoded log entry: header and commands */
    bytes reads;
    op *ops;
    uint32_t n_ops, cap_ops;
    uint32_t commands;
    uint32_t group;
    uint32_t start_ms; /* start of its commands' deadline (clients/progress.h) */
    uint8_t level;     /* the highest apply level (log format version) that the batch's commands need */
    uint64_t grows;    /* estimated bytes that the writes add to rows; counts towards the limit on pending writes */
    bool needs_space;
    bool splits; /* the batch's only command is nd.split, which splits the group (split.h) */
    /* The remaining fields are for transactions (txn.h), and are 0 in other batches. */
    bool is_part;         /* holds this group's transactions; `ops` has only reads; never in group.sealed */
    bool joined;          /* part of a multi-group transaction, whose batches the log must accept all or none */
    uint32_t done;        /* number of the batch's commands that have run so far */
    uint32_t place;       /* the batch's position among the records of its log append */
    struct txn *txns;     /* the transactions to run when this batch is committed */
    struct batch *beside; /* the next batch that carries commands of the same transactions */
};

/* Returns the vShard (key partition) to store with a write in its log entry, or ND_VSHARD_NONE if the write affects all
 * vShards of the group, as FLUSHALL does. */
static inline uint16_t vshard_for_log_entry(const nd_cmdrow *row, uint32_t vshard)
{
    return row->flags & ND_CMD_GROUP_ALL ? ND_VSHARD_NONE : (uint16_t)vshard;
}

/* Handles a command from a client or from Python for a vShard (key partition) of this worker: replies at once, adds the
 * command to the next log entry, or forwards it to the leader. */
void submit(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const dest *to,
            origin *from);
/* Dispatches a transaction request (ND_CMD_TXN) to its handler: locks, the coordinator, follower reads or local
 * transactions. Either this worker leads the group, or the handler can forward the request itself. */
void dispatch_txn_request(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                          const dest *to);
/* Runs a read, or adds a write to the next log entry, without first checking for leadership as submit does. This worker
 * must lead the group, or the group must be unreplicated. */
void submit_as_leader(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                      const dest *to, origin *from);

/* Appends a write to the open batch (the next log entry) of the vShard's group. */
void submit_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                  const dest *to, origin *from);
batch *batch_new(nd_engine *e, uint32_t number);
/* Appends a command to the batch's log entry, but not to b->ops, so that no client gets a reply for it. */
void batch_add(nd_engine *e, batch *b, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Writes the entry header of the batch e->rec_batches[i], and fills e->recs[i] with the batch's log record. */
void batch_build_log_record(nd_engine *e, uint32_t i, uint64_t stamp, uint64_t seed);
/* Returns a MOVED error naming the group's leader, or CLUSTERDOWN if there is no leader or the command has no key. */
const char *not_leader_error(nd_engine *e, const group *g, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                             bool tls, char text[MOVED_BYTES]);
/* Queues a log entry that holds only the split command, behind the writes that the group has collected so far. */
void batch_queue_split(nd_engine *e, group *g, const nd_arg argv[2]);
/* Removes and returns the group's batches that are not yet proposed, oldest first. The caller must pass them to
 * batches_requeue_for_leader or batches_resubmit. */
batch *batches_detach_unproposed(group *g);
/* Requeues the commands of unproposed batches of writes, to be sent to the group's leader, and releases the batches. */
void batches_requeue_for_leader(nd_engine *e, group *g, batch *b);
/* Resubmits the batches' commands to the groups that now own their vShards, and releases the batches. */
void batches_resubmit(nd_engine *e, batch *b);
/* Releases a batch whose commands have been answered or requeued. Its memory may be reused for another batch. */
void batch_recycle(nd_engine *e, batch *b);
void refuse_batch(nd_engine *e, batch *b, const char *text);
/* Handles a batch whose entry was overwritten by another leader. None of its commands ran, so they may be retried on
 * the new leader (forward_to_new_leader). */
void retry_overwritten_batch(nd_engine *e, batch *b);

/* Whether this worker may propose background deletes (expiry, eviction) in the vShard: the worker leads the group, the
 * group is not halted, and the vShard is neither locked by a transaction nor read-only as part of a mirror. */
bool may_propose_deletes(nd_engine *e, uint32_t vshard);
/* Submits a background write that frees a limited number of storage pages of deleted collections, in one vShard (key
 * partition). Called after each commit. */
void submit_orphan_page_cleanup(nd_engine *e);

/* Returns when the group's batches last came closer to their commit. */
uint64_t batches_moved_ms(const nd_engine *e, const group *g);
void batches_report_progress(nd_engine *e); /* see clients/progress.h */
/* If the store overflows, tells the coordinator to repeat its request, and returns true. */
bool postpone_step_for_checkpoint(nd_engine *e, const dest *to);

void batches_free(nd_engine *e);

/* Estimates how many bytes the command may add to a row beyond the size of its arguments. Returns 0 if that is
 * negligible (row_growth.c). */
uint64_t estimate_row_growth(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
#endif
