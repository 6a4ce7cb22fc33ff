/* run_limits.c: see run_limits.h. */
#include "groups/txn/run_limits.h"

#include "base/ringset.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "clients/large_replies.h"
#include "clients/turn_time.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/engines/cold_fetch.h"
#include "groups/rows/run.h"
#include "groups/vshard/noop_writes.h"

#define COMMAND_REPLY_BYTES 2048 /* for each command; with SLOTS_MAX, this bounds all of a connection's runs */
#define FIRST_RUN_BYTES 4194304  /* in addition, for the run with the connection's oldest command */

/* Whether n commands may have replies of this size. Writes may return what the run itself has brought. */
static bool replies_fit(const nd_engine *e, const txn_request *run, const dest *to, uint32_t n, size_t request_bytes,
                        size_t size)
{
    const size_t share = (size_t)n * COMMAND_REPLY_BYTES + 2 * request_bytes;
    if (DISTURBS("run-is-cut"))
        return false;
    if (size <= share)
        return true;
    const bool is_for_peer = to->src != SRC_LOCAL && !(to->src & SRC_REMOTE);
    return run->is_first_run && size <= share + FIRST_RUN_BYTES &&
           (!is_for_peer || large_reply_fits(e, to->src - 1u, size));
}

bool run_has_room_for_read(const nd_engine *e, const txn_request *run, const dest *to, size_t size)
{
    return replies_fit(e, run, to, run->n, run->commands.len, size);
}

size_t run_reply_bytes_max(const nd_engine *e)
{
    const size_t most = ND_RING_MESSAGE_BYTES_MAX - 64;
    return 3 * e->cfg.output_bytes_max < most ? 3 * e->cfg.output_bytes_max : most;
}

uint32_t run_count_up_to_last_write(nd_engine *e, const txn_request *run)
{
    uint32_t n = 0, last_write = 0;
    command c;
    for (size_t at = 0; next_command(e, run, &at, &c);) {
        n++;
        last_write = c.row->flags & ND_CMD_WRITE ? n : last_write;
    }
    return last_write;
}

/* A command can wait for object storage only outside a transaction. */
static bool needs_archived_samples(nd_engine *e, const command *c, const dest *to)
{
    uint32_t at;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, c->row, c->argv, c->argc, &at);
    return inner && cold_fetch_may_be_needed(e, inner, c->vshard, c->argv + at) &&
           noop_needs_cold_data(e, &(vshard_request){inner, c->vshard, c->argc - at, c->argv + at, to});
}

/* Estimates the size of a reply from the stored values, and from the largest command before it. */
static size_t estimate_reply(nd_engine *e, const command *c, size_t largest)
{
    size_t size = 0;
    if (!(c->row->flags & ND_CMD_VALUE) || !(acl_key_access(c->row, c->argv, c->argc, 0) & ND_ACL_READ))
        return 0;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, n)) != 0; n++) {
        nd_row value = {0};
        const int found =
            nd_store_get_header(e->store, c->vshard, &c->argv[k], (int64_t)(e->stamp >> 16), false, &value);
        size += found == 1 && value.len > largest ? value.len : largest; /* the command reports a store error */
    }
    return size;
}

/* Returns how many of the run's commands must be tried, because their replies could exceed run_reply_bytes_max whatever the
 * estimate says. Only a string's size is known without running the command, and only until it may have grown. */
static uint32_t count_commands_to_try(nd_engine *e, const txn_request *run)
{
    size_t bound = 0;
    bool may_have_grown = false;
    uint32_t n = 0, tried = 0;
    command c;
    for (size_t at = 0; next_command(e, run, &at, &c);) {
        const uint32_t flags = c.row->flags;
        n++;
        if ((flags & ND_CMD_VALUE) && !may_have_grown)
            bound += estimate_reply(e, &c, 0) + at;
        else if (flags & (ND_CMD_RETURNS | ND_CMD_ONCE))
            bound += max_reply_size(e);
        if (!(flags & ND_CMD_WRITE))
            continue;
        may_have_grown |= (flags & (ND_CMD_GROWS | ND_CMD_ONCE)) || nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, 1);
        tried = bound > run_reply_bytes_max(e) ? n : 0;
    }
    return tried;
}

/* Runs the command under the caller's savepoint, and returns the size of its reply. It counts in no statistics. */
static size_t measure_reply(nd_engine *e, const command *c, const dest *to)
{
    const uint64_t runs = e->m->by_command[c->row->number].runs;
    const uint64_t hits = e->m->keyspace_hits;
    const uint64_t misses = e->m->keyspace_misses;
    const size_t made = e->made;
    const dest *served = e->clients->served;
    const costs_attempt attempt = costs_begin_attempt(e);
    const entry_time when = time_for_read(e);
    e->reply.len = 0;
    e->reply.resp = to->resp;
    e->clients->served = to;
    run(e, c->row, c->vshard, c->argv, c->argc, &when, &e->reply);
    e->clients->served = served;
    costs_end_attempt(e, attempt, false);
    e->made = made;
    e->m->keyspace_misses = misses;
    e->m->keyspace_hits = hits;
    e->m->by_command[c->row->number].runs = runs;
    return e->reply.len;
}

/* The replies of the first `tried` commands are measured, and the others are estimated. */
static uint32_t count_fitting_commands(nd_engine *e, const txn_request *run, const dest *to, uint32_t tried)
{
    size_t reply_bytes = 0, largest = 0;
    uint64_t planned_ns = 0;
    uint32_t n = 0, fitting = 0;
    command c;
    for (size_t at = 0, begin = 0; next_command(e, run, &at, &c); begin = at) {
        if (e->colds->used && needs_archived_samples(e, &c, to))
            return fitting;
        const bool is_measured = n < tried && n == fitting && !e->fatal;
        reply_bytes += is_measured ? measure_reply(e, &c, to) : estimate_reply(e, &c, largest);
        planned_ns += c.row->flags & ND_CMD_TIMED ? turn_time_estimate(e, c.row) : 0;
        largest = at - begin > largest ? at - begin : largest;
        if (fitting == n++ && replies_fit(e, run, to, n, at, reply_bytes) && !turn_time_exceeds_budget(e, planned_ns))
            fitting = n;
        else if (c.row->flags & ND_CMD_WRITE)
            return fitting;
    }
    return n;
}

bool run_return_if_too_long(nd_engine *e, const txn_request *run, const dest *to)
{
    const uint32_t tried = count_commands_to_try(e, run);
    const size_t mark = tried ? nd_store_savepoint(e->store) : 0;
    const uint32_t fitting = count_fitting_commands(e, run, to, tried);
    const int rc = tried ? nd_store_rollback(e->store, mark) : 0;
    e->fatal = rc < 0 && !e->fatal ? rc : e->fatal;
    if (fitting == run->n)
        return false;
    e->reply.len = 0;
    nd_reply_int(&e->reply, fitting);
    deliver_reply(e, to, e->reply.buf, e->reply.len);
    return true;
}
