/* life.c: creates and frees a worker's engine, and runs Python's internal calls. */
#include "engine/disturb.h"
#include "turn/turn.h"

#include "base/serial.h"

#include <errno.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "channels/notify.h"
#include "channels/pubsub.h"
#include "channels/remote_changes.h"
#include "channels/tracking.h"
#include "clients/access.h"
#include "clients/admission.h"
#include "clients/backpressure.h"
#include "clients/costs.h"
#include "clients/databases.h"
#include "clients/tls.h"
#include "engine/remotes.h"
#include "groups/log/batch.h"
#include "groups/coordinator/fan_out.h"
#include "groups/engines/cold_fetch.h"
#include "groups/vshard/evict.h"
#include "groups/engines/feed.h"
#include "groups/vshard/follower_read.h"
#include "groups/log/receipts.h"
#include "groups/queues/forward.h"
#include "groups/queues/questions.h"
#include "groups/vshard/noop_writes.h"
#include "groups/queues/parking.h"
#include "groups/rows/access_history.h"
#include "groups/scripts/interpreter.h"
#include "groups/coordinator/coordinator.h"
#include "groups/txn/coordinator_state.h"
#include "groups/local/txn.h"
#include "groups/engines/vector_sets.h"
#include "groups/vshard/key_journal.h"
#include "groups/upcalls.h"
#include "groups/rows/watch.h"
#include "peers/peer.h"
#include "turn/divided.h"
#include "turn/eval.h"
#include "turn/front.h"
#include "turn/multi.h"
#include "turn/pipeline.h"
#include "turn/wait_report.h"
#include "waiting/blocking.h"
#include "waiting/wait_queue.h"

/* Returns the first vShard of a worker, where the workers have equal parts (nodedb_node/partition.py). */
static uint32_t worker_first_vshard(const nd_engine_cfg *cfg, uint32_t worker)
{
    return (worker * ND_VSHARDS + cfg->workers - 1) / cfg->workers;
}

static int check_cfg(const nd_engine_cfg *cfg)
{
    if (cfg->workers == 0 || cfg->workers > ND_WORKERS_MAX || cfg->self >= cfg->workers || cfg->connections_max == 0)
        return -EINVAL;
    if (cfg->groups == 0 || cfg->groups > ND_GROUPS_MAX || (cfg->groups & (cfg->groups - 1)))
        return -EINVAL;
    for (uint32_t w = 0; cfg->workers > cfg->groups && w < cfg->workers; w++) {
        const bool splits = worker_first_vshard(cfg, w) % (ND_VSHARDS / cfg->groups) != 0;
        if (splits && (cfg->first_groups[w] < cfg->groups || cfg->first_groups[w] >= ND_GROUPS_MAX))
            return -EINVAL;
    }
    return 0;
}

/* ---- hooks through which lower layers call higher ones ---- */

static void on_conn_closed(nd_engine *e, conn *c)
{
    wait_report_on_close(e, c);
    multi_end(e, c);
    pipeline_free(e, c);
    divided_free(c);
    blocking_end(e, c);
    pubsub_drop_subscriptions(e, c);
    tracking_disable_for_conn(e, c);
    follower_read_on_close(e, c);
}

/* A subscriber that has lost a channel is closed, as in Redis: no reply could tell it. */
static void on_acl_change(nd_engine *e, conn *c)
{
    if (!c->closing && !pubsub_acl_allows_subscriptions(e, c)) {
        c->closing = true;
        conn_schedule_flush(e, c);
    }
    if (c->closing) { /* the client may take long to read its pending replies */
        pubsub_drop_subscriptions(e, c);
        tracking_disable_for_conn(e, c);
    }
    tracking_on_acl_change(e, c);
    blocking_recheck_client(e, c);
}

static bool on_solo_command_reply(nd_engine *e, conn *c, const uint8_t **p, size_t *n)
{
    if (c->solo == SOLO_BLOCKS)
        return blocking_keeps_waiting(e, c, p, n);
    if (c->solo == SOLO_UNLISTED)
        return eval_restart_if_needed(e, c, *p, *n);
    if (c->solo == SOLO_WATCHES)
        multi_store_watch_versions(e, c, p, n);
    return false;
}

