/* distributed.c: see distributed.h. */
#include "groups/scripts/distributed.h"

#include "clients/costs.h"

#include "base/clock.h"
#include "base/num.h"
#include "base/slot.h"
#include "channels/notify.h"
#include "channels/pubsub.h"
#include "commands/cmd_staging.h"
#include "commands/txn_records.h"
#include "groups/rows/fence.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/txn/key_cache.h"
#include "groups/scripts/large_results.h"
#include "groups/scripts/on_copies.h"
#include "groups/scripts/reconnaissance.h"
#include "groups/scripts/run.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"

#define HISTORY_CALLS 64    /* for so many calls, a script is expected to repeat what script_history records */
#define SLOW_NS 1000000     /* a script that takes more CPU time is disruptive */
#define MIXED_BATCHES_MAX 2 /* a call whose batch was dissolved so often no longer joins unrelated ones */
#define LOCK_ALL_ROUND 4    /* after so many runs that lack keys, a batch locks all vShards */
#define KEY_ROUNDS_MAX 64
#define MANY_KEYS 1024     /* a void run that finds so many keys is faster than reading them one by one */
#define FIRST_MISSES_MAX 8 /* after so many runs that each reach another large value, a reconnaissance finds the rest */
#define SHARED_ROUNDS_MAX \
    16 /* after so many runs with misses, the scripts before the next miss commit without the rest */
#define UNCERTAIN_ROUNDS_MAX 8 /* runs that fetch pages although a key is missing, in order to find more keys at once */
#define PROGRESS_BYTES 65536   /* a reply with this many bytes of pages restarts the deadline */

static const char READS_TOO_MUCH[] =
    "ERR this reads more than 1 GiB of keys in several vShards: give them a common {tag}";
static const char KEYS_KEEP_CHANGING[] = "ERR the script uses other keys in each run on the same data, and was rolled "
                                         "back: declare them, or give them a common {tag}";

/* ---- queued scripts (jobs) ---- */

/* Calls fn for each key that the job declares or is known to need. */
static void for_each_job_key(nd_engine *e, const batch_member *job, void (*fn)(void *ctx, const nd_arg *key), void *ctx)
{
    command c;
    for (uint32_t i = 0; job->call && i < job->call->keys_n; i++)
        if (may_be_key(&job->call->argv[i]))
            fn(ctx, &job->call->argv[i]);
    if (job->found.p)
        fn(ctx, &(nd_arg){job->found.p, (uint32_t)job->found.len});
    for (size_t at = 0; next_command(e, &job->ask, &at, &c);) {
        for (uint32_t i = 0; is_script(&c) && i < call_header_of(c.argv).keys_n; i++)
            if (may_be_key(&c.argv[CALL_FIXED + i]))
                fn(ctx, &c.argv[CALL_FIXED + i]);
        for (uint32_t n = 0, k; !is_script(&c) && (k = nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, n)) != 0; n++)
            fn(ctx, &c.argv[k]);
    }
}

static void add_key_vshard_to_set(void *bits, const nd_arg *key) { bit_set(bits, nd_vshard_of_key(key)); }
static void add_required_key(void *key_cache, const nd_arg *key) { key_cache_require_key(key_cache, key); }

/* Returns the history of the job's first script, or NULL. */
static script_history *find_history(nd_engine *e, const batch_member *job)
{
    const nd_script *script = job->call ? job->call->script : NULL;
    const char *error;
    command c;
    for (size_t at = 0; !script && next_command(e, &job->ask, &at, &c);)
        if (is_script(&c) && !(call_header_of(c.argv).flags & CALL_UNKNOWN) && script_vm(e))
            script = nd_vm_compile(script_vm(e), &c.argv[3], &error);
    return script ? history_of(e, script) : NULL;
}

