/* reconnaissance.c: see reconnaissance.h. */
#include "groups/scripts/reconnaissance.h"

#include "base/clock.h"
#include "base/fiber.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "engine/entry.h"
#include "groups/scripts/distributed.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/on_copies.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"

#define READS_MAX 1024             /* requests that are sent together */
#define TRIES_MAX 256              /* a command that still lacks pages then gets the reply for empty keys */
#define WHOLE_BYTES_MAX (1u << 20) /* pages need a lock, so without one a value up to this size is read whole */

enum read_kind { READ_OUTLINE, READ_WHOLE, READ_PAGES };

typedef struct key_read {
    uint32_t key; /* an index into the run's key cache */
    enum read_kind kind;
    bytes reply;
} key_read;

struct reconnaissance {
    copies_run copies;
    nd_engine *e;
    dist_txn *s;
    nd_fiber *fiber;
    script_state script; /* takes the place of e->script while the fiber runs */
    uint64_t busy_ns;    /* takes the place of e->busy_ns */
    key_cache cache;
    list keys;          /* begins with the batch's keys, in their order */
    uint32_t keys_read; /* how many of `keys` have been requested */
    vshard_bits locked; /* the vShards that the batch has locked whole */
    batch_member *job;  /* the running script, or the next */
    /* A copy of `job`, which the batch frees if it fails: */
    bytes commands;
    txn_request ask;
    dest to;
    bool suspended, cancelled, needs_keep_alive, job_failed;
    key_read reads[READS_MAX];
    uint32_t reads_n, awaited;
    uint64_t checked_ms, waited_ms; /* when the timeout was last checked; the time without a reply */
};

/* ---- on the fiber ---- */

static void suspend(void *ctx)
{
    reconnaissance *r = ctx;
    const uint64_t began_ns = nd_clock_ns(CLOCK_MONOTONIC);
    nd_fiber_suspend(r->fiber);
    r->script.run.suspended_ns += nd_clock_ns(CLOCK_MONOTONIC) - began_ns;
}

/* The worker's keep_alive calls Python, which must run on the thread's own stack. */
static void request_keep_alive(void *ctx)
{
    reconnaissance *r = ctx;
    r->needs_keep_alive = true;
    nd_fiber_suspend(r->fiber);
}

/* Lists the reads for the pages that the latest command lacked. */
static void plan_page_reads(reconnaissance *r)
{
    key_cache *cs = &r->cache;
    borrowed_drop_duplicates(&cs->command_keys);
    for (uint32_t i = 0; i < cs->command_keys.n && r->reads_n < READS_MAX; i++) {
        const key_copy *c = key_cache_require_key(cs, &cs->command_keys.v[i].name);
        partial *copy = c->partial;
        if (!copy || (copy->holder ? !copy->wanted.len : copy->estimate > WHOLE_BYTES_MAX))
            continue;
        copy->calls.len = copy->kinds.len = 0;
        if (copy->holder)
            partial_plan_fetch(&cs->workspace.partials, copy);
        r->reads[r->reads_n++] =
            (key_read){.key = (uint32_t)(c - cs->v), .kind = copy->holder ? READ_PAGES : READ_WHOLE};
    }
}

/* Runs the command, and returns true, unless it lacks keys or pages. Then it is undone. */
static bool try_command(reconnaissance *r, const command *c, nd_reply *reply)
{
    key_cache *cs = &r->cache;
    script_run *t = &r->script.run;
    const size_t effects = t->effects.len;
    partials_begin_run(&cs->workspace.partials, r->s->tx.count);
    cs->calls_after_miss = 0;
    (void)nd_store_savepoint(cs->workspace.store);
    on_copies_run_command(r->e, c, reply);
    if (!cs->calls_after_miss) {
        nd_store_release_savepoint(cs->workspace.store);
        return true;
    }
    r->cancelled |= nd_store_rollback(cs->workspace.store, 0) < 0;
    t->effects.len = effects;
    t->abort_error[0] = 0;
    return false;
}

