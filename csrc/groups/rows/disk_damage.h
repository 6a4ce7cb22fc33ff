/* disk_damage.h: commands on a vShard that the store has marked as damaged (store/damage.h).
 *
 * Reads and new writes are refused. A committed write still runs as far as it can, so that a repair finds what was acknowledged, but
 * its reply cannot be trusted. A replicated group finishes the entry that met the damage, and applies no further one.
 */
#ifndef ND_DISK_DAMAGE_H
#define ND_DISK_DAMAGE_H
#include "engine/group.h"

static inline bool disk_has_damage(const nd_engine *e) { return nd_store_next_damaged(e->store, 0) < ND_VSHARDS; }

static inline bool disk_damage_in_group(const nd_engine *e, const group *g)
{
    return nd_store_next_damaged(e->store, g->first) < g->rows_end;
}

/* Whether the vShard's group is damaged here, and has other replicas. An intact one is about to take it over and can give
 * the true replies, so other nodes and the coordinator get none from this one. */
static inline bool disk_damage_needs_successor(const nd_engine *e, uint32_t vshard)
{
    return __builtin_expect(disk_has_damage(e), 0) && vshard_group(e, vshard)->shared &&
           disk_damage_in_group(e, vshard_group(e, vshard));
}

/* As halted_vshard_error, for a request of the coordinator, which repeats it after a temporary error. */
static inline const char *halted_participant_error(const nd_engine *e, uint32_t vshard)
{
    return disk_damage_needs_successor(e, vshard) ? e->texts[ND_TEXT_DEPOSED] : halted_vshard_error(e, vshard);
}

/* Returns the error for a command that no leader of the group has accepted in time. */
const char *group_down_text(const nd_engine *e, const group *g);
/* Returns the error for this command, or NULL if damage does not concern it. */
const char *disk_damage_refusal(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard);
/* Call it after a command has run on a store with damage. If that concerns the command, its reply from `before` on becomes an error,
 * and the result is true. `failure` is what the store returned to it. */
bool disk_damage_replace_reply(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                               int failure, nd_reply *reply, size_t before);
#endif
