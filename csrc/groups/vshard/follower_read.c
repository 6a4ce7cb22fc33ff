/* follower_read.c: see follower_read.h.
 *
 * The reply to nd.closed (little-endian): u8 'c', then for each group that the replying worker leads: u32 group, u64
 * last applied index, i64 time used for key expiry.
 */
#include "groups/vshard/follower_read.h"

#include "base/clock.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "groups/engines/vector_sets.h"
#include "groups/queues/forward.h"
#include "groups/requests/request.h"
#include "groups/rows/run.h"

#define ROW_BYTES 20
#define OMITTED_US 80000     /* bounds how often a leader is asked whose reply has left a group out */
#define ASK_AGAIN_US 1000000 /* how long a follower waits for the leader's applied index before it asks again */

void follower_read_init(nd_engine *e)
{
    follower_reads *all = e->follower_reads;
    all->closed = calloc(ND_GROUPS_MAX, sizeof *all->closed);
    all->clears = calloc(ND_GROUPS_MAX, sizeof *all->clears);
    ND_ASSERT(all->closed && all->clears);
}

void follower_read_free(nd_engine *e)
{
    free(e->follower_reads->closed);
    free(e->follower_reads->clears);
}

void nd_engine_suspend_follower_reads(nd_engine *e, uint32_t number, bool suspended)
{
    e->follower_reads->clears[number] = suspended;
}

/* ---- the leader ---- */

bool follower_read_handle_request(nd_engine *e, const nd_cmdrow *row, const dest *to)
{
    if (row != e->follower_reads->row)
        return false;
    e->follower_reads->awaited = true;
    bytes out = {0};
    *bytes_reserve(&out, 1) = 'c';
    out.len = 1;
    for (uint32_t i = 0; i < e->groups_n; i++) {
        const group *g = &e->groups[i];
        if (!g->shared || g->halted || !holds_leader_lease(g))
            continue;
        uint8_t *p = bytes_reserve(&out, ROW_BYTES);
        put32(p, i);
        put64(p + 4, g->applied);
        put64(p + 12, e->stamp >> 16);
        out.len += ROW_BYTES;
    }
    deliver_reply(e, to, out.p, out.len);
    free(out.p);
    return true;
}

/* ---- the follower ---- */

static void request_applied_indexes(nd_engine *e, group *g, uint64_t bound_us)
{
    follower_reads *all = e->follower_reads;
    remote *leader = g->leader && g->leader != e->member ? remote_find_or_add(e, g->leader) : NULL;
    if (!leader || !all->row || e->leaving)
        return;
    follower_read_request *last = &all->asks[leader - e->remotes];
    const uint64_t now_us = nd_clock_us(), age_us = now_us - last->asked_us;
    if (last->asked_us && (age_us < bound_us / 4 || (last->open && age_us < ASK_AGAIN_US)))
        return;
    *last = (follower_read_request){.asked_us = now_us, .number = (uint16_t)(last->number + 1), .open = true};
    const dest to = {.conn = CONN_CALL,
                     .gen = e->life,
                     .seq = call_seq(last->number, ASK_CLOSED, (uint32_t)(leader - e->remotes)),
                     .src = SRC_LOCAL,
                     .resp = 2,
                     .patient = true};
    const nd_arg name = command_name_arg(all->row);
    forward_enqueue(e, g, &(vshard_request){all->row, g->first, 1, &name, &to});
}

/* Whether the query that caused this request has another one open, whose reply will wake it. */
static bool awaits_other_leader(const nd_engine *e, const follower_read_request *asked)
{
    for (uint32_t i = 0; asked->query_us && i < e->remotes_n; i++)
        if (e->follower_reads->asks[i].open && e->follower_reads->asks[i].query_us == asked->query_us)
            return true;
    return false;
}

void follower_read_on_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n)
{
    follower_read_request *asked = &e->follower_reads->asks[call_participant_index(to)];
    if (call_attempt(to) != asked->number)
        return; /* ignore the reply to an older request */
    asked->open = false;
    if (asked->signals && !awaits_other_leader(e, asked))
        (void)nd_eventfd_signal(e->follower_reads->eventfd);
    if (n == 0 || p[0] != 'c')
        return;
    for (size_t at = 1; n - at >= ROW_BYTES; at += ROW_BYTES) {
        const uint32_t number = get32(p + at);
        const nd_closed_mark mark = {asked->asked_us, get64(p + at + 4), (int64_t)get64(p + at + 12)};
        if (number < e->groups_n)
            nd_closed_timestamp_add(&e->follower_reads->closed[number], e->groups[number].applied, &mark);
    }
}

int follower_read_check_replica(nd_engine *e, const group *g, uint64_t since_us)
{
    if (holds_leader_lease(g))
        return ND_REPLICAS_CURRENT;
    if (!since_us || g->halted || g->damaged || e->follower_reads->clears[g - e->groups])
        return ND_REPLICAS_UNUSABLE;
    nd_closed *closed = &e->follower_reads->closed[g - e->groups];
    const nd_closed_mark *mark = nd_closed_timestamp_latest_applied(closed, g->applied);
    if (mark && mark->asked_us >= since_us)
        return ND_REPLICAS_CURRENT;
    return closed->n && closed->marks[closed->n - 1].asked_us >= since_us ? ND_REPLICAS_BEHIND : ND_REPLICAS_ASKING;
}