/* Suspends the run until the command has its keys and pages. */
static nd_called run_command(nd_engine *e, const command *given, nd_reply *reply)
{
    reconnaissance *r = e->script->run.setup.state;
    ND_ASSERT(e->script == &r->script);
    const uint64_t seed = r->cache.workspace.seed;
    bytes saved = {0}; /* the arguments may be in buffers of the engine */
    log_encode(&saved, given->row->id, ND_VSHARD_NONE, given->argv, given->argc);
    nd_arg *own = args_decode(saved.p + COMMAND_HEADER, given->argc);
    const command c = {.row = given->row, .argv = own, .argc = given->argc};
    for (uint32_t tries = 1; !r->cancelled && !try_command(r, &c, reply) && tries < TRIES_MAX; tries++) {
        if (r->cache.workspace.partials.missed)
            plan_page_reads(r);
        if (!r->reads_n && r->keys_read == r->keys.n)
            break;
        nd_vm_suspend(r->script.vm, suspend, r);
        r->cache.workspace.seed = seed;
        reply->len = 0;
        reply->refused = false;
    }
    free(own);
    free(saved.p);
    return r->cancelled ? ND_CALL_ENDS : ND_CALL_DONE;
}

static const script_mode RECONNAISSANCE = {ON_COPIES_FIELDS, .list_keys = keyspace_reply_from_prefetch,
                                           .is_final = on_copies_is_never_final, .may_suspend = true};

static void run_job(void *ctx)
{
    reconnaissance *r = ctx;
    r->job_failed =
        !on_copies_run(r->e, &(run_setup){.mode = &RECONNAISSANCE, .state = r, .ask = &r->ask, .to = &r->to});
}

/* ---- reads ---- */

static void request_value(reconnaissance *r, const key_copy *c, bool whole, const dest *to)
{
    nd_engine *e = r->e;
    const nd_cmdrow *row = e->optimistic_read_row, *borrow = e->borrow_row;
    const uint8_t how[HOW_UNTIMED_BYTES] = {HOW_PASSES_LOCKS};
    bytes reads = {0};
    distributed_encode_time(e, r->s->scripts, c->vshard, &reads);
    if (whole)
        log_encode(&reads, borrow->id, c->vshard, (nd_arg[]){command_name_arg(borrow), c->name, {how, 0}}, 3);
    else
        key_cache_encode_fetch(e, c, &reads);
    participants_send_with_reply_dest(
        e, &(vshard_request){row, c->vshard, 3,
                             (nd_arg[]){command_name_arg(row), {how, sizeof how}, bytes_view(&reads)}, to});
    free(reads.p);
}

static void request_pages(reconnaissance *r, partial *copy, const dest *to)
{
    const pages_head head = {.tx = r->s->tx, .now_ms = r->s->scripts->now_ms};
    nd_arg argv[PAGES_ARGS];
    bytes buffer = {0};
    partial_build_page_request(&r->cache.workspace.partials, copy, head, &buffer, argv);
    participants_send_with_reply_dest(r->e, &(vshard_request){r->e->pages_row, copy->vshard, PAGES_ARGS, argv, to});
    free(buffer.p);
}

static void send_reads(reconnaissance *r)
{
    while (r->keys_read < r->keys.n && r->reads_n < READS_MAX)
        r->reads[r->reads_n++] = (key_read){.key = r->keys.v[r->keys_read++], .kind = READ_OUTLINE};
    r->awaited = r->reads_n;
    r->waited_ms = 0;
    for (uint32_t i = 0; i < r->reads_n; i++) {
        const key_copy *c = &r->cache.v[r->reads[i].key];
        const dest to = {.conn = CONN_CALL | r->s->id,
                         .gen = r->e->life,
                         .seq = call_seq(r->s->scripts->reconnaissances, ASK_RECONNAISSANCE, i),
                         .src = SRC_LOCAL,
                         .resp = 2,
                         .patient = true};
        if (r->reads[i].kind == READ_PAGES)
            request_pages(r, c->partial, &to);
        else
            request_value(r, c, r->reads[i].kind == READ_WHOLE, &to);
    }
}