static void send_each_for_client(nd_engine *e, conn *c, const nd_arg *commands)
{
    const dest to = pipeline_begin_request(e, c, ALL_SLOTS, true);
    coordinator_send_each(e, commands, &to);
}

static void send_reply_to_origin(nd_engine *e, const dest *to, const uint8_t *p, size_t n)
{
    if (to->src & SRC_REMOTE)
        forward_reply_to_sender(e, to, p, n);
    else
        peer_reply(e, to, p, n);
}

static void take_internal_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n)
{
    (call_kind(to) == ASK_RECEIPT ? forward_take_answer : coordinator_on_reply)(e, to, p, n);
}

static const conn_hooks HOOKS = {.ended = on_conn_closed,
                                 .review = on_acl_change,
                                 .answered = on_solo_command_reply,
                                 .divided = divided_merge_reply,
                                 .merged = pipeline_take_merged_reply,
                                 .slot_freed = pipeline_free_slot,
                                 .replied = send_reply_to_origin,
                                 .told = take_internal_reply};

/* ---- setup and cleanup ---- */

/* Allocates n zeroed items. */
static void *alloc_zeroed(size_t n, size_t size)
{
    void *p = calloc(n, size);
    ND_ASSERT(p);
    return p;
}

static void alloc_components(nd_engine *e)
{
    e->groups = alloc_zeroed(ND_GROUPS_MAX, sizeof *e->groups);
    e->remotes = alloc_zeroed(REMOTES_MAX, sizeof *e->remotes);
    e->backpressure = alloc_zeroed(e->cfg.workers, sizeof *e->backpressure);
    e->peers = alloc_zeroed(e->cfg.workers, sizeof *e->peers);
    e->conns = alloc_zeroed(e->cfg.connections_max, sizeof *e->conns);
    e->recs = alloc_zeroed(ND_GROUPS_MAX, sizeof *e->recs);
    e->rec_batches = alloc_zeroed(ND_GROUPS_MAX, sizeof *e->rec_batches);
    e->noop_credits = alloc_zeroed(1 << NOOP_BITS, 1);
    e->access = alloc_zeroed(1, sizeof *e->access);
    e->watched = alloc_zeroed(1, sizeof *e->watched);
    e->txns = alloc_zeroed(1, sizeof *e->txns);
    e->locks = alloc_zeroed(1, sizeof *e->locks);
    e->questions = alloc_zeroed(1, sizeof *e->questions);
    e->coordinator = alloc_zeroed(1, sizeof *e->coordinator);
    e->coordinator->last_id = e->coordinator->last_transfer = CONN_CALL - SERIAL_STEPS_LEFT;
    e->follower_reads = alloc_zeroed(1, sizeof *e->follower_reads);
    e->script = alloc_zeroed(1, sizeof *e->script);
    e->pubsub = alloc_zeroed(1, sizeof *e->pubsub);
    e->pubsub->peers = alloc_zeroed(e->cfg.workers, sizeof *e->pubsub->peers);
    e->notify = alloc_zeroed(1, sizeof *e->notify);
    e->tracking = alloc_zeroed(1, sizeof *e->tracking);
    e->remote_changes = alloc_zeroed(1, sizeof *e->remote_changes);
    e->evictor = alloc_zeroed(1, sizeof *e->evictor);
    e->tracking->peers = alloc_zeroed(e->cfg.workers, sizeof *e->tracking->peers);
    e->blocking = alloc_zeroed(1, sizeof *e->blocking);
    e->blocking->requests = UINT32_MAX - SERIAL_STEPS_LEFT;
    e->blocking->peers = alloc_zeroed(e->cfg.workers, sizeof *e->blocking->peers);
    e->clients = alloc_zeroed(1, sizeof *e->clients);
    e->costs = alloc_zeroed(1, sizeof *e->costs);
    e->databases = alloc_zeroed(1, sizeof *e->databases);
    e->tls = alloc_zeroed(1, sizeof *e->tls);
    e->feed = alloc_zeroed(ND_FEEDS, sizeof *e->feed);
    e->colds = alloc_zeroed(1, sizeof *e->colds);
    e->parking = alloc_zeroed(1, sizeof *e->parking);
    e->vector_sets = alloc_zeroed(1, sizeof *e->vector_sets);
    e->rbuf = alloc_zeroed(READ_BYTES, 1);
    pipelines_init(e);
}

