/* damage.h: checksums, and what a store does when its file is damaged. store_damage.c implements this.
 *
 * A call that meets damage marks the vShard, and returns ND_STORE_DAMAGED. That code is not fatal. The vShard's other rows can
 * still be read and changed, so that acknowledged writes are kept for a repair. But a command may have stopped halfway, so callers
 * must not serve a marked vShard (groups/rows/disk_damage.h), and it cannot be cut. The mark survives restarts, until an install replaces
 * the vShard.
 */
#ifndef ND_STORE_DAMAGE_H
#define ND_STORE_DAMAGE_H
#include "store/store.h"

#define ND_STORE_DAMAGED (-EBADE)

/* cffi:begin */
/* From now on rows are written with checksums, and older versions cannot open the store. Returns 0 or -errno. */
int nd_store_use_checksums(nd_store *s);
/* Returns the first damaged vShard from `from` on, or ND_VSHARDS. */
uint32_t nd_store_next_damaged(const nd_store *s, uint32_t from);
/* Returns whether the file's structure is damaged: LMDB's pages, or the keys by which it finds rows. Only a rebuild
 * repairs that. Until then an install may fail, and the space of dropped slices is not freed. */
bool nd_store_file_damaged(const nd_store *s);
/* Whether pages are verified before LMDB changes them, which depends on its build: write_check.h. */
bool nd_store_verifies_writes(const nd_store *s);
void nd_store_mark_damaged(nd_store *s, uint32_t vshard);
/* cffi:end */

bool nd_store_is_damaged(const nd_store *s, uint32_t vshard);
/* Returns the vShard of the last call that returned ND_STORE_DAMAGED. */
uint32_t nd_store_last_damaged(const nd_store *s);
/* Records that a committed write has failed on a marked vShard, so that a repair can report it. `key` is a key that the
 * write should have changed, or NULL. */
void nd_store_record_failed_write(nd_store *s, uint32_t vshard, const nd_arg *key);
#endif
