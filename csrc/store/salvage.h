/* salvage.h: copies what LMDB can still read of a damaged store into a new environment. No process may have the store open. */
#ifndef ND_SALVAGE_H
#define ND_SALVAGE_H
#include "base/nd.h"

/* cffi:begin */
typedef struct nd_salvage nd_salvage;

/* The result of salvaging one vShard. */
typedef struct nd_salvaged {
    bool damaged;  /* the vShard was marked as damaged, or differs from its header */
    bool doubtful; /* some rows that were saved may be wrong or outdated, and nothing says which */
    uint64_t keys_lost, pages_lost;
    /* Key names, each prefixed by a u32 length and valid until the next call: the known lost keys, then all saved keys
     * if `doubtful`. */
    const uint8_t *names;
    uint64_t lost_bytes, names_bytes;
} nd_salvaged;

/* Begins a copy into the empty directory `to`. With accepts_loss, damaged vShards serve again without their lost rows.
 * Otherwise they stay marked. Returns 0 or -errno; -EUCLEAN if the headers cannot be read. */
int nd_salvage_open(const char *from, const char *to, bool accepts_loss, nd_salvage **out);
int nd_salvage_vshard(nd_salvage *s, uint32_t vshard, nd_salvaged *out);
/* After all vShards: copies the groups' headers, and syncs. */
int nd_salvage_finish(nd_salvage *s);
void nd_salvage_close(nd_salvage *s);
/* cffi:end */
#endif
