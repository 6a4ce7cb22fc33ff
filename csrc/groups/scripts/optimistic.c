/* optimistic.c: see optimistic.h. */
#include "groups/scripts/optimistic.h"

#include "base/clock.h"
#include "base/slot.h"
#include "channels/monitor.h"
#include "clients/costs.h"
#include "groups/rows/run.h"
#include "groups/scripts/distributed.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/run.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/txn_progress.h"
#include "groups/upcalls.h"
#include "store/fetch.h"

#define READS_MAX 16384
#define BYTES_MAX (32u << 20) /* of the recorded commands and replies */
#define RUNS_MAX 128          /* a longer chain of dependent reads is left to a reconnaissance (reconnaissance.h) */
#define BUSY_NS_MAX 100000000 /* a script that has taken this long is not run again */
#define GUESSES_MIN 16        /* a void run may guess so many replies, and more for each real one */
#define GUESSES_PER_REPLY 4
#define GUESS_DISTANCE 32 /* how many of the latest reads are searched for a reply to guess with */
#define FAILURES_MAX 9    /* a script that always needs locks is tried once in 2^(FAILURES_MAX - 1) calls */
#define EXPECTED_CALLS 16

typedef struct script_read {
    bytes command, reply; /* the command is encoded as in a log entry */
    uint64_t hash, keys_hash;
    read_mark seen;
    uint32_t draw;       /* the number of a command that chooses at random, or 0 */
    uint32_t split_argc; /* the arguments of a command that can be split by key, or 0 */
    uint16_t vshard;
    uint8_t resp;
    bool sent, awaited;
    bool is_of_script; /* and not a command of the transaction around it */
} script_read;

typedef struct attempt {
    script_read *reads;
    uint32_t n, cap;
    uint32_t *buckets; /* hash table with 2 * cap places: index into `reads`, + 1 */
    uint32_t awaited, runs;
    uint32_t answered; /* all reads below this index have their replies */
    size_t bytes;
    bool validating, has_conflict;
    bool last_was_alone; /* the last read was made after all others were answered */
    /* These make its runs alike: */
    uint64_t seed;
    uint64_t time_us; /* TIME of the first script; 0 until one needs it */
    uint32_t operations_max;
} attempt;

struct optimistic_script {
    nd_engine *e;
    dist_txn *s;
    script_call *call; /* NULL for a transaction */
    list histories;    /* of its scripts, as indexes into script_state.histories */
    list called;       /* script_run.called of the complete run */
    attempt a;
    uint64_t busy_ns;
    bool is_due, needs_locks, has_waited;
    /* State of the current run: */
    uint32_t scripts, replies, guesses, draws;
    bool is_void, time_is_stale;
};

/* ---- predictions ---- */

static bool is_enabled(const nd_engine *e) { return (e->cfg.workers > 1 || e->shared_n) && !monitor_is_active(e); }

bool optimistic_admits_call(nd_engine *e, const nd_script *script)
{
    script_history *h = history_of(e, script);
    if (!h->locking)
        return is_enabled(e);
    h->locking--;
    return false;
}

bool optimistic_is_expected(const nd_engine *e, const nd_script *script)
{
    return history_of(e, script)->reading && is_enabled(e);
}

static void record_outcome(const optimistic_script *o, bool succeeded)
{
    for (uint32_t i = 0; i < o->histories.n; i++) {
        script_history *h = &o->e->script->histories[o->histories.v[i]];
        h->failures = succeeded ? 0 : h->failures + (h->failures < FAILURES_MAX);
        h->locking = succeeded ? 0 : (uint8_t)((1u << (h->failures - 1)) - 1);
        h->reading = !succeeded ? 0 : o->has_waited ? EXPECTED_CALLS : h->reading - (h->reading > 0);
    }
}

/* ---- recorded reads ---- */

static uint32_t *find_bucket(const attempt *a, const script_read *r)
{
    for (uint32_t i = (uint32_t)r->hash;; i++) {
        uint32_t *place = &a->buckets[i & (2 * a->cap - 1)];
        const script_read *known = *place ? &a->reads[*place - 1] : NULL;
        if (!known ||
            (known->hash == r->hash && known->draw == r->draw && known->resp == r->resp &&
             known->command.len == r->command.len && memcmp(known->command.p, r->command.p, r->command.len) == 0))
            return place;
    }
}