static void free_components(nd_engine *e)
{
    void *parts[] = {
        e->groups,      e->remotes,        e->backpressure,  e->peers,  e->conns,          e->recs,
        e->rec_batches, e->noop_credits,   e->access,        e->script, e->watched,        e->txns,
        e->locks,       e->coordinator,    e->pubsub->peers, e->pubsub, e->notify,         e->blocking->peers,
        e->blocking,    e->clients,        e->databases,     e->tls,    e->rbuf,           e->tracking->peers,
        e->tracking,    e->remote_changes, e->evictor,       e->feed,   e->follower_reads, e->colds,
        e->parking,     e->vector_sets,    e->questions};
    for (size_t i = 0; i < sizeof parts / sizeof *parts; i++)
        free(parts[i]);
}

static void init_groups(nd_engine *e)
{
    const uint32_t per = ND_VSHARDS / e->cfg.groups;
    e->vshard_first = ND_VSHARD_NONE;
    for (uint32_t v = 0, number = 0; v < ND_VSHARDS; v++) {
        const uint32_t worker = v * e->cfg.workers / ND_VSHARDS;
        const bool is_bound = e->cfg.workers > e->cfg.groups && v == worker_first_vshard(&e->cfg, worker);
        if (v % per == 0 || is_bound) {
            number = v % per == 0 ? v / per : e->cfg.first_groups[worker];
            e->groups[number].first = v;
            e->groups[number].mine = worker == e->cfg.self;
            e->groups_n = number < e->groups_n ? e->groups_n : number + 1;
        }
        group *g = &e->groups[number];
        e->group_numbers[v] = (uint16_t)number;
        g->last = v;
        g->rows_end = v + 1;
        g->narrowed = per - (g->rows_end - g->first);
        if (g->mine && e->vshard_first == ND_VSHARD_NONE)
            e->vshard_first = v;
        if (g->mine)
            e->vshard_last = v;
    }
    ND_ASSERT(e->vshard_first != ND_VSHARD_NONE);
}

static const nd_cmdrow *find_command_by_name(nd_cmdtab *tab, const char *name)
{
    nd_arg arg = {(const uint8_t *)name, (uint32_t)strlen(name)};
    return nd_cmdtab_find(tab, &arg, 1);
}