static void enqueue_job(nd_engine *e, batch_member *job)
{
    job->is_script = true;
    if (e->now_us && e->script->slow_turn_us == e->now_us) { /* the turn's time may be long past */
        job->began_ms = dist_txn_now(e) + SLOW_STEP_MS;
        job->renewed_ms = dist_txn_now(e);
    }
    for_each_job_key(e, job, add_key_vshard_to_set, job->vshards.bits);
    batch_member_add_watched_vshards(job);
    job->history = find_history(e, job);
    txn_batches_add(e, job);
}

void distributed_submit_transaction(nd_engine *e, const txn_request *ask, const dest *to)
{
    enqueue_job(e, batch_member_new(e, ask, to));
}

void distributed_submit_script(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to)
{
    script_call call;
    const char *error = call_decode(e, argv, argc, &call);
    if (error) {
        deliver_error(e, to, error);
        return;
    }
    batch_member *job = batch_member_new(e, &(txn_request){0}, to);
    job->call = call_copy(&call);
    job->held_bytes = logged_command_size(call.argv, call.argc) + call.lists.len;
    e->gathered_bytes += job->held_bytes;
    call_release_references(&call);
    if (call_header_of(argv).found_n) {
        const nd_arg *found = &argv[argc - 1];
        bytes_add(&job->found, found->ptr, found->len);
    }
    job->mixes_left = job->found.p ? 0 : MIXED_BATCHES_MAX;
    enqueue_job(e, job);
}

/* ---- starting a batch: scripts that run as one transaction ---- */

/* Adds reads to the participants' lock requests, to fetch the keys that the scripts need and that have not been
 * requested yet. Marks these participants as `awaited`. */
static void request_more_keys(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    uint16_t *places = participant_index_table(e, s);
    for (; j->keys_requested < j->keys.n; j->keys_requested++) {
        const key_copy *c = &e->coordinator->key_cache.v[j->keys.v[j->keys_requested]];
        participant *p = participant_of(s, places, c->vshard);
        key_cache_encode_fetch(e, c, &p->reads);
        requested_keys_add(&p->keys, &c->name, true);
        p->awaited = true;
        bit_set(j->batch->uses.vshards.bits, c->vshard);
    }
}

static void run_jobs(nd_engine *e, distributed_batch *j);

/* Predicts the keys that the scripts need by running them on the cached copies, before anything is locked. */
static void predict_keys(nd_engine *e, distributed_batch *j)
{
    key_cache *cs = &e->coordinator->key_cache;
    bool more = false;
    key_cache_begin_script_run(e, cs, &j->keys, 0, (int64_t)(e->stamp >> 16));
    for (const batch_member *job = j->batch->first; job; job = job->next) {
        for_each_job_key(e, job, add_required_key, cs);
        more |= job->call ? job->found.p || job->history->undeclared : transaction_may_use_unnamed_keys(e, &job->ask);
    }
    for (const batch_member *job = j->batch->first; job; job = job->next) {
        if (job->history) {
            job->history->undeclared -= job->history->undeclared > 0;
            job->history->unpredicted -= job->history->unpredicted > 0;
            job->history->disruptive -= job->history->disruptive > 0;
        }
    }
    const costs_attempt attempt = costs_begin_attempt(e);
    if (more)
        run_jobs(e, j);
    costs_end_attempt(e, attempt, false);
    key_cache_end_script_run(e, cs, false);
}

/* Whether the clients' commands among these touch only the keys that they name. */
static bool use_only_named_keys(nd_engine *e, const txn_request *commands)
{
    command c;
    for (size_t at = 0; next_command(e, commands, &at, &c);) {
        const bool runs_on_rows =
            nd_cmdrow_has_keys(c.row) && !(c.row->flags & ND_CMD_INTERNAL) && !needs_workspace(&c);
        if (c.row->flags & ND_CMD_PATTERNS || (runs_on_rows && !touches_only_named_keys(c.row)))
            return false;
    }
    return true;
}

/* Whether all jobs are expected to use only the keys that they declare, or that a dry run finds. */
static bool may_lock_by_key(nd_engine *e, const txn_batch *b)
{
    for (const batch_member *job = b->first; job; job = job->next)
        if ((job->history && job->history->unpredicted) || !use_only_named_keys(e, &job->ask))
            return false;
    return true;
}

