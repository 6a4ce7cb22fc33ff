/* parking.c: see parking.h. */
#include "groups/queues/parking.h"

#include <errno.h>
#include <sys/epoll.h>

#include "base/clock.h"
#include "clients/progress.h"
#include "clients/window.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/log/trailer.h"
#include "groups/log/batch.h"
#include "groups/log/log_tail.h"
#include "groups/queues/deferred.h"
#include "groups/queues/lock_table.h"
#include "groups/requests/request.h"

#define ROUNDS_MAX 256       /* most disk fetches that one command waits for */
#define PROBES_NS 200000000u /* total time that one command may spend finding the rows to fetch */
#define ROWS_PER_TURN 128    /* most fetched rows that one event-loop iteration loads into memory */
#define LOOK_AHEAD_COMMANDS 64
#define LOOK_AHEAD_NS 2000000 /* CPU time for probing later pipelined commands */
#define LOOK_AHEAD_ROUNDS 6   /* enough to fetch a key and descend its tree */

/* A client, command or log entry that waits for rows from disk. A command whose rows are in memory may also wait, to
 * stay behind an earlier queued command. */
struct parked {
    enum { PARKED_CLIENT, PARKED_COMMAND, PARKED_ENTRY, PARKED_TASK } kind;
    parked *next, **link; /* link: address of the pointer to this node in the list parking.others, for unlinking */
    dest to;
    bool own; /* a background write, such as expiry, that no client waits for (parking_submit_background) */
    fetch_progress progress;
    deferred_cmd *command;
    parking_resume *resume;
    uint8_t note[PARKING_NOTE_BYTES];
    uint32_t group; /* for PARKED_ENTRY: the log entry's group */
    uint64_t index;
    fetch_progress *task; /* for PARKED_TASK */
};

