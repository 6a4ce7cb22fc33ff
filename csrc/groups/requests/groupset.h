/* groupset.h: a bit set of Raft groups, such as the groups that a transaction needs, or that an earlier transaction
 * waits for. */
#ifndef ND_GROUPS_GROUPSET_H
#define ND_GROUPS_GROUPSET_H
#include "base/nd.h"

typedef struct group_set {
    uint64_t bits[ND_GROUPS_MAX / 64];
} group_set;

static inline void group_set_add(group_set *s, uint32_t group) { s->bits[group / 64] |= 1ull << (group % 64); }

static inline bool group_set_contains(const group_set *s, uint32_t group)
{
    return s->bits[group / 64] >> (group % 64) & 1;
}

static inline void group_set_add_all(group_set *s, const group_set *more)
{
    for (uint32_t i = 0; i < ND_GROUPS_MAX / 64; i++)
        s->bits[i] |= more->bits[i];
}

static inline bool group_sets_overlap(const group_set *a, const group_set *b)
{
    uint64_t common = 0;
    for (uint32_t i = 0; i < ND_GROUPS_MAX / 64; i++)
        common |= a->bits[i] & b->bits[i];
    return common != 0;
}
#endif