void distributed_begin_script_batch(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(s->batch && !s->scripts && s->n == 0);
    s->kind = KIND_SCRIPTS;
    participants_reserve(e, s, vshards_count(&s->batch->uses.vshards));
    bytes_add(&s->reply, (const uint8_t *)"+", 1);
    s->scripts = calloc(1, sizeof *s->scripts);
    ND_ASSERT(s->scripts);
    s->scripts->batch = s->batch;
    s->by_key = may_lock_by_key(e, s->batch);
    s->scripts->seed = random_seed_for_read(e);
    for (batch_member *job = s->batch->first; job; job = job->next) {
        command c;
        job->watch_failed = job->deferred = false;
        for (size_t at = 0; next_command(e, &job->ask, &at, &c);)
            s->needs_space |= !is_script(&c) && (c.row->flags & ND_CMD_DENYOOM);
    }
    predict_keys(e, s->scripts);
    s->by_key &= !s->scripts->used_unknown_keys;
    request_more_keys(e, s);
    uint16_t *places = participant_index_table(e, s);
    for (const batch_member *job = s->batch->first; job; job = job->next)
        participants_add_watches(s, places, &job->ask);
    if (s->n == 0) /* no script names a key */
        participant_new(s, ND_COORDINATOR_VSHARD);
}

bool distributed_trim_key_cache(nd_engine *e)
{
    coordinator *all = e->coordinator;
    if (!key_cache_is_large(&all->key_cache))
        return true;
    bool needed = false, slow = false;
    for (uint32_t i = 0; i < all->cap; i++) {
        const dist_txn *s = all->v[i];
        if (s && s->scripts && !s->answered && s->phase != PHASE_APPLYING && !s->scripts->staging) {
            needed = true;
            slow |= s->batch->slow_until_ms != 0;
        }
    }
    if (needed) /* other scripts do not wait for one that fetches much */
        return slow && nd_store_bytes(all->key_cache.workspace.store) < FETCHED_BYTES_MAX;
    key_cache_free(&all->key_cache);
    return true;
}

void distributed_free(nd_engine *e, distributed_batch *j)
{
    if (!j)
        return;
    reconnaissance_free(j->reconnaissance);
    free(j->keys.v);
    free(j->large.v);
    free(j->effects.p);
    free(j);
    e->coordinator->due = true;
}

/* ---- running a batch of scripts ---- */

/* Rebuilds a participant's reads with the current versions of the copies, and marks it as `awaited`. */
static void rebuild_participant_reads(nd_engine *e, const distributed_batch *j, participant *p)
{
    p->reads.len = 0;
    p->awaited = true;
    for (uint32_t i = 0; i < j->keys_requested; i++) {
        const key_copy *c = &e->coordinator->key_cache.v[j->keys.v[i]];
        if (c->vshard == p->vshard)
            key_cache_encode_fetch(e, c, &p->reads);
    }
}

/* Chooses the batch's times anew if it has taken locks since, so that they follow all that it reads. */
static void choose_times(const nd_engine *e, const dist_txn *s)
{
    distributed_batch *j = s->scripts;
    if (j->timed_count == s->tx.count && j->timed_locks == s->n)
        return;
    const int64_t locked_ms = participants_latest_lock_time(s);
    j->now_ms = locked_ms > read_ms(e) ? locked_ms : read_ms(e);
    j->time_us = 0;
    j->timed_count = s->tx.count;
    j->timed_locks = s->n;
}

/* Refreshes the cached values from the participants' replies to the lock requests. Marks a participant as `awaited` if
 * its reply predates the request for some keys, and so lacks them. Returns NULL, or the error that prevents loading a
 * value. */
