/* ckpt.h: the checkpoint thread: writes frozen rows to LMDB in synced transactions, and does the store's chores between
 * checkpoints: it deletes dropped slices, builds filters and the index of expiry times, and gives free pages back.
 *
 * The loop hands it jobs, one per changed vShard; while it runs, the thread owns everything in them but `committed`,
 * which counts the jobs that are durable (release/acquire): the loop may take these back at once. Frozen records are
 * read without a lock because nobody changes them. Each transaction holds whole vShards with their headers, the last
 * one the groups' headers. A vShard with more rows than a transaction should hold is written twice: into a stage, then,
 * from the transaction that says the stage is whole, into its slice; after a crash between the two, the next open
 * finishes the merge (merge.h).
 */
#ifndef ND_CKPT_H
#define ND_CKPT_H
#include <stdatomic.h>

#include "base/background.h"
#include "store/filter.h"
#include "store/lmdbio.h"
#include "store/memtable.h"
#include "store/store.h"

#define ND_VEC_BLOCK 64

/* Records changed in one generation: blocks of 64, so that growth copies little. */
typedef struct nd_vec {
    uint32_t count, blocks;
    nd_rec ***block;
    uint32_t blocks_max;
    uint64_t bytes; /* allocated size of the records */
} nd_vec;

typedef struct nd_job {
    nd_vec rows;
    uint32_t vshard;
    uint32_t slice_drop;    /* slice to delete; 0 = none */
    uint32_t stage;         /* staging slice, if the rows are too many for one transaction; else 0 */
    uint32_t leaves;        /* about how many of the file's pages the rows will copy */
    uint64_t filter_blocks; /* the size of the filter to save afterwards (filter_file.h); 0 = none */
    nd_vshard_head head;
    bool slice_durable; /* set by the loop thread: the slice was in LMDB before this job */
    bool spilled;       /* set by the checkpoint thread: the rows are in the `damaged-N` file (quarantine.h) */
    bool orphan;        /* set by the loop thread: the vShard was flushed during the checkpoint */
} nd_job;

#define ND_FILTER_BUILDS 32 /* most filter builds at a time */

/* A request to the checkpoint thread to add all keys of a slice to a Bloom filter. */
typedef struct nd_filter_build {
    nd_filter *filter;
    uint32_t vshard, slice;
    uint64_t hash; /* the key hash at which the build resumes */
    int error;
} nd_filter_build;

typedef struct nd_ckpt {
    nd_lmdb *io;
    const nd_store_cfg *cfg;
    pthread_t thread;
    int thread_id;        /* the kernel's thread id; set before start returns */
    pthread_mutex_t lock; /* guards the fields up to `error` */
    pthread_cond_t wake;
    bool started, stop, requested, running, has_drops;
    bool stuck; /* a merge waits for disk space: it can neither end nor be given up */
    int result; /* result of the last checkpoint: 1 or -errno */
    int error;  /* fatal error of the work between checkpoints */
    int event_fd;
    _Atomic bool is_install_committing; /* the loop still reads the slices that it replaces, so none is deleted */
    nd_job *jobs;                       /* the checkpoint's jobs: owned by the loop, lent to the thread */
    uint32_t job_count;
    nd_store_group *groups; /* the groups' headers, in one allocation with their states */
    uint32_t group_count;
    uint32_t slice_next;
    _Atomic uint32_t committed;
    _Atomic bool punches; /* requests that holes be punched for all free pages */
    nd_background_job turns;
    bool turn_is_full; /* the turn's size has limited the next transaction */
    bool paces;        /* the next transaction is sized for a paced commit */
    bool reads_disk;   /* the last transaction had to read pages, so the next asks for them ahead */
    long disk_reads;
    uint64_t punch_page; /* where the punching of holes goes on; 0 = none is in progress */
    bool awaits_reader;  /* the file has too many free pages, but a reader still needs some */
    uint64_t duration_us;
    nd_href *sorted; /* the current job's rows, sorted by hash */
    size_t sorted_max;
    nd_filter_build builds[ND_FILTER_BUILDS]; /* a ring; the thread owns those from builds_done to builds_asked */
    _Atomic uint32_t builds_asked, builds_done;
} nd_ckpt;

/* Returns the most pages that a transaction should copy. LMDB keeps them in memory until it commits. */
uint64_t nd_ckpt_txn_leaves_max(const nd_ckpt *c);
int nd_ckpt_start(nd_ckpt *c, nd_lmdb *io, const nd_store_cfg *cfg);
void nd_ckpt_stop(nd_ckpt *c);    /* waits for the transaction in flight */
void nd_ckpt_request(nd_ckpt *c); /* set jobs, groups and slice_next first */
/* Returns 1 if the last requested checkpoint is durable, 0 while it runs, or -errno. */
int nd_ckpt_poll(nd_ckpt *c);
void nd_ckpt_wait(nd_ckpt *c);                  /* blocks until no checkpoint runs */
void nd_ckpt_notify_dropped_slices(nd_ckpt *c); /* wakes the thread for dropped slices or other chores */
void nd_ckpt_build_filter(nd_ckpt *c, const nd_filter_build *build); /* the ring must have room */

/* Returns the LMDB slice for rows of this type. A slice's pages sort after all clients' rows. */
static inline uint32_t nd_slice_for_row_type(uint32_t slice, uint8_t type)
{
    return type >= ND_TYPE_PAGE ? slice | ND_SLICE_PAGES : slice;
}

static inline nd_rec **nd_vec_at(const nd_vec *v, uint32_t i) { return &v->block[i / ND_VEC_BLOCK][i % ND_VEC_BLOCK]; }
#endif
