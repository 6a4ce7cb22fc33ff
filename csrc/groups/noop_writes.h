/* noop_writes.h: writes that change nothing are answered without the log: SADD of a member that is there, SET NX on a lock that is held.
 *
 * The leader runs the command on the held store (store.h). If it comes to its end without having tried to change a row, its reply is
 * the answer, under the rules of a read: what is applied counts, the connection's own earlier writes come first, and a replicated
 * group needs its lease. If it tried, nothing has happened, and the log takes it. No replica hears of what was answered so.
 *
 * Commands that do change something are hardly ever run twice for this: each one that changed nothing, in the log or out of it, is a
 * credit of one try to those that are like it, and a try that fails uses one up.
 */
#ifndef ND_NOOP_WRITES_H
#define ND_NOOP_WRITES_H
#include "groups/batch.h"

#define NOOP_BITS 12 /* 2^12 credits */
#define NOOP_CREDIT_MAX 8

/* Alike: of the same command, on the same vShard, with as many arguments (SET with NX is not SET). They may share with others. */
static inline uint8_t *noop_credit(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, uint32_t argc)
{
    uint32_t kind = row->id | (argc < 63 ? argc : 63) << 10 | vshard << 16;
    return &e->noop_credits[kind * 0x9E3779B1u >> (32 - NOOP_BITS)];
}

static inline void noop_earn(uint8_t *credit) { *credit += *credit < NOOP_CREDIT_MAX; }

/* A write was applied that nd_store_touched has not been asked of. */
static inline void noop_learn(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, uint32_t argc)
{
    if (__builtin_expect(!nd_store_touched(e->store), 0))
        noop_earn(noop_credit(e, row, vshard, argc));
}

/* Whether the write needs parts of series that are not in the store (cold_fetch.h). */
bool noop_lacks(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const dest *to);
/* True: it changes nothing, and was answered. */
bool noop_try(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const dest *to,
              const origin *from);
#endif