static void grow_reads(attempt *a)
{
    a->cap = a->cap ? 2 * a->cap : 4;
    a->reads = realloc(a->reads, a->cap * sizeof *a->reads);
    free(a->buckets);
    a->buckets = calloc(2 * (size_t)a->cap, sizeof *a->buckets);
    ND_ASSERT(a->reads && a->buckets);
    for (uint32_t i = 0; i < a->n; i++)
        *find_bucket(a, &a->reads[i]) = i + 1;
}

static void clear_attempt(attempt *a)
{
    for (uint32_t i = 0; i < a->n; i++) {
        free(a->reads[i].command.p);
        free(a->reads[i].reply.p);
    }
    free(a->reads);
    free(a->buckets);
    *a = (attempt){0};
}

static void send_read(optimistic_script *o, uint32_t i)
{
    ND_ASSERT(i < o->a.n && !o->a.reads[i].awaited);
    nd_engine *e = o->e;
    script_read *r = &o->a.reads[i];
    const nd_cmdrow *row = e->optimistic_read_row;
    const uint32_t number = (2u * o->s->tries + o->a.validating) * READS_MAX + i;
    const dest to = {.conn = CONN_CALL | o->s->id,
                     .gen = e->life,
                     .seq = call_seq(number / (PART_MASK + 1), ASK_SCRIPT_READ, number & PART_MASK),
                     .src = SRC_LOCAL,
                     .resp = r->resp,
                     .patient = true};
    uint8_t buffer[HOW_BYTES];
    const uint8_t flags = o->a.validating ? HOW_CHECKS : r->is_of_script ? HOW_FOR_SCRIPT : 0;
    const nd_arg how = validation_encode(&o->s->validation, flags, r->draw, buffer);
    r->sent = r->awaited = true;
    o->a.awaited++;
    participants_send_with_reply_dest(
        e, &(vshard_request){row, r->vshard, 3, (nd_arg[]){command_name_arg(row), how, bytes_view(&r->command)}, &to});
}

static void schedule(optimistic_script *o)
{
    if (!o->is_due)
        list_push(&o->e->coordinator->due_scripts, o->s->id);
    o->is_due = true;
}

static void record_reply(optimistic_script *o, script_read *r, const uint8_t *p, size_t n)
{
    static const char wrong_type[] = "-WRONGTYPE ";
    const size_t skipped = OPTIMISTIC_READ_BYTES + 4;
    attempt *a = &o->a;
    a->bytes += n;
    /* Any other error may be a refusal that has to end the script, which its text does not tell. */
    o->needs_locks |= n <= skipped || a->bytes > BYTES_MAX ||
                      (p[skipped] == '-' && (n - skipped < sizeof wrong_type ||
                                             memcmp(p + skipped, wrong_type, sizeof wrong_type - 1) != 0));
    if (o->needs_locks)
        return;
    bytes_add(&r->reply, p + skipped, n - skipped);
    r->seen = validation_record_read(&o->s->validation, p);
}

void optimistic_on_reply(optimistic_script *o, const dest *to, const uint8_t *p, size_t n)
{
    attempt *a = &o->a;
    const uint32_t number = call_attempt(to) * (PART_MASK + 1) + call_participant_index(to), i = number % READS_MAX;
    if (number / READS_MAX != 2u * o->s->tries + a->validating || i >= a->n || !a->reads[i].awaited)
        return;
    script_read *r = &a->reads[i];
    r->awaited = false;
    if (n < OPTIMISTIC_READ_BYTES || p[0] == '-')
        o->needs_locks = true; /* the coordinator retries, or finds the error for the client */
    else if (a->validating)
        a->has_conflict |= !validation_check_agrees(&r->seen, p);
    else
        record_reply(o, r, p, n);
    if (--a->awaited == 0 || o->needs_locks)
        schedule(o);
}

bool optimistic_awaits_vshards(const optimistic_script *o, uint32_t first, uint32_t last)
{
    for (uint32_t i = 0; o && i < o->a.n; i++)
        if (o->a.reads[i].awaited && o->a.reads[i].vshard >= first && o->a.reads[i].vshard <= last)
            return true;
    return false;
}

/* ---- a script's commands ---- */