int parking_init(nd_engine *e)
{
    struct epoll_event event = {.events = EPOLLIN, .data.u32 = PARKING_EVENT};
    const int fd = nd_store_fetch_fd(e->store);
    return fd < 0 || epoll_ctl(e->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0 ? 0 : -errno;
}

static void free_parked_list(parked *k)
{
    for (parked *next; k; k = next) {
        next = k->next;
        free(k->command);
        free(k);
    }
}

void parking_free(nd_engine *e)
{
    if (e->parking->first || e->parking->others)
        nd_store_detach_fetch_requests(e->store);
    free_parked_list(e->parking->first);
    free_parked_list(e->parking->others);
    nd_reply_free(&e->parking->prober.reply);
}

void parking_tick(nd_engine *e)
{
    const uint64_t fetches_begun = nd_store_fetches_begun(e->store);
    if (fetches_begun != e->parking->fetches_begun) /* one request may need more rows than a deadline allows */
        e->parking->moved_ms = progress_now_ms(e);
    e->parking->fetches_begun = fetches_begun;
    e->probes = nd_store_has_cold_rows(e->store);
    for (parked *k = e->parking->first; k; k = k->next)
        if (k->command && !k->own)
            deadline_renew(e, &k->command->req.to, e->parking->moved_ms);
    for (const parked *k = e->parking->others; k; k = k->next) {
        origin *from = k->kind == PARKED_CLIENT ? find_client_origin(e, &k->to) : NULL;
        if (from && from->moved_ms < e->parking->moved_ms)
            from->moved_ms = e->parking->moved_ms;
    }
}

static parked *parked_new(const parked *like)
{
    parked *k = malloc(sizeof *k);
    ND_ASSERT(k);
    *k = *like;
    return k;
}

static void link_waiter(parking *all, parked *k)
{
    k->next = all->others;
    k->link = &all->others;
    if (k->next)
        k->next->link = &k->next;
    all->others = k;
}

static void drop_waiter(parked *k)
{
    *k->link = k->next;
    if (k->next)
        k->next->link = k->link;
    free(k);
}

/* ---- probing a command for rows that are only on disk ---- */

static bool begin_collecting_disk_reads(nd_engine *e, fetch_progress *progress, probe *p)
{
    *p = (probe){.e = e, .state = &e->parking->prober, .progress = progress};
    if (progress->rounds >= ROUNDS_MAX || progress->spent_ns >= PROBES_NS || !nd_store_begin_deferring_reads(e->store))
        return false;
    if (progress->rounds == 0) /* fix the timestamp, so that all trial runs of a command make the same random choices */
        progress->stamp = e->stamp > e->newest ? e->stamp : e->newest;
    progress->began_ns = progress->rounds ? nd_clock_ns(CLOCK_MONOTONIC) : 0;
    return true;
}

/* Ends the check of which rows a command needs. If some rows or pages are only on disk, starts to fetch them and
 * returns true. */
static bool start_collected_disk_reads(const probe *p, parked *owner)
{
    fetch_progress *progress = p->progress;
    progress->waits = nd_store_fetch_deferred_reads(p->e->store, owner);
    progress->rounds += progress->waits;
    if (progress->began_ns)
        progress->spent_ns += nd_clock_ns(CLOCK_MONOTONIC) - progress->began_ns;
    return progress->waits;
}

static void increment_parked_metrics(nd_engine *e, bool first_time)
{
    e->m->commands_parked += first_time;
    e->m->commands_parked_now++;
}

/* ---- clients that wait for the disk ---- */

bool parking_begin_disk_probe(nd_engine *e, origin *from, const dest *to, probe *p)
{
    if (!begin_collecting_disk_reads(e, &from->fetch, p)) {
        from->fetch = (fetch_progress){0};
        return false;
    }
    p->stale = to->stale != 0;
    return true;
}

bool parking_should_prefetch(const probe *p)
{
    return p->progress->rounds < LOOK_AHEAD_ROUNDS && nd_store_deferred_read_count(p->e->store);
}

bool parking_spend_lookahead_budget(look_ahead_budget *budget)
{
    const uint64_t now_ns = nd_clock_ns(CLOCK_THREAD_CPUTIME_ID);
    if (budget->commands++ == 0)
        budget->began_ns = now_ns;
    return budget->commands <= LOOK_AHEAD_COMMANDS && now_ns - budget->began_ns < LOOK_AHEAD_NS;
}

void parking_probe_pipelined_command(const probe *p, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    probe later = *p;
    later.ahead = true;
    probe_command(&later, row, ND_VSHARD_NONE, argv, argc);
}

bool parking_end_disk_probe(const probe *p, const dest *to)
{
    nd_engine *e = p->e;
    parked *k = nd_store_deferred_read_count(e->store) ? parked_new(&(parked){.kind = PARKED_CLIENT, .to = *to}) : NULL;
    if (!start_collected_disk_reads(p, k)) {
        *p->progress = (fetch_progress){0};
        free(k);
        return false;
    }
    link_waiter(e->parking, k);
    increment_parked_metrics(e, p->progress->rounds == 1);
    e->pending++;
    return true;
}

static void resume_client(nd_engine *e, parked *k)
{
    const dest to = k->to;
    origin *from = find_client_origin(e, &to);
    drop_waiter(k);
    e->m->commands_parked_now--;
    e->pending--;
    if (!from)
        return;
    MARK("parked-client-resumes");
    from->fetch.waits = false;
    if (to.src == SRC_LOCAL)
        conn_resume(e, e->conns[to.conn]);
    else
        window_reopen(e, to.src - 1u, to.conn, from);
}

/* ---- the queue of internal calls and commands from other nodes ---- */

/* Returns the range of vShards on which the command must keep its order with other queued commands. The range is empty
 * for a read of a whole group. */
static void ordered_vshard_range(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard, uint32_t *first,
                                 uint32_t *end)
{
    const group *g = vshard_group(e, vshard);
    const bool all = (row->flags & ND_CMD_GROUP_ALL) != 0;
    *first = all ? g->first : vshard;
    *end = reads_whole_group(row) ? *first : all ? g->last + 1 : vshard + 1;
}

static void block_vshards(const nd_engine *e, parked_set *set, const nd_cmdrow *row, uint32_t vshard)
{
    uint32_t v, end;
    for (ordered_vshard_range(e, row, vshard, &v, &end); v < end; v++)
        set->vshards[v / 64] |= 1ull << v % 64;
    if (row->flags & ND_CMD_WRITE)
        group_set_add(&set->written, group_number_of_vshard(e, vshard));
}

static bool is_blocked_by_queue(const nd_engine *e, const parked_set *set, const nd_cmdrow *row, uint32_t vshard)
{
    uint32_t v, end;
    for (ordered_vshard_range(e, row, vshard, &v, &end); v < end; v++)
        if (set->vshards[v / 64] >> v % 64 & 1)
            return true;
    return (row->flags & ND_CMD_WRITE) && group_set_contains(&set->written, group_number_of_vshard(e, vshard));
}

/* Queues the command and returns true if it needs rows from disk, or if `follows` says that it must wait for an earlier
 * command. `like` is the template for its queue entry. */
static bool park_command_if_needed(nd_engine *e, const parked *like, bool follows, const vshard_request *req)
{
    parking *all = e->parking;
    fetch_progress progress = {0};
    probe p;
    const bool probed = e->probes && begin_collecting_disk_reads(e, &progress, &p);
    if (probed)
        probe_command(&p, req->row, req->vshard, req->argv, req->argc);
    parked *k = follows || (probed && nd_store_deferred_read_count(e->store)) ? parked_new(like) : NULL;
    if (!(probed && start_collected_disk_reads(&p, k)) && !follows) {
        free(k);
        return false;
    }
    k->progress = progress;
    *(all->first ? &all->last->next : &all->first) = k;
    all->last = k;
    if (!k->own)
        block_vshards(e, &all->held, req->row, req->vshard);
    increment_parked_metrics(e, true);
    k->command = deferred_new(e, req); /* NULL if refused for lack of memory */
    all->own += k->own;
    all->frees += k->own && k->command && req->row == e->free_row;
    return true;
}

bool parking_queue_if_needed(nd_engine *e, const vshard_request *req, parking_resume *resume, const uint8_t *note)
{
    parked like = {.kind = PARKED_COMMAND, .to = *req->to, .resume = resume};
    if (note)
        memcpy(like.note, note, sizeof like.note);
    const bool follows = e->parking->first && is_blocked_by_queue(e, &e->parking->held, req->row, req->vshard);
    return park_command_if_needed(e, &like, follows, req);
}

void parking_submit_background(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    const parked like = {.kind = PARKED_COMMAND, .own = true, .to = {.conn = CONN_CALL, .src = SRC_LOCAL}};
    const vshard_request req = {row, vshard, argc, argv, &like.to};
    if (!park_command_if_needed(e, &like, false, &req))
        submit_write(e, &req, NULL);
}

static void reprobe_parked_command(nd_engine *e, parked *k)
{
    const deferred_cmd *c = k->command;
    probe p;
    k->progress.waits = false;
    if (!c || deferred_is_past_deadline(e, c) || !begin_collecting_disk_reads(e, &k->progress, &p))
        return;
    nd_arg *argv = args_decode(c->req.args, c->req.argc);
    probe_command(&p, c->req.row, c->req.vshard, argv, c->req.argc);
    start_collected_disk_reads(&p, k);
    free(argv);
}

static void resume_command(nd_engine *e, parked *k)
{
    deferred_cmd *c = k->command;
    e->m->commands_parked_now--;
    MARK("parked-command-resumes");
    e->parking->own -= k->own;
    e->parking->frees -= k->own && c && c->req.row == e->free_row;
    if (c && (k->own || k->resume)) {
        vshard_request req;
        nd_arg *argv = request_load(&c->req, &req);
        if (k->own && may_propose_deletes(e, c->req.vshard))
            submit_write(e, &req, NULL);
        else if (!k->own && !deferred_is_past_deadline(e, c))
            k->resume(e, &req, k->note);
        free(argv);
        deferred_drop(e, c);
    } else if (c) {
        deferred_resubmit_command(e, c);
    }
    free(k);
}

/* Runs the queued commands that no longer have to wait. Commands that are queued meanwhile are visited too. */
static void resume_queue(nd_engine *e)
{
    parking *all = e->parking;
    parked_set held = {0};
    parked *before = NULL;
    for (parked *k; !e->fatal && (k = before ? before->next : all->first);) {
        const deferred_cmd *c = k->own ? NULL : k->command;
        if (k->progress.waits || (c && is_blocked_by_queue(e, &held, c->req.row, c->req.vshard))) {
            if (c)
                block_vshards(e, &held, c->req.row, c->req.vshard);
            before = k;
            continue;
        }
        *(before ? &before->next : &all->first) = k->next;
        if (all->last == k)
            all->last = before;
        resume_command(e, k);
    }
    all->held = held;
}

/* ---- prefetching for log entries on a follower ---- */

/* Starts to fetch the rows that a log entry needs, unless the entry is applied or no longer cached. Returns true if a
 * fetch started. */
static bool prefetch_log_entry_rows(nd_engine *e, parked *k)
{
    group *g = &e->groups[k->group];
    log_tail_entry *x = k->index > g->applied ? log_tail_at(&g->tail, k->index) : NULL;
    probe p;
    if (x)
        x->is_fetching = false;
    if (!x || x->kind != ND_WAL_DATA || x->len < ENTRY_HEADER || get16(x->p) > ND_APPLY_LEVEL ||
        !begin_collecting_disk_reads(e, &k->progress, &p))
        return false;
    p.follows = true;
    k->progress.stamp = get64(x->p + 8);
    const nd_arg commands = entry_commands(x->p, x->len);
    probe_commands(&p, &commands);
    return x->is_fetching = start_collected_disk_reads(&p, k);
}

void parking_prefetch_for_log_entry(nd_engine *e, uint32_t number, uint64_t index)
{
    parked *k = parked_new(&(parked){.kind = PARKED_ENTRY, .group = number, .index = index});
    if (prefetch_log_entry_rows(e, k))
        link_waiter(e->parking, k);
    else
        free(k);
}

/* ---- the worker's own tasks ---- */

bool parking_begin_task_probe(nd_engine *e, fetch_progress *progress, probe *p)
{
    if (e->probes && begin_collecting_disk_reads(e, progress, p))
        return true;
    *progress = (fetch_progress){0};
    return false;
}

bool parking_end_task_probe(const probe *p)
{
    parked *k = parked_new(&(parked){.kind = PARKED_TASK, .task = p->progress});
    if (start_collected_disk_reads(p, k)) {
        link_waiter(p->e->parking, k);
        return true;
    }
    *p->progress = (fetch_progress){0};
    free(k);
    return false;
}

static void resume_task(parked *k)
{
    k->task->waits = false;
    drop_waiter(k);
}

/* ---- finished fetches ---- */

void parking_resume_fetched(nd_engine *e)
{
    uint32_t rows_left = ROWS_PER_TURN;
    bool queued = false;
    for (parked *k; (k = nd_store_next_completed_fetch(e->store, &rows_left));) {
        e->parking->moved_ms = progress_now_ms(e);
        queued |= k->kind == PARKED_COMMAND;
        if (k->kind == PARKED_CLIENT)
            resume_client(e, k);
        else if (k->kind == PARKED_COMMAND)
            reprobe_parked_command(e, k);
        else if (k->kind == PARKED_TASK)
            resume_task(k);
        else if (!prefetch_log_entry_rows(e, k))
            drop_waiter(k);
    }
    if (queued)
        resume_queue(e);
}
