/* noop_writes.h: replies to writes that change nothing without logging them, such as SADD of an existing member or SET
 * NX of an existing key.
 *
 * The leader runs the command while the store refuses all changes (nd_store_hold_writes). If the command finishes
 * without trying to change a row, its reply is sent under the rules for reads: it sees applied state,
 * and a replicated group needs its leader lease. Replicas never see such a command. If
 * it does try to change a row, nothing has happened yet, and it goes to the log as usual.
 *
 * A write that does change data would thus run twice, so trial runs are rationed by a counter per command, vShard and
 * argument count. Each write that changed nothing, logged or not, adds one; each trial that tries a change takes one.
 * Blocking commands always get a trial, because they try their keys one after another, and most of these are empty.
 */
#ifndef ND_NOOP_WRITES_H
#define ND_NOOP_WRITES_H
#include "engine/engine.h"
#include "groups/requests/request.h"

#define NOOP_BITS 12 /* 2^12 counters predict which writes will change nothing (noop_prediction_counter) */
#define NOOP_CREDIT_MAX 8

/* Returns the counter that predicts whether a write will change nothing. While it is above 0, the write first gets a
 * read-only trial run, which may make logging it unnecessary. Counters are hashed by command, vShard and argument
 * count, so SET with NX differs from plain SET; unrelated writes may collide. */
static inline uint8_t *noop_prediction_counter(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, uint32_t argc)
{
    uint32_t kind = row->id | (argc < 63 ? argc : 63) << 10 | vshard << 16;
    return &e->noop_credits[kind * 0x9E3779B1u >> (32 - NOOP_BITS)];
}

static inline bool noop_is_likely(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, uint32_t argc)
{
    return (row->flags & ND_CMD_BLOCKS) || *noop_prediction_counter(e, row, vshard, argc);
}

static inline void noop_raise_prediction(uint8_t *credit) { *credit += *credit < NOOP_CREDIT_MAX; }

/* If the write just applied changed nothing, increments its counter of no-op writes, so that one more write of its kind
 * gets a read-only trial run. Call it before any other call of nd_store_take_modified_flag, which resets the store's
 * change flag. */
static inline void noop_record_outcome(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, uint32_t argc)
{
    if (__builtin_expect(!nd_store_take_modified_flag(e->store), 0))
        noop_raise_prediction(noop_prediction_counter(e, row, vshard, argc));
}

/* Whether a trial run of the write needs time series samples that must first be fetched from object storage
 * (cold_fetch.h). */
bool noop_needs_cold_data(nd_engine *e, const vshard_request *req);
/* Runs the write with the store read-only. If it changes nothing, returns true with its reply in e->reply: no log
 * entry is needed. Otherwise returns false, and the caller must handle the write as usual. */
bool noop_try_without_logging(nd_engine *e, const vshard_request *req);
#endif