static const char *load_lock_replies(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    key_cache *cs = &e->coordinator->key_cache;
    const uint16_t *places = participant_index_table(e, s);
    const char *error = NULL;
    choose_times(e, s);
    workspace_open(e, &cs->workspace, j->now_ms < read_ms(e) ? j->now_ms : read_ms(e));
    j->uncertain_rounds = 0;
    for (uint32_t i = 0; i < s->n; i++) {
        participant *p = &s->parts[i];
        p->at = 0;
        p->awaited = false;
    }
    for (batch_member *job = s->batch->first; job && !s->is_conditional; job = job->next)
        job->watch_failed = batch_member_watch_failed(e, s, job, j->now_ms);
    for (uint32_t i = 0; i < j->keys_requested && !error; i++) {
        key_copy *c = &cs->v[j->keys.v[i]];
        participant *p = &s->parts[places[c->vshard] - 1u];
        p->awaited |= p->at >= p->results.len;
        if (p->awaited)
            continue;
        const nd_arg answer = next_result(p);
        if (answer.len == 0 && !c->version) /* the copy was given up after the request had named its version */
            rebuild_participant_reads(e, j, p);
        else if (answer.len && c->version != p->version)
            error = key_cache_load_reply(e, cs, c, s->tx.count, p->version, &answer, s->error);
    }
    return error;
}

void distributed_begin_job(const distributed_batch *j, const batch_member *job, key_cache *cs)
{
    cs->workspace.seed = nd_mix64(j->seed + cs->scripts);
    cs->vshards = job->vshards;
    cs->operations_max = job->operations_max;
}

void distributed_record_job(batch_member *job, const key_cache *cs)
{
    job->vshards = cs->vshards;
    job->operations_max = cs->operations_max;
}

/* Whether the job's watched keys let it run. If one has changed, sets its reply. */
static bool passes_watches(const key_cache *cs, batch_member *job)
{
    job->deferred = !job->watch_failed && !cs->dry_run && batch_member_watches_any(job, &cs->written);
    if (job->watch_failed) {
        const char *nil = job->to.resp == 2 ? "*-1\r\n" : "_\r\n";
        job->reply.len = 0;
        bytes_add(&job->reply, nil, strlen(nil));
    }
    return !job->watch_failed && !job->deferred;
}

static void mark_as_disruptive(const batch_member *job)
{
    if (job->history)
        job->history->disruptive = HISTORY_CALLS;
}

static bool has_message(nd_engine *e, const txn_request *effects)
{
    command c;
    for (size_t at = 0; next_command(e, effects, &at, &c);)
        if (c.vshard == ND_VSHARD_NONE)
            return true;
    return false;
}

static void run_job(nd_engine *e, distributed_batch *j, batch_member *job)
{
    const script_run *t = &e->script->run;
    key_cache *cs = &e->coordinator->key_cache;
    const size_t before = nd_store_savepoint(cs->workspace.store);
    const uint32_t known = j->keys.n, failing = cs->failing_effects;
    distributed_begin_job(j, job, cs);
    const bool ran = speculate_on_key_cache(e, job->call, &job->ask, cs, &job->to);
    distributed_record_job(job, cs);
    if (!j->missed && cs->workspace.partials.missed)
        j->missed = job;
    const txn_request effects = {.commands = bytes_view(&t->effects)};
    const bool unpredicted = (j->keys.n > known && !cs->dry_run) || (ran && !use_only_named_keys(e, &effects));
    job->publishes = ran && has_message(e, &effects);
    if (job->publishes || j->missed == job)
        mark_as_disruptive(job);
    j->used_unknown_keys |= unpredicted;
    if (job->history && j->keys.n > known)
        job->history->undeclared = HISTORY_CALLS;
    if (job->history && unpredicted)
        job->history->unpredicted = HISTORY_CALLS;
    job->reply.len = 0;
    bytes_add(&job->reply, t->answer.buf, t->answer.len);
    if (ran) {
        bytes_add(&j->effects, t->effects.p, t->effects.len);
    } else {
        cs->failing_effects = failing;
        key_cache_undo_script(e, cs, before);
    }
}