/* Whether a read can be sent in the middle of a script, because sending it runs nothing else. */
static bool is_served_here(const nd_engine *e, uint32_t vshard)
{
    const group *g = vshard_group(e, vshard);
    return nd_routing_table_lookup(e->page, vshard).here == e->cfg.self + 1 && g->mine && !g->splitting &&
           !(e->probes && nd_store_vshard_has_cold_data(e->store, vshard)) && (!g->shared || holds_leader_lease(g));
}

static bool has_read_keys(const attempt *a, uint64_t keys_hash)
{
    for (uint32_t i = a->n; i > 0; i--)
        if (a->reads[i - 1].keys_hash == keys_hash)
            return true;
    return false;
}

/* Returns the recorded read of the command, and adds one if there is none. */
static const script_read *find_or_add_read(optimistic_script *o, const command *c, uint8_t resp)
{
    attempt *a = &o->a;
    script_read r = {
        .draw = c->row->traits & ND_TRAIT_RANDOM ? ++o->draws : 0, .vshard = (uint16_t)c->vshard, .resp = resp};
    r.is_of_script = o->e->costs->in_script;
    r.split_argc = c->row->flags & ND_CMD_SPLIT ? c->argc : 0;
    log_encode(&r.command, c->row->id, r.vshard, c->argv, c->argc);
    r.hash = nd_rowhash_key(r.command.p, (uint32_t)r.command.len) + r.draw;
    if (a->n == a->cap)
        grow_reads(a);
    uint32_t *place = find_bucket(a, &r);
    if (*place) {
        free(r.command.p);
        return &a->reads[*place - 1];
    }
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, n)) != 0; n++)
        r.keys_hash += nd_rowhash_key(c->argv[k].ptr, c->argv[k].len);
    o->time_is_stale = o->time_is_stale || (a->time_us && !has_read_keys(a, r.keys_hash));
    a->last_was_alone = !o->is_void;
    a->bytes += r.command.len;
    a->reads[a->n] = r;
    *place = ++a->n;
    o->needs_locks |= a->n == READS_MAX || a->bytes > BYTES_MAX;
    if (is_served_here(o->e, r.vshard))
        send_read(o, a->n - 1);
    return &a->reads[a->n - 1];
}

/* Returns an answered read whose reply may stand in for that of `wanted`, or NULL. The replies of a split command
 * are joined by their shape, so its guess must have as many keys. */
static const script_read *find_guess(optimistic_script *o, const script_read *wanted)
{
    const attempt *a = &o->a;
    if (++o->guesses > GUESSES_MIN + GUESSES_PER_REPLY * o->replies)
        return NULL;
    for (uint32_t i = a->answered; i > 0 && i + GUESS_DISTANCE > a->answered; i--)
        if (get16(a->reads[i - 1].command.p) == get16(wanted->command.p) && a->reads[i - 1].resp == wanted->resp &&
            a->reads[i - 1].split_argc == wanted->split_argc)
            return &a->reads[i - 1];
    return NULL;
}

static bool optimistic_run_is_void(const optimistic_script *o) { return o->is_void || o->time_is_stale; }

/* ---- the mode ---- */

static optimistic_script *running_script(const nd_engine *e) { return e->script->run.setup.state; }

/* Adds no reply if it ends the run. */
static void run_part(nd_engine *e, const command *c, nd_reply *reply)
{
    optimistic_script *o = running_script(e);
    if (c->vshard == ND_VSHARD_NONE) {
        speculate_run_as_read(e, c, reply);
        return;
    }
    const script_read *r = find_or_add_read(o, c, reply->resp);
    o->is_void |= !r->reply.len;
    if (!o->is_void) {
        o->replies++;
        o->a.answered = o->a.n;
    }
    if (!r->reply.len)
        r = find_guess(o, r);
    if (r && !o->needs_locks)
        nd_reply_raw(reply, r->reply.p, r->reply.len);
    else
        speculate_stop(e, SPECULATE_WAITS);
}