void reconnaissance_on_reply(reconnaissance *r, const dest *to, const uint8_t *p, size_t n)
{
    const uint32_t i = call_participant_index(to);
    if (!r || call_attempt(to) != r->s->scripts->reconnaissances || i >= r->reads_n || r->reads[i].reply.len)
        return;
    bytes_add(&r->reads[i].reply, p, n);
    r->waited_ms = 0;
    r->cancelled |= n == 0 || p[0] == '-';
    if (!r->cancelled)
        r->s->heard_ms = dist_txn_now(r->e);
    r->e->coordinator->due |= --r->awaited == 0 || r->cancelled;
}

/* Returns false if the value cannot be loaded. */
static bool load_value(reconnaissance *r, uint32_t key, const nd_arg *reply)
{
    const uint32_t skipped = OPTIMISTIC_READ_BYTES + 4;
    ND_ASSERT(reply->len > skipped);
    const nd_arg value = {reply->ptr + skipped, reply->len - skipped};
    key_copy *c = &r->cache.v[key];
    char error[WORKSPACE_ERROR_BYTES];
    if (key_cache_load_reply(r->e, &r->cache, c, r->s->tx.count, 0, &value, error))
        return false;
    if (c->partial && key >= r->s->scripts->keys_requested && !bit_is_set(r->locked.bits, c->vshard))
        c->partial->holder = 0;
    return true;
}

/* Loads the replies, and keeps the reads of the copies that want further pages. */
static void load_replies(reconnaissance *r)
{
    ND_ASSERT(r->awaited == 0);
    const uint32_t n = r->reads_n;
    r->reads_n = 0;
    for (uint32_t i = 0; i < n; i++) {
        const key_read done = r->reads[i];
        const nd_arg reply = bytes_view(&done.reply);
        if (done.kind != READ_PAGES) {
            r->cancelled |= !load_value(r, done.key, &reply);
        } else {
            partials_store_reply(&r->cache.workspace.partials, &reply);
            if (r->cache.v[done.key].partial->wanted.len)
                r->reads[r->reads_n++] = (key_read){.key = done.key, .kind = READ_PAGES};
        }
        free(done.reply.p);
    }
    r->cancelled |= nd_store_bytes(r->cache.workspace.store) > FETCHED_BYTES_MAX;
}

/* ---- the run ---- */

reconnaissance *reconnaissance_new(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    reconnaissance *r = calloc(1, sizeof *r);
    if (!r)
        return NULL;
    r->e = e;
    r->s = s;
    r->job = s->batch->first;
    r->script = (script_state){.vm = nd_vm_new(e->script->cpu_ms),

                               .keep_alive = request_keep_alive,
                               .keep_alive_ctx = r};
    nd_reply_init(&r->script.run.answer);
    r->fiber = nd_fiber_new(run_job, r);
    if (!r->script.vm || !r->fiber) {
        reconnaissance_free(r);
        return NULL;
    }
    nd_vm_set_keep_alive(r->script.vm, request_keep_alive, r);
    j->reconnaissances++;
    key_cache_begin_script_run(e, &r->cache, &r->keys, s->tx.count, j->now_ms);
    nd_store_release_savepoint(r->cache.workspace.store);
    r->copies = (copies_run){&r->cache, run_command};
    r->cache.time_us = j->time_us;
    for (uint32_t i = 0; i < j->keys.n; i++)
        key_cache_require_key(&r->cache, &e->coordinator->key_cache.v[j->keys.v[i]].name);
    for (uint32_t i = 0; i < s->n && !s->by_key; i++)
        bit_set(r->locked.bits, s->parts[i].vshard);
    return r;
}

