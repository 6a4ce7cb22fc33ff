/* filter_file.h: the files `filter-N`, each a Bloom filter of all keys that vShard N has in LMDB. Without one, a replay reads
 * the disk for every new key.
 *
 * A file is only a hint, so it is never synced, and a failure to write it is ignored. It names the state of the vShard that it
 * describes, and is not used for any other.
 */
#ifndef ND_FILTER_FILE_H
#define ND_FILTER_FILE_H
#include "store/filter.h"
#include "store/lmdbio.h"

/* Reads the vShard's keys, and saves their filter. `head` must be the vShard's header in LMDB. */
void nd_filter_file_save(nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head, uint64_t blocks);
/* Returns the filter that was saved for this header, which the caller frees, or NULL. It removes any other file. */
nd_filter *nd_filter_file_load(const nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head);
#endif