static int ask_for_query(nd_engine *e, group *g, uint64_t since_us)
{
    const remote *leader = g->leader && g->leader != e->member ? remote_find_or_add(e, g->leader) : NULL;
    if (!leader || e->leaving)
        return e->leaving ? ND_REPLICAS_UNUSABLE : ND_REPLICAS_BEHIND;
    follower_read_request *last = &e->follower_reads->asks[leader - e->remotes];
    const uint16_t before = last->number;
    request_applied_indexes(e, g, last->asked_us >= since_us ? OMITTED_US : 0);
    last->signals = true;
    if (last->number != before)
        last->query_us = since_us;
    return last->number == before ? ND_REPLICAS_BEHIND : ND_REPLICAS_ASKING;
}

int nd_engine_check_replicas(nd_engine *e, const uint8_t vshards[128], uint64_t since_us)
{
    int result = ND_REPLICAS_CURRENT;
    for (uint32_t v = 0; v < ND_VSHARDS; v++) {
        if (!(vshards[v / 8] >> v % 8 & 1))
            continue;
        if (v < e->vshard_first || v > e->vshard_last)
            return ND_REPLICAS_UNUSABLE;
        group *g = replicated_group_of(e, v);
        v = vshard_group(e, v)->last > v ? vshard_group(e, v)->last : v;
        if (!g)
            continue;
        int state = follower_read_check_replica(e, g, since_us);
        state = state == ND_REPLICAS_ASKING ? ask_for_query(e, g, since_us) : state;
        result = state > result ? state : result;
    }
    return result;
}

void nd_engine_set_replicas_eventfd(nd_engine *e, int fd) { e->follower_reads->eventfd = fd; }

/* ---- reads ---- */

static bool is_vshard_locked(nd_engine *e, uint32_t vshard)
{
    nd_lock lock;
    int found = nd_lock_get(e->store, vshard, &lock);
    store_failed(e, found);
    return found < 0 || lock.open;
}

bool follower_read_serve(nd_engine *e, group *g, const vshard_request *req)
{
    const uint32_t number = (uint32_t)(g - e->groups);
    const uint64_t bound_us = req->to->stale * STALE_UNIT_MS * 1000ull;
    if (!(req->row->flags & ND_CMD_READ) || (req->row->flags & ND_CMD_BLOCKS) || reads_whole_group(req->row))
        return false;
    request_applied_indexes(e, g, bound_us);
    const nd_closed_mark *mark = nd_closed_timestamp_latest_applied(&e->follower_reads->closed[number], g->applied);
    if (!mark || e->follower_reads->clears[number] || nd_clock_us() - mark->asked_us > bound_us ||
        is_vshard_locked(e, req->vshard))
        return false;
    const uint64_t asked_us = mark->asked_us;
    const int64_t now_ms = g->now_ms > mark->now_ms ? g->now_ms : mark->now_ms;
    if (req->row != e->vsim_row || !vector_sets_query(e, NULL, req, now_ms)) {
        e->reply.len = 0;
        e->reply.resp = req->to->resp;
        run(e, req->row, req->vshard, req->argv, req->argc,
            &(entry_time){(uint64_t)now_ms << 16, now_ms, random_seed_for_read(e)}, &e->reply);
        /* Leave the read to the leader if this worker stalled beyond the staleness bound, or if the read needs data
         * from object storage, which the leader has to fetch. */
        if (nd_clock_us() - asked_us > bound_us || e->lacks)
            return false;
        deliver_reply(e, req->to, e->reply.buf, e->reply.len);
    }
    e->m->commands_read++;
    e->m->commands_stale++;
    count_group_command(e, req->vshard);
    return true;
}

/* ---- connections ---- */

static void set_staleness(nd_engine *e, conn *c, uint32_t ms)
{
    follower_reads *all = e->follower_reads;
    all->readers += (ms != 0) - (uint32_t)(c->stale_ms != 0);
    c->stale_ms = ms;
    if (ms)
        all->ms = all->readers > 1 && all->ms < ms ? all->ms : ms;
}

int nd_engine_set_conn_staleness(nd_engine *e, uint32_t idx, uint32_t gen, uint32_t ms)
{
    conn *c = conn_find(e, idx, gen);
    if (!c)
        return 0;
    set_staleness(e, c, ms);
    follower_read_tick(e); /* ask for the leaders' applied indexes now, so that the first reads can run locally */
    return 1;
}

void follower_read_on_close(nd_engine *e, conn *c) { set_staleness(e, c, 0); }

void follower_read_tick(nd_engine *e)
{
    for (uint32_t i = 0; i < e->groups_n && e->follower_reads->readers && e->shared_n; i++)
        if (e->groups[i].shared && !e->groups[i].leads)
            request_applied_indexes(e, &e->groups[i], e->follower_reads->ms * 1000ull);
}