/* Runs a command, or ends the run: with SPECULATE_WAITS for a reply, and with SPECULATE_CHANGES if it needs locks. */
static nd_called run_command(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    uint32_t vshard = ND_VSHARD_NONE;
    bool several = false;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, n)) != 0; n++) {
        const uint32_t of_key = nd_vshard_of_key(&c->argv[k]);
        several |= n > 0 && of_key != vshard;
        vshard = of_key;
    }
    /* The coordinator's copy of a collection has its own order, so a cursor must always meet the same of the two. */
    if (!(c->row->flags & (ND_CMD_READ | ND_CMD_FAST)) || (c->row->traits & ND_TRAIT_CURSOR) ||
        (several && !speculate_splits_by_key(c->row, c->argc, true)) ||
        reads_unnamed_remote_keys(c->row, c->argv, c->argc, vshard)) {
        speculate_stop(e, SPECULATE_CHANGES);
    } else if (several) {
        nd_arg *own = malloc(c->argc * sizeof *own); /* `argv` may be e->argv, which a local read overwrites */
        ND_ASSERT(own);
        speculate_run_parts(e, c->row, ND_VSHARD_NONE, memcpy(own, c->argv, c->argc * sizeof *own), c->argc, reply);
        free(own);
    } else {
        run_part(e, &(command){c->row, vshard, c->argc, c->argv}, reply);
    }
    return e->script->run.end == SPECULATE_RAN ? ND_CALL_DONE : ND_CALL_ENDS;
}

static uint64_t begin_script(nd_engine *e)
{
    optimistic_script *o = running_script(e);
    return nd_mix64(o->a.seed + o->scripts++);
}

static uint64_t choose_time_us(nd_engine *e)
{
    optimistic_script *o = running_script(e);
    const int64_t latest_ms = o->s->validation.latest_ms;
    o->time_is_stale |= o->is_void && !o->a.time_us; /* the reads so far are sent only after this run */
    return speculate_repeatable_time_us(e, latest_ms > read_ms(e) ? latest_ms : read_ms(e), &o->a.time_us, o->scripts);
}

static bool is_final(const nd_engine *e) { return !optimistic_run_is_void(running_script(e)); }

static const script_mode OPTIMISTIC = {.begin_script = begin_script,
                                       .choose_time_us = choose_time_us,
                                       .run_call = run_command,
                                       .run_queued = run_command,
                                       .list_keys = keyspace_reply_from_prefetch,
                                       .run_part = run_part,
                                       .is_final = is_final,
                                       .loads_its_vshard = true};

/* ---- attempts ---- */

static void begin_attempt(optimistic_script *o)
{
    clear_attempt(&o->a);
    o->a.seed = random_seed_for_read(o->e);
    const bool is_local = !o->e->shared_n;
    validation_begin(&o->s->validation, is_local, is_local ? nd_clock_ns(CLOCK_MONOTONIC) : o->a.seed);
}

static void swap_called_commands(optimistic_script *o)
{
    const list own = o->called;
    o->called = o->e->script->run.called;
    o->e->script->run.called = own;
}

/* Keeps the result of a complete run, and sends the second reads. If one read was made after all others, at the
 * latest time, and they are unchanged afterwards, the script takes effect at that read. */
static void begin_validation(optimistic_script *o)
{
    ND_ASSERT(!o->a.awaited && !o->a.validating && !o->needs_locks);
    attempt *a = &o->a;
    const nd_reply *answer = &o->e->script->run.answer;
    o->s->reply.len = 0;
    bytes_add(&o->s->reply, answer->buf, answer->len);
    swap_called_commands(o);
    a->validating = true;
    const validation *v = &o->s->validation;
    const bool skips_last = a->last_was_alone && !a->time_us && a->reads[a->n - 1].seen.now_ms == v->latest_ms;
    const uint32_t n = validation_needs_checks(v) ? a->n - skips_last : 0;
    for (uint32_t i = 0; i < n; i++)
        send_read(o, i);
}