static void run_jobs(nd_engine *e, distributed_batch *j)
{
    const uint64_t began_ns = nd_clock_ns(CLOCK_THREAD_CPUTIME_ID);
    j->effects.len = 0;
    j->missed = NULL;
    j->batch->left = NULL;
    e->script->run.called.n = 0;
    uint64_t now_ns = began_ns, read_at_ns = nd_clock_ns(CLOCK_MONOTONIC);
    for (batch_member *job = j->batch->first; job && !e->fatal; job = job->next) {
        if (job != j->batch->first && (job == j->end || now_ns - began_ns > RUN_NS)) {
            j->end = j->batch->left = job; /* a later run that went further would lack keys */
            return;
        }
        const uint64_t before_ns = now_ns;
        if (passes_watches(&e->coordinator->key_cache, job))
            run_job(e, j, job);
        if (nd_clock_ns(CLOCK_MONOTONIC) - read_at_ns < SLOW_NS / 4) /* reading the CPU time is a system call */
            continue;
        read_at_ns = nd_clock_ns(CLOCK_MONOTONIC);
        now_ns = nd_clock_ns(CLOCK_THREAD_CPUTIME_ID);
        if (now_ns - before_ns > SLOW_NS)
            mark_as_disruptive(job);
    }
}

/* Appends either the scripts' recorded keyspace events or their other effects to the participants' commands. */
static void distribute_effects(nd_engine *e, dist_txn *s, const uint16_t *places, bool events)
{
    const txn_request effects = {.commands = bytes_view(&s->scripts->effects)};
    command c;
    for (size_t at = 0; next_command(e, &effects, &at, &c);)
        if (c.vshard != ND_VSHARD_NONE && (c.row == e->notify->event_row) == events)
            log_encode(&s->parts[places[c.vshard] - 1u].commands, c.row->id, (uint16_t)c.vshard, c.argv, c.argc);
}

void distributed_encode_time(const nd_engine *e, const distributed_batch *j, uint16_t vshard, bytes *commands)
{
    char text[ND_I64_CHARS];
    const nd_arg argv[2] = {command_name_arg(e->time_row), {(const uint8_t *)text, nd_print_i64(text, j->now_ms)}};
    log_encode(commands, e->time_row->id, vshard, argv, 2);
}

/* Appends the scripts' writes, in order, to the commands of their participants, and adds the commit record's size to
 * *size. Returns NULL, or the error that prevents logging the writes. */
static const char *build_participant_writes(nd_engine *e, dist_txn *s, size_t *size)
{
    size_t logged = 0;
    distributed_batch *j = s->scripts;
    key_cache *cs = &e->coordinator->key_cache;
    const uint16_t *places = participant_index_table(e, s);
    for (uint32_t i = 0; i < s->n; i++) {
        s->parts[i].commands.len = 0;
        distributed_encode_time(e, j, s->parts[i].vshard, &s->parts[i].commands);
    }
    const size_t empty = s->parts[0].commands.len;
    distribute_effects(e, s, places, false);
    j->large.n = 0;
    for (uint32_t i = 0; i < j->keys.n; i++) {
        const key_copy *k = &cs->v[j->keys.v[i]];
        bytes *writes = &s->parts[places[k->vshard] - 1u].commands;
        const bool large = k->logs_value && large_results_must_stage(e, s, k, &logged);
        const char *error = k->logs_value && !large ? key_cache_write_back(e, cs, k, writes, s->error) : NULL;
        if (large || workspace_is_size_error(error)) { /* a dump can exceed its pages */
            s->error[0] = 0;
            list_push(&j->large, j->keys.v[i]);
            *size += INSTALL_BYTES + k->name.len;
        } else if (error) {
            return error;
        }
    }
    distribute_effects(e, s, places, true);
    for (uint32_t i = 0; i < s->n; i++) {
        if (s->parts[i].commands.len == empty)
            s->parts[i].commands.len = 0;
        *size += s->parts[i].commands.len ? PART_HEADER + s->parts[i].commands.len : 0;
    }
    if (*size && s->fenced)
        return FENCE_READONLY;
    return *size > TXN_BYTES_MAX ? DIST_TXN_TOO_LARGE : NULL;
}

