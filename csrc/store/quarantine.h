/* quarantine.h: the marks of damage, as files beside the LMDB environment. Any thread may mark.
 *
 * The file `damaged-N` marks vShard N. LMDB may be unable to change that vShard's rows, so checkpoints append them to this file
 * instead, while its header still goes to LMDB. These rows then stay in memory. `damaged-file` marks damage to LMDB's structure.
 * `failed-writes-N` lists the keys of the committed writes that failed on vShard N.
 */
#ifndef ND_QUARANTINE_H
#define ND_QUARANTINE_H
#include <stdio.h>

#include "store/lmdbio.h"

#define ND_MARK_FILE ND_VSHARDS /* the pseudo vShard number that marks the whole file */

static inline bool nd_is_quarantined(const nd_lmdb *io, uint32_t vshard) { return io->marks[vshard] != 0; }

int nd_damage_marks_load(nd_lmdb *io);
void nd_quarantine_vshard(nd_lmdb *io, uint32_t vshard);
int nd_quarantine_lift(nd_lmdb *io, uint32_t vshard); /* no checkpoint may be running */
/* Makes all marks durable. Call it before a checkpoint, which may cover a write that has failed. */
int nd_damage_marks_sync(nd_lmdb *io);
/* Creates a marked vShard's list of failed writes, and adds the key unless it is NULL. nd_damage_marks_sync syncs the list. */
void nd_failed_writes_append(nd_lmdb *io, uint32_t vshard, const nd_arg *key);
/* If rc is a code of damage (lmdbio.h), marks what it concerns and returns ND_STORE_DAMAGED, or -EIO if the process must end.
 * Returns any other rc as it is. */
int nd_quarantine_if_damaged(nd_lmdb *io, uint32_t vshard, int rc);

/* An append of rows to a `damaged-N` file. */
typedef struct nd_spill {
    FILE *file;
    off_t start;
    uint64_t index;
    int error;
} nd_spill;

/* Begins an append. Its rows become valid once the vShard's header in LMDB has reached this applied index. */
int nd_spill_begin(nd_spill *spill, nd_lmdb *io, uint32_t vshard, uint64_t applied_index);
void nd_spill_add(nd_spill *spill, uint32_t slice, const nd_disk_row *row); /* type 0 is a deletion */
int nd_spill_end(nd_spill *spill);                                          /* syncs all rows, or removes them */
uint64_t nd_spill_bytes(const nd_lmdb *io, uint32_t vshard);
/* Records in LMDB that it lacks rows of the vShard, so that a copy of it is marked too. Adds `flags` to those that it has. */
int nd_spill_mark_vshard_incomplete(nd_lmdb *io, nd_wtx *w, uint32_t vshard, uint8_t flags);
/* Calls fn for each row that the header's applied index covers, oldest first, and truncates the rest of the file. */
typedef int (*nd_spilled_fn)(void *ctx, uint32_t slice, const nd_disk_row *row);
int nd_spill_read(const nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head, nd_spilled_fn fn, void *ctx);
#endif