/* Looks up the table rows of the commands that the engine itself issues. */
static void find_internal_commands(nd_engine *e, nd_cmdtab *tab)
{
    e->expire_row = find_command_by_name(tab, "nd.expire");
    e->hexpire_row = find_command_by_name(tab, "nd.hexpire");
    e->evict_row = find_command_by_name(tab, "nd.evict");
    e->free_row = find_command_by_name(tab, "nd.free");
    e->time_row = find_command_by_name(tab, "nd.time");
    e->spread_row = find_command_by_name(tab, "nd.spread");
    e->split_row = find_command_by_name(tab, "nd.split");
    e->empty_row = find_command_by_name(tab, "nd.empty");
    e->mirror_row = find_command_by_name(tab, "nd.mirror");
    e->fence_row = find_command_by_name(tab, "nd.fence");
    e->vsim_row = find_command_by_name(tab, "vsim");
    e->scan_row = find_command_by_name(tab, "nd.scan");
    e->lock_row = find_command_by_name(tab, "nd.claim");
    e->slice_row = find_command_by_name(tab, "nd.slice");
    e->group_locks_row = find_command_by_name(tab, "nd.claims");
    e->group_slices_row = find_command_by_name(tab, "nd.slices");
    e->optimistic_read_row = find_command_by_name(tab, "nd.glance");
    e->worker_read_row = find_command_by_name(tab, "nd.readkeys");
    e->place_row = find_command_by_name(tab, "nd.place");
    e->copy_row = find_command_by_name(tab, "nd.copy");
    e->export_row = find_command_by_name(tab, "nd.export");
    e->stage_row = find_command_by_name(tab, "nd.stage");
    e->coordinator->install_row = find_command_by_name(tab, "nd.install");
    e->borrow_row = find_command_by_name(tab, "nd.borrow");
    e->coordinator->restore_row = find_command_by_name(tab, "restore");
    e->pages_row = find_command_by_name(tab, "nd.pages");
    e->coordinator->popped_row = find_command_by_name(tab, "nd.popped");
    e->coordinator->silent_restore_row = find_command_by_name(tab, "nd.restore");
    e->coordinator->silent_delete_row = find_command_by_name(tab, "nd.unlink");
    e->notify->event_row = find_command_by_name(tab, "nd.event");
    e->delete_row = find_command_by_name(tab, "unlink");
    e->follower_reads->row = find_command_by_name(tab, "nd.closed");
    e->state_row = find_command_by_name(tab, "nd.state.set");
    e->question_row = find_command_by_name(tab, "nd.receipt");
    e->outcome_row = find_command_by_name(tab, "nd.fate");
    e->coordinator->commit_row = find_command_by_name(tab, "nd.order");
    e->coordinator->settled_row = find_command_by_name(tab, "nd.settled");
    e->coordinator->epoch_row = find_command_by_name(tab, "nd.epoch");
    e->coordinator->bundle_row = find_command_by_name(tab, "nd.steps");
    e->read_row = find_command_by_name(tab, "nd.read");
    e->exec_row = find_command_by_name(tab, "nd.exec");
    e->watch_row = find_command_by_name(tab, "nd.watch");
    e->blocking->last_id_row = find_command_by_name(tab, "nd.lastid");
    e->blocking->claim_row = find_command_by_name(tab, "xclaim");
}

int nd_engine_new(const nd_engine_cfg *cfg, nd_store *store, nd_cmdtab *tab, nd_metrics *metrics, nd_engine **out)
{
    int rc = check_cfg(cfg);
    if (rc < 0)
        return rc;
    nd_engine *e = calloc(1, sizeof *e);
    if (!e)
        return -ENOMEM;
    e->cfg = *cfg;
    e->waits.timeouts = nd_timeouts_derive(cfg->deadline_ms, 0);
    e->store = store;
    e->tab = tab;
    e->m = metrics;
    memset(e->m->info.topics, 0, sizeof e->m->info.topics); /* the predecessor's */
    e->m->clients_limit_bytes = cfg->clients_bytes_max;
    e->refuse = -1;
    e->level = ND_APPLY_LEVEL;
    e->waits.backlog.gather_max = cfg->gather_bytes_max;
    admission_update_limit(e);
    e->window = cfg->output_bytes_max / 2 / (cfg->workers > 1 ? cfg->workers - 1 : 1);
    memset(e->listen_fd, -1, sizeof e->listen_fd);
    /* Connection generations must differ from those of the previous process. */
    e->life = e->next_gen = (uint32_t)(cfg->generation * 2654435761u);
    e->hooks = &HOOKS;
    alloc_components(e);
    e->blocking->keyed = front_route_by_keys;
    e->blocking->is_locked = locks_hold_vshard;
    e->blocking->send_each = send_each_for_client;
    e->blocking->send = coordinator_send_without_reply;
    e->pubsub->hear_lines = wait_queue_receive;
    e->coordinator->forward = peer_forward;
    nd_reply_init(&e->reply);
    e->reply.resp = 2;
    for (uint32_t i = cfg->connections_max; i-- > 0;)
        list_push(&e->free_conns, i);
    init_groups(e);
    clients_init(e);
    find_internal_commands(e, tab);
    forward_init(e);
    receipts_init(e);
    locks_init(e);
    coordinator_init(e);
    follower_read_init(e);
    cold_fetch_init(e);
    txn_init(e);
    script_init(e);
    e->call_row = find_command_by_name(tab, "nd.script");
    e->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (e->epoll_fd < 0) {
        rc = -errno;
        nd_engine_free(e);
        return rc;
    }
    rc = blocking_init(e);
    if (rc == 0)
        rc = parking_init(e);
    if (rc < 0) {
        nd_engine_free(e);
        return rc;
    }
    *out = e;
    return 0;
}