static void run_once(optimistic_script *o)
{
    ND_ASSERT(!o->a.awaited && !o->a.validating);
    nd_engine *e = o->e;
    attempt *a = &o->a;
    const uint64_t busy_ns = e->busy_ns;
    const uint32_t known = a->answered = a->n;
    o->scripts = o->replies = o->guesses = o->draws = 0;
    o->is_void = o->time_is_stale = false;
    const costs_attempt costs = costs_begin_attempt(e);
    ND_ASSERT(!nd_store_has_savepoint(e->store)); /* the rows hold no speculative writes */
    e->script->run.called.n = 0;
    script_run_in_mode(e, &(run_setup){.mode = &OPTIMISTIC,
                                       .state = o,
                                       .call = o->call,
                                       .ask = &o->s->ask,
                                       .to = &o->s->to,
                                       .now_ms = read_ms(e),
                                       .operations_max = &a->operations_max});
    o->busy_ns += e->busy_ns - busy_ns;
    o->needs_locks |= e->script->run.end != SPECULATE_RAN && !o->is_void;
    costs_end_attempt(e, costs, !o->needs_locks); /* the reads of a void run are recorded, and not repeated */
    if (!o->needs_locks && !optimistic_run_is_void(o)) {
        begin_validation(o);
        return;
    }
    if (o->time_is_stale)
        a->time_us = 0;
    o->needs_locks |= ++a->runs == RUNS_MAX || o->busy_ns > BUSY_NS_MAX;
    for (uint32_t i = known; i < a->n && !o->needs_locks; i++)
        if (!a->reads[i].sent)
            send_read(o, i);
}

static void submit_with_locks(optimistic_script *o)
{
    record_outcome(o, false);
    coordinator_submit_with_locks(o->e, &o->s->ask, true, &o->s->to);
}

static void reply_to_client(optimistic_script *o)
{
    ND_ASSERT(o->a.validating && !o->a.awaited && !o->a.has_conflict);
    record_outcome(o, true);
    swap_called_commands(o);
    speculate_update_commandstats(o->e);
    deliver_reply(o->e, &o->s->to, o->s->reply.p, o->s->reply.len);
}

/* Returns true if the script has been answered or passed on, and false if it waits for replies. */
static bool advance_script(optimistic_script *o)
{
    txn_progress_renew(o->e, &o->s->to, &o->s->began_ms, dist_txn_now(o->e));
    while (!o->needs_locks) {
        if (o->a.awaited || o->e->fatal) {
            o->has_waited = true;
            o->is_due = false;
            return false;
        }
        if (!o->a.validating) {
            run_once(o);
        } else if (o->a.has_conflict) {
            o->needs_locks = ++o->s->tries == OPTIMISTIC_TRIES;
            begin_attempt(o);
        } else {
            reply_to_client(o);
            return true;
        }
    }
    submit_with_locks(o);
    return true;
}

void optimistic_advance(nd_engine *e)
{
    list *due = &e->coordinator->due_scripts;
    const uint64_t busy_ns = e->busy_ns;
    uint32_t i = 0;
    for (; i < due->n && !e->fatal && e->busy_ns - busy_ns < RUN_NS; i++) {
        dist_txn *s = dist_txn_find(e, due->v[i]);
        if (s && s->optimistic && advance_script(s->optimistic)) {
            optimistic_free(s);
            dist_txn_forget(e, s);
        }
    }
    due->n -= i;
    if (due->n)
        memmove(due->v, due->v + i, due->n * sizeof *due->v);
}

bool optimistic_admits_request(nd_engine *e, const txn_request *ask, list *histories)
{
    const char *error;
    command c;
    for (size_t at = 0; next_command(e, ask, &at, &c);) {
        if (!is_script(&c))
            continue;
        const nd_script *script = script_vm(e) ? nd_vm_compile(script_vm(e), &c.argv[3], &error) : NULL;
        if (!script || !optimistic_admits_call(e, script))
            return false;
        list_push(histories, history_index(script));
    }
    return true;
}

void optimistic_submit(nd_engine *e, const txn_request *ask, list *histories, const dest *to)
{
    script_call call;
    command c;
    ND_ASSERT(!ask->watches.len && histories->n > 0);
    optimistic_script *o = malloc(sizeof *o);
    ND_ASSERT(o);
    *o = (optimistic_script){.e = e, .s = dist_txn_begin(e, ask, false, to), .histories = *histories};
    *histories = (list){0};
    o->s->optimistic = o;
    if (ask->single && next_command(e, ask, &(size_t){0}, &c) && !call_decode(e, c.argv, c.argc, &call)) {
        o->call = call_copy(&call);
        call_release_references(&call);
    }
    begin_attempt(o);
    schedule(o);
}

void optimistic_free(dist_txn *s)
{
    optimistic_script *o = s->optimistic;
    s->optimistic = NULL;
    if (!o)
        return;
    if (o->call)
        call_free(o->call);
    clear_attempt(&o->a);
    free(o->histories.v);
    free(o->called.v);
    free(o);
}