/* Adds all vShards, and has all values sent again. A reconnaissance then has the same copies as the run after it. */
static void add_all_vshards(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    uint16_t *places = participant_index_table(e, s);
    for (uint32_t vshard = 0; vshard < ND_VSHARDS; vshard++) {
        participant_of(s, places, vshard)->reads.len = 0;
        bit_set(j->batch->uses.vshards.bits, vshard);
    }
    while (j->keys_requested)
        e->coordinator->key_cache.v[j->keys.v[--j->keys_requested]].version = 0;
}

static void request_more_locks(nd_engine *e, dist_txn *s)
{
    uint16_t vshards[ND_VSHARDS], again[ND_VSHARDS];
    uint32_t again_n = 0;
    const uint32_t had = s->n;
    if (s->scripts->key_rounds >= LOCK_ALL_ROUND && had < ND_VSHARDS)
        add_all_vshards(e, s);
    request_more_keys(e, s);
    for (uint32_t i = 0; i < had; i++)
        if (s->parts[i].awaited)
            again[again_n++] = (uint16_t)i;
    for (uint32_t i = had; i < s->n; i++)
        vshards[i - had] = s->parts[i].vshard;
    nd_sequencer_request_more_locks(e->coordinator->sequencer, s->id, again, again_n, vshards, s->n - had);
    if (s->by_key && s->scripts->used_unknown_keys) { /* writes to the new keys may have passed the locks */
        s->by_key = false;
        nd_sequencer_restart_txn(e->coordinator->sequencer, s->id);
    }
}

static bool awaits_locks(const dist_txn *s)
{
    for (uint32_t i = 0; i < s->n; i++)
        if (s->parts[i].awaited)
            return true;
    return false;
}

static void fail_batch(nd_engine *e, dist_txn *s, const char *error)
{
    ND_ASSERT(!dist_txn_may_commit(s));
    if (s->batch->n == 1 && s->batch->first)
        mark_as_disruptive(s->batch->first);
    dist_txn_fail(e, s, error);
    nd_sequencer_commit_or_abort(e->coordinator->sequencer, s->id, false);
}

/* Queues the scripts again, so that those which lack nothing need not wait for the keys or pages of the others. */
static void dissolve_batch(nd_engine *e, dist_txn *s)
{
    for (batch_member *job = s->batch->first; job; job = job->next)
        job->mixes_left--;
    s->batch->dissolved = true;
    fail_batch(e, s, e->texts[ND_TEXT_TRYAGAIN]);
}

/* ---- fetching pages of large collections ---- */

void distributed_on_pages_reply(nd_engine *e, dist_txn *s, participant *p, const nd_arg *reply)
{
    if (s->answered || s->scripts->fetching != s->tx.count)
        return;
    e->coordinator->due = true;
    if (reply->len >= PROGRESS_BYTES)
        txn_batch_renew_deadline(e, s, reply->len >= STAGING_CHUNK_BYTES);
    if (reply->len && reply->ptr[0] != '-')
        partials_store_reply(&e->coordinator->key_cache.workspace.partials, reply);
    else if (reply->len < 3 || result_is_retryable(reply->ptr, reply->len))
        p->awaited = true;
    else
        snprintf(s->error, sizeof s->error, "%.*s", (int)reply->len - 3, (const char *)reply->ptr + 1);
}

static void request_pages(nd_engine *e, dist_txn *s, partial *copy)
{
    const pages_head head = {.tx = s->tx, .now_ms = s->scripts->now_ms};
    nd_arg argv[PAGES_ARGS];
    bytes buffer = {0};
    partial_build_page_request(&e->coordinator->key_cache.workspace.partials, copy, head, &buffer, argv);
    copy->request_ms = dist_txn_now(e);
    participants_send_request(e, s, ASK_PAGES, participant_index_table(e, s)[copy->vshard] - 1u, e->pages_row,
                              copy->vshard, argv, PAGES_ARGS);
    free(buffer.p);
}