/* Runs the fiber until its script has ended, or needs reads. */
static void run_fiber(reconnaissance *r)
{
    ND_ASSERT(r->e->script != &r->script);
    nd_engine *e = r->e;
    script_state *script = e->script;
    const dest *served = e->clients->served;
    const uint64_t busy_ns = e->busy_ns;
    e->busy_ns = r->busy_ns;
    e->clients->served = &r->to;
    e->costs->is_repeat = true;
    do {
        r->needs_keep_alive = false;
        e->script = &r->script;
        r->suspended = !nd_fiber_run(r->fiber);
        e->script = script;
        if (r->needs_keep_alive && script->keep_alive)
            script->keep_alive(script->keep_alive_ctx);
    } while (r->needs_keep_alive);
    r->busy_ns = e->busy_ns;
    e->busy_ns = busy_ns;
    e->clients->served = served;
    e->costs->is_repeat = false;
}

/* Copies the next job. A script becomes a transaction of one command, which the run's own interpreter compiles. */
static void copy_job(reconnaissance *r)
{
    const batch_member *job = r->job;
    r->commands.len = 0;
    if (job->call) {
        uint8_t head[CALL_HEAD_BYTES];
        const nd_arg *argv;
        const uint32_t argc = call_encode(r->e, job->call, head, &argv);
        log_encode(&r->commands, r->e->call_row->id, ND_VSHARD_NONE, argv, argc);
    } else {
        bytes_add(&r->commands, job->ask.commands.ptr, job->ask.commands.len);
    }
    r->ask =
        (txn_request){.commands = bytes_view(&r->commands), .n = job->ask.n, .single = job->call || job->ask.single};
    r->to = job->to;
    distributed_begin_job(r->s->scripts, job, &r->cache);
}

static void continue_job(reconnaissance *r)
{
    if (!r->job->watch_failed && !r->job->deferred) {
        if (!r->suspended)
            copy_job(r);
        run_fiber(r);
        distributed_record_job(r->job, &r->cache);
    }
    if (r->suspended)
        return;
    r->job = r->job->next;
    if (r->job_failed || r->busy_ns > RUN_NS) /* this run does not undo a script that fails */
        r->s->scripts->end = r->job;
}

static void add_findings_to_batch(reconnaissance *r)
{
    distributed_batch *j = r->s->scripts;
    key_cache *cs = &r->e->coordinator->key_cache;
    key_cache_begin_script_run(r->e, cs, &j->keys, 0, j->now_ms);
    for (const key_copy *found = r->cache.v; found && found < r->cache.v + r->cache.n; found++) {
        partial *copy = key_cache_require_key(cs, &found->name)->partial;
        if (copy && found->partial && copy->holder == found->partial->holder)
            partial_want_pages_of(&cs->workspace.partials, copy, found->partial);
    }
    key_cache_end_script_run(r->e, cs, false);
    j->time_us = r->cache.time_us;
}

bool reconnaissance_advance(reconnaissance *r)
{
    nd_engine *e = r->e;
    const uint64_t passed_ms = dist_txn_now(e) - r->checked_ms;
    r->checked_ms += passed_ms;
    r->waited_ms += passed_ms < ND_HOLD_MS ? passed_ms : ND_HOLD_MS; /* this worker's own stalls do not count */
    r->cancelled |= r->awaited && r->waited_ms > e->waits.timeouts.optional_ms;
    while (!r->cancelled && !e->fatal && r->job != r->s->scripts->end) {
        if (r->awaited)
            return false;
        load_replies(r);
        if (!r->cancelled && !r->reads_n && r->keys_read == r->keys.n)
            continue_job(r);
        if (!r->cancelled)
            send_reads(r);
    }
    add_findings_to_batch(r);
    return true;
}

void reconnaissance_free(reconnaissance *r)
{
    if (!r)
        return;
    r->cancelled = true;
    while (r->suspended) /* the script ends, and its callers free what they hold */
        run_fiber(r);
    for (uint32_t i = 0; i < r->reads_n; i++)
        free(r->reads[i].reply.p);
    nd_fiber_free(r->fiber);
    script_state_free(&r->script);
    key_cache_free(&r->cache);
    free(r->keys.v);
    free(r->commands.p);
    free(r);
}
