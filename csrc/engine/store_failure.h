/* store_failure.h: what a failed call on the worker's store means for the worker. */
#ifndef ND_STORE_FAILURE_H
#define ND_STORE_FAILURE_H
#include "engine/engine.h"
#include "store/damage.h"

/* Whether a store result is fatal to the worker. Damage is not: the vShard is marked, and its commands are refused. */
static inline void store_failed(nd_engine *e, int rc)
{
    if (rc < 0 && rc != ND_STORE_DAMAGED && !e->fatal)
        e->fatal = rc;
    if (rc == ND_STORE_DAMAGED && e->entry_level)
        nd_store_record_failed_write(e->store, nd_store_last_damaged(e->store), NULL);
}

/* Returns the error for the commands of a vShard that is damaged on disk, or NULL if it is not. */
const char *disk_damage_text(const nd_engine *e, uint32_t vshard);
#endif