void nd_engine_free(nd_engine *e)
{
    for (uint32_t i = 0; i < e->cfg.connections_max; i++)
        if (e->conns[i])
            conn_close(e, e->conns[i]);
    nd_engine_unlisten(e);
    if (e->epoll_fd >= 0)
        close(e->epoll_fd);
    pipelines_free(e);
    DISTURB_FREE(e);
    forward_free(e);
    questions_free(e);
    receipts_free(e);
    remotes_free(e);
    txn_free(e);
    batches_free(e);
    pubsub_free(e);
    notify_free(e);
    tracking_free(e);
    evict_free(e);
    blocking_free(e);
    clients_free(e);
    costs_free(e);
    databases_free(e);
    peers_free(e);
    renewals_free(&e->renewals);
    backpressure_free(e);
    access_free(e);
    coordinator_free(e);
    follower_read_free(e);
    cold_fetch_free(e);
    parking_free(e);
    vector_sets_free(e);
    key_journals_free(e);
    free(e->ends);
    free(e->splits.p);
    locks_free(e);
    script_free(e);
    tls_free(e);
    feed_free(e);
    for (uint32_t i = 0; i < e->done_n; i++)
        free(e->done[(e->done_head + i) % e->done_cap].p);
    free(e->done_last);
    free(e->done);
    free(e->calls);
    free(e->others);
    free(e->free_conns.v);
    free(e->dirty.v);
    free(e->resume.v);
    free(e->py_queue.v);
    free(e->open_groups.v);
    free(e->argv);
    nd_reply_free(&e->reply);
    free_components(e);
    free(e);
}

/* ---- calls made by Python ---- */

int nd_engine_call(nd_engine *e, uint32_t token, uint32_t worker, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                   uint32_t resp, uint64_t now_us)
{
    const uint16_t end = (uint16_t)(vshard >> 16);
    vshard &= 0xffff;
    ND_ASSERT(worker < e->cfg.workers && vshard < ND_VSHARDS && !(token & CONN_CALL));
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    if (!row || !(row->fn || (row->flags & ND_CMD_INTERNAL)))
        return -ENOENT;
    if (e->calls_n == e->calls_cap) {
        e->calls_cap = e->calls_cap ? e->calls_cap * 2 : 16;
        e->calls = realloc(e->calls, e->calls_cap * sizeof *e->calls);
        ND_ASSERT(e->calls);
    }
    e->now_us = now_us;
    bool here = worker == e->cfg.self;
    e->calls[e->calls_n++] = (call){.token = token,
                                    .peer = (uint16_t)(here ? 0 : worker + 1),
                                    .write = (row->flags & ND_CMD_WRITE) != 0,
                                    .start_ms = (uint32_t)(now_us / 1000)};
    /* Python also makes calls for clients, such as the reads of a SORT. */
    const bool for_client = !(row->flags & ND_CMD_INTERNAL) && nd_cmdrow_has_keys(row);
    dest to = {.conn = CONN_CALL | token,
               .gen = e->life,
               .src = SRC_LOCAL,
               .resp = (uint8_t)resp,
               .end = end,
               .patient = for_client || (row->flags & (ND_CMD_LEADER | ND_CMD_SPLIT | ND_CMD_TXN))};
    const vshard_request req = {row, vshard, argc, argv, &to};
    if (!here)
        peer_forward(e, worker, &req);
    else if (!parking_delays_command(e, &req, NULL, NULL))
        submit(e, &req, NULL);
    return 0;
}

const uint64_t *nd_engine_vshard_command_counts(const nd_engine *e) { return e->vshard_commands; }
