/* expiry.h: rows that expire while they are on disk only, found through the index of expiry times. store_expiry.c implements this.
 *
 * The index is derived from the rows and local to the store: it is in no state hash, cut or log. A vShard whose index is still
 * being built is left out by all calls here. Reads hide its expired rows as ever.
 */
#ifndef ND_EXPIRY_H
#define ND_EXPIRY_H
#include "store/store.h"

/* Whether the caller wants the vShard's expired rows. It may call the store. */
typedef bool (*nd_wanted_fn)(void *ctx, uint32_t vshard);

/* Like nd_store_find_expired, for rows that are on disk only. It reads the index and no row. Returns how many rows it
 * gave to fn, or rows_max if it stopped with work left, or -errno. */
int nd_store_find_expired_on_disk(nd_store *s, int64_t now_ms, uint32_t rows_max, nd_wanted_fn wanted, nd_expired_fn fn,
                                  void *ctx);

/* Where a check of one vShard continues; all zero at the beginning and at the end. */
typedef struct nd_expiry_cursor {
    uint64_t in_index; /* 0 while the rows are walked, then 1 */
    uint64_t ms, hash;
} nd_expiry_cursor;

/* Compares a bounded part of the checkpointed rows with their index. Returns 1 if they differ, which ends the check, else 0, or
 * -errno. */
int nd_store_expiry_check(nd_store *s, uint32_t vshard, nd_expiry_cursor *at);

/* Schedules a background rebuild of the vShard's expiry index, which survives a restart. Waits for the running write
 * transaction. */
int nd_store_expiry_rebuild(nd_store *s, uint32_t vshard);

/* Calls fn for up to rows_max unexpired rows in memory, and reads nothing from disk. Returns false, without a call, if
 * none of the vShard's rows in memory has an expiry. */
bool nd_store_sample_expiring(nd_store *s, uint32_t vshard, uint32_t rows_max, int64_t now_ms, nd_scan_fn fn,
                              void *ctx);
#endif
