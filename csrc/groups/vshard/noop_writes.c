/* noop_writes.c: see noop_writes.h. */
#include "groups/vshard/noop_writes.h"

#include "channels/notify.h"
#include "clients/clients.h"
#include "commands/series/cold.h"
#include "groups/rows/run.h"

/* Flags of commands that go to the log even if they change no key, because they have other effects. ONCE, the
 * exactly-once wrapper, for example stores its reply for retries. */
#define LOGGED_ALWAYS (ND_CMD_ONCE | ND_CMD_INTERNAL | ND_CMD_GROUP_ALL)

/* Runs the command while the store refuses changes. Returns true, with the reply in e->reply, if it finished without
 * attempting one. Otherwise returns false, and the attempt has had no effect. */
static bool changes_nothing(nd_engine *e, const vshard_request *req)
{
    const dest *served = e->clients->served;
    const size_t made = e->made;
    e->reply.len = 0;
    e->reply.resp = req->to->resp;
    e->clients->served = req->to;
    (void)nd_store_take_modified_flag(e->store);
    nd_store_hold_writes(e->store, true);
    const entry_time when = time_for_read(e);
    run(e, req->row, req->vshard, req->argv, req->argc, &when, &e->reply);
    nd_store_hold_writes(e->store, false);
    e->clients->served = served;
    bool touched = nd_store_take_modified_flag(e->store);
    if (touched) {
        e->made = made;
        e->fatal = e->fatal == ND_STORE_HELD ? 0 : e->fatal;
    }
    return !touched && !e->fatal && !e->lacks;
}

bool noop_needs_cold_data(nd_engine *e, const vshard_request *req)
{
    (void)changes_nothing(e, req);
    return e->lacks == LACKS_PARTS;
}

bool noop_try_without_logging(nd_engine *e, const vshard_request *req)
{
    const int64_t now_ms = (int64_t)(e->stamp >> 16);
    const group *g = replicated_group_of(e, req->vshard);
    const bool tells = e->notify->classes != 0;
    if (req->row->flags & LOGGED_ALWAYS)
        return false;
    if (tells)
        notify_before_write(e, req->row, req->vshard, req->argv, req->argc, now_ms);
    uint8_t *credit = noop_prediction_counter(e, req->row, req->vshard, req->argc);
    if (!changes_nothing(e, req)) {
        *credit -= *credit > 0;
        return false;
    }
    noop_raise_prediction(credit);
    if (g && !holds_leader_lease(g)) /* as for a read, check the lease after reading the rows */
        return false;
    if (tells)
        notify_after_write(e, req->row, req->vshard, req->argv, req->argc, now_ms, e->reply.buf, false);
    e->m->commands_noop++;
    count_group_command(e, req->vshard);
    return true;
}