/* Requests the wanted pages, and returns true once all have arrived. If an owner does not send them, its lock is
 * requested again, so that the sequencer deals with the failure. */
static bool fetch_pages(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    uint64_t fetched = 0;
    bool complete = true;
    for (uint32_t i = 0; i < j->keys.n; i++) {
        partial *copy = e->coordinator->key_cache.v[j->keys.v[i]].partial;
        fetched += copy ? copy->fetched : 0;
        if (!copy || !copy->wanted.len)
            continue;
        complete = false;
        if (!copy->ticket)
            request_pages(e, s, copy);
        else if (dist_txn_now(e) - (copy->request_ms > s->heard_ms ? copy->request_ms : s->heard_ms) >
                 (s->batch->slow_until_ms ? e->waits.timeouts.slow_silence_ms : e->waits.timeouts.silence_ms))
            s->parts[participant_index_table(e, s)[copy->vshard] - 1u].awaited = true;
    }
    const char *error = s->error[0] ? s->error : large_results_refusal(s->batch->first->large, fetched);
    if (error || fetched > FETCHED_BYTES_MAX) {
        fail_batch(e, s, error ? error : READS_TOO_MUCH);
    } else if (dist_txn_now(e) >= dist_txn_deadline(e, s->began_ms)) {
        fail_batch(e, s, e->texts[ND_TEXT_TRYAGAIN]);
    } else if (awaits_locks(s)) {
        j->fetching = 0;
        request_more_locks(e, s);
    } else {
        return complete;
    }
    return false;
}

/* After a run that lacked pages or keys, decides whether to fetch pages before any further keys are locked. */
static bool plan_page_fetch(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    key_cache *cs = &e->coordinator->key_cache;
    partials *copies = &cs->workspace.partials;
    bool wanted = false, first_miss = false;
    if (!copies->missed || (!copies->miss_is_certain && j->uncertain_rounds++ >= UNCERTAIN_ROUNDS_MAX))
        return false;
    for (uint32_t i = 0; i < j->keys_requested; i++) {
        partial *copy = cs->v[j->keys.v[i]].partial;
        if (copy && copy->wanted.len) {
            first_miss |= copy->wasted == 0;
            partial_plan_fetch(copies, copy);
            wanted = true;
        }
    }
    if (!wanted && !copies->miss_is_certain)
        return false;
    if (++j->rounds > SHARED_ROUNDS_MAX && j->missed)
        j->end = j->missed == j->batch->first ? j->missed->next : j->missed;
    j->keys.n = j->keys_requested; /* the names of new keys may come from made-up replies */
    j->used_unknown_keys = false;
    j->fetching = s->tx.count;
    if (first_miss && ++j->first_misses % FIRST_MISSES_MAX == 0)
        j->reconnaissance = reconnaissance_new(e, s);
    e->coordinator->due = true;
    return true;
}

/* ---- finding undeclared keys ---- */

/* Takes the next of the steps in distributed.h, after a run that lacked keys. */
static void find_more_keys(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    const uint32_t found = j->keys.n - j->keys_requested;
    if (++j->key_rounds > KEY_ROUNDS_MAX) {
        fail_batch(e, s, KEYS_KEEP_CHANGING);
        return;
    }
    if (j->key_rounds > 1 && found < MANY_KEYS)
        j->reconnaissance = reconnaissance_new(e, s);
    if (j->reconnaissance)
        e->coordinator->due = true;
    else
        request_more_locks(e, s);
}

static void continue_reconnaissance(nd_engine *e, dist_txn *s)
{
    distributed_batch *j = s->scripts;
    if (!reconnaissance_advance(j->reconnaissance))
        return;
    reconnaissance_free(j->reconnaissance);
    j->reconnaissance = NULL;
    e->coordinator->due = true;
    if (j->fetching && j->keys.n == j->keys_requested)
        return;
    j->fetching = 0;
    j->used_unknown_keys = true;
    request_more_locks(e, s);
}

/* ---- deciding a batch ---- */

static void apply_staging_step(nd_engine *e, dist_txn *s, enum large_step step)
{
    s->scripts->staging = step == LARGE_STAGES;
    txn_batch_renew_deadline(e, s, false);
    if (step == LARGE_REPEATS)
        s->batch->left = s->batch->first;
    if (step == LARGE_COMMITS)
        nd_sequencer_commit_or_abort(e->coordinator->sequencer, s->id, true);
    else if (step != LARGE_STAGES)
        fail_batch(e, s, s->error);
}

/* Ends a run that has large results. It may yet fail, so the cache can keep neither the old values nor the new. */
static void begin_staging(nd_engine *e, dist_txn *s)
{
    const distributed_batch *j = s->scripts;
    key_cache *cs = &e->coordinator->key_cache;
    const enum large_step step = large_results_begin_transfers(e, s, &j->large);
    key_cache_end_script_run(e, cs, false);
    for (uint32_t i = 0; i < j->keys.n; i++)
        cs->v[j->keys.v[i]].version = 0;
    if (step == LARGE_STAGES)
        speculate_update_commandstats(e);
    apply_staging_step(e, s, step);
}

static void run_under_locks(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(s->phase == PHASE_LOCKING && s->tx.count != 0);
    ND_ASSERT(!s->scripts->reconnaissance && !s->scripts->staging);
    distributed_batch *j = s->scripts;
    key_cache *cs = &e->coordinator->key_cache;
    size_t size = 0;
    j->fetching = 0;
    key_cache_begin_script_run(e, cs, &j->keys, s->tx.count, j->now_ms);
    cs->time_us = j->time_us;
    const costs_attempt attempt = costs_begin_attempt(e);
    run_jobs(e, j);
    j->time_us = cs->time_us;
    s->failing_writes = cs->failing_effects;
    const bool lacks_keys = cs->calls_after_miss != 0 || (s->by_key && j->used_unknown_keys);
    const char *error = lacks_keys ? NULL : build_participant_writes(e, s, &size);
    const bool is_void =
        lacks_keys || cs->workspace.partials.missed; /* build_participant_writes may also find pages absent */
    costs_end_attempt(e, attempt, !is_void);
    if (!is_void && !error && j->large.n) {
        begin_staging(e, s);
        return;
    }
    key_cache_end_script_run(e, cs, !is_void && !error);
    if (is_void) {
        s->error[0] = 0;
        if (s->batch->has_unrelated)
            dissolve_batch(e, s);
        else if (!plan_page_fetch(e, s))
            find_more_keys(e, s);
    } else if (error) {
        fail_batch(e, s, error);
    } else {
        speculate_update_commandstats(e);
        if (size == 0)
            dist_txn_send_reply(e, s);
        nd_sequencer_commit_or_abort(e->coordinator->sequencer, s->id, size > 0);
    }
}

void distributed_run_script_batch(nd_engine *e, dist_txn *s)
{
    if (s->scripts->reconnaissance) {
        continue_reconnaissance(e, s);
        return;
    }
    if (s->scripts->staging) {
        apply_staging_step(e, s, large_results_finish_staging(e, s));
        return;
    }
    if (s->scripts->fetching == s->tx.count) {
        if (fetch_pages(e, s))
            run_under_locks(e, s);
        return;
    }
    const char *error = load_lock_replies(e, s);
    if (error)
        fail_batch(e, s, error);
    else if (awaits_locks(s))
        request_more_locks(e, s);
    else
        run_under_locks(e, s);
}

/* ---- finishing a batch of scripts ---- */

void distributed_publish_messages(nd_engine *e, const distributed_batch *j)
{
    const txn_request effects = {.commands = bytes_view(&j->effects)};
    nd_reply unused_reply;
    command c;
    nd_reply_init(&unused_reply);
    for (size_t at = 0; next_command(e, &effects, &at, &c);)
        if (c.vshard == ND_VSHARD_NONE)
            pubsub_run_connectionless_command(e, c.row, c.argv, c.argc, &unused_reply);
    nd_reply_free(&unused_reply);
}
