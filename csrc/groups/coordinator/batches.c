/* batches.c: see batches.h. */
#include "groups/coordinator/batches.h"

#include "base/slot.h"
#include "clients/progress.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/coordinator/intake.h"
#include "groups/queues/questions.h"
#include "groups/rows/run.h"
#include "groups/scripts/call.h"
#include "groups/scripts/distributed.h"
#include "groups/scripts/history.h"
#include "groups/scripts/large_results.h"
#include "groups/txn/commit_record.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/locks.h"

#define MEMBERS_MAX 512
#define PREFETCH_BYTES_MAX 2048
#define GATHER_MS 10               /* a batch whose locks take longer no longer holds back unrelated transactions */
#define GATHER_MEMBERS_PER_MS 4    /* a large batch gets more time, since its locks need more CPU time */
#define BATCH_BYTES_MAX 1048576    /* a member that is larger forms a batch of its own */
#define TIME_COMMAND_BYTES 48      /* at least the size of the command that begins a slice, with one member */
#define CONDITIONAL_VSHARDS_MAX 64 /* each conditional lock looks through its group's pending writes */
#define JUDGED_AFTER_CONFLICT SIMULATED_OR(1, 32) /* batches, after a failed watch or a void lock */

/* ---- members ---- */

static void prefetch_bytes(const void *p, size_t n)
{
    for (size_t at = 0; at < n && at < PREFETCH_BYTES_MAX; at += ND_CACHE_LINE)
        __builtin_prefetch((const char *)p + at);
}

static void prefetch_member(const batch_member *m) { prefetch_bytes(m, m ? sizeof *m : 0); }

static void allocate_shares(nd_engine *e, batch_member *m, uint32_t n)
{
    m->n_shares = n;
    m->shares = nd_slab_alloc(&e->coordinator->members, (n + 1) * sizeof *m->shares); /* n may be 0 */
    ND_ASSERT(m->shares);
}

static void free_member(nd_engine *e, batch_member *m)
{
    e->gathered_bytes -= m->held_bytes;
    if (m->call)
        call_free(m->call);
    large_results_free(e, m->large);
    free(m->found.p);
    if (m->shares)
        nd_slab_free(&e->coordinator->members, m->shares, (m->n_shares + 1) * sizeof *m->shares);
    free(m->encoded_shares.p);
    free(m->reply.p);
    cluster_gathering_count_end(&e->coordinator->queue.cluster_gathering, e->now_us);
    nd_slab_free(&e->coordinator->members, m, m->allocated);
}

static void free_members(nd_engine *e, batch_member *m)
{
    for (batch_member *next; m; m = next) {
        next = m->next;
        free_member(e, m);
    }
}

static void reply_to_member(nd_engine *e, batch_member *m, const uint8_t *p, size_t n)
{
    ND_ASSERT(!m->answered && e->pending > 0);
    m->answered = true;
    e->pending--;
    deliver_reply(e, &m->to, p, n);
}

static void fail_batch_member(nd_engine *e, batch_member *m, const char *error)
{
    e->reply.len = 0;
    nd_reply_error(&e->reply, error);
    reply_to_member(e, m, e->reply.buf, e->reply.len);
}

static bool is_past_deadline(const nd_engine *e, const batch_member *m)
{
    return dist_txn_now(e) >= dist_txn_deadline(e, m->began_ms);
}

/* Lets the clients of a batch time out if it has stopped progressing, as when a group is down after the commit. */
static void end_grace_period_if_stalled(nd_engine *e, txn_batch *b)
{
    for (batch_member *m = b->first; m; m = m->next)
        if (m->renewed_ms && !m->answered && is_past_deadline(e, m)) {
            m->renewed_ms = 0;
            progress_send(e, &m->to, PROGRESS_MADE);
        }
}

/* Gives a move its two shares, whose commands are known only under the locks. Returns false for any other member. */
static bool try_divide_element_move(nd_engine *e, batch_member *m)
{
    command c;
    size_t at = 0;
    if (!m->ask.single || !next_command(e, &m->ask, &at, &c) || !needs_workspace(&c))
        return false;
    m->is_move = element_move_parse(&c, &m->move);
    m->needs_space = (c.row->flags & ND_CMD_DENYOOM) != 0;
    m->size = m->ask.commands.len;
    ND_ASSERT(m->is_move);
    allocate_shares(e, m, 2);
    m->shares[0] = (member_share){.vshard = (uint16_t)nd_vshard_of_key(&m->move.from)};
    m->shares[1] = (member_share){.vshard = (uint16_t)nd_vshard_of_key(&m->move.to)};
    return true;
}

static void divide_member(nd_engine *e, batch_member *m)
{
    if (!m->ask.divided && try_divide_element_move(e, m))
        return;
    if (!m->ask.divided && !shares_divide(e, &m->ask, TXN_BYTES_MAX, &m->encoded_shares)) {
        m->size = TXN_BYTES_MAX + 1;
        return;
    }
    const nd_arg encoded = m->ask.divided ? m->ask.commands : bytes_view(&m->encoded_shares);
    allocate_shares(e, m, shares_count(&encoded));
    shares_decode(&encoded, m->shares);
    m->needs_space = shares_need_space(&encoded);
}

static batch_member *batch_member_from_commands(nd_engine *e, const txn_request *ask, bool writes, const dest *to)
{
    batch_member *m = batch_member_new(e, ask, to);
    m->writes = writes;
    divide_member(e, m);
    for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++) {
        bit_set(m->vshards.bits, h->vshard);
        m->size += h->encoded.len;
    }
    batch_member_add_watched_vshards(m);
    m->size += vshards_count(&m->vshards) * (size_t)(PART_HEADER + TIME_COMMAND_BYTES);
    return m;
}

static void conflict_set_add(batch_uses *u, const batch_member *m)
{
    vshards_join(&u->vshards, &m->vshards);
    u->finds_keys |= m->finds_keys;
}

static bool conflicts_with(const batch_uses *u, const batch_member *m)
{
    return vshards_intersect(&u->vshards, &m->vshards) || (u->finds_keys && m->finds_keys);
}

/* ---- the queue ---- */

void txn_batches_enqueue(nd_engine *e, const txn_request *ask, bool writes, const dest *to)
{
    batch_member *m = batch_member_from_commands(e, ask, writes, to);
    ND_ASSERT(m->size > 0);
    if (m->size <= TXN_BYTES_MAX) {
        txn_batches_add(e, m);
        return;
    }
    deliver_error(e, to, DIST_TXN_TOO_LARGE);
    free_member(e, m);
}

/* Puts a list of members at the front of the queue. */
static void requeue_at_front(nd_engine *e, batch_member *first)
{
    batch_queue *q = &e->coordinator->queue;
    batch_member *last = first;
    e->coordinator->due = true;
    q->front.last = NULL;
    if (!first)
        return;
    while (last->next)
        last = last->next;
    last->next = q->first;
    q->last = q->first ? q->last : last;
    q->first = first;
}

static batch_member *detach_list(batch_member **first)
{
    batch_member *m = *first;
    *first = NULL;
    return m;
}

void txn_batches_forward(nd_engine *e)
{
    e->coordinator->queue.front.last = NULL;
    for (batch_member *m = detach_list(&e->coordinator->queue.first), *next; m; m = next) {
        next = m->next;
        e->pending--;
        const nd_arg found = bytes_view(&m->found);
        if (deadline_is_overdue(e, &m->to))
            deliver_error(e, &m->to, e->texts[ND_TEXT_DEPOSED]);
        else if (m->call)
            coordinator_submit_script(e, m->call, m->found.p ? &found : NULL, &m->to);
        else
            coordinator_submit(e, &m->ask, m->writes, &m->to);
        free_member(e, m);
    }
}

void txn_batches_free(nd_engine *e) { free_members(e, detach_list(&e->coordinator->queue.first)); }

void txn_batch_free(nd_engine *e, txn_batch *b)
{
    if (b)
        free_members(e, b->first);
    free(b);
}

/* ---- starting a batch ---- */

static bool needs_unresponsive_group(const nd_engine *e, const batch_member *m)
{
    return vshards_intersect(&e->coordinator->queue.troubled, &m->vshards);
}

/* Whether the script is expected to be quick, and to need nothing but its declared keys. */
static bool may_join_unrelated_scripts(const batch_member *m)
{
    const script_history *h = m->history;
    return m->mixes_left && !h->undeclared && !h->unpredicted && !h->disruptive;
}

/* Whether `m` may join a batch that has members. The results of a slice have one RESP version. */
static bool fits_in_batch(const nd_engine *e, const txn_batch *b, const batch_member *m)
{
    const batch_member *first = b->first;
    if (b->n == MEMBERS_MAX || first->alone || m->alone || first->is_script != m->is_script ||
        needs_unresponsive_group(e, first) != needs_unresponsive_group(e, m))
        return false;
    if (!m->is_script)
        return first->to.resp == m->to.resp;
    return (b->mixes && m->mixes) || (!b->has_unrelated && conflicts_with(&b->uses, m));
}

/* Whether the member waits for its own transfers or for something `slow`. */
static bool waits_for_slow_work(nd_engine *e, const batch_uses *slow, batch_member *m)
{
    if (!large_results_are_staging(m->large) && !conflicts_with(slow, m))
        return false;
    batch_member_renew_deadline(e, m, false);
    return true;
}

static bool is_logging_early_record(const dist_txn *s)
{
    return s->phase == PHASE_LOGGING && !s->answered && !s->batch->judged;
}

static uint64_t gather_ms(const txn_batch *b) { return GATHER_MS + b->n / GATHER_MEMBERS_PER_MS; }

static bool may_gather(const nd_engine *e)
{
    return !e->shared_n || cluster_gathering_is_on(&e->coordinator->queue.cluster_gathering, dist_txn_now(e)) ||
           DISTURBS("cluster-gathers");
}

/* Whether unrelated commands should wait for this batch's locks, and then share the appends of its slices. Started at
 * once, each would cost the workers further syncs. */
static bool should_delay_unrelated_commands(const nd_engine *e, const dist_txn *s)
{
    const uint64_t until_ms = s->batch->started_ms + gather_ms(s->batch);
    return is_logging_early_record(s) && dist_txn_now(e) < until_ms && may_gather(e);
}

/* Returns the link to the first member that is not known to be blocked. */
static batch_member **skip_blocked_members(batch_queue *q, const batch_uses *busy, bool takes_commands)
{
    blocked_members *front = &q->front;
    if (!front->last || front->takes_commands != takes_commands || front->busy.finds_keys != busy->finds_keys ||
        memcmp(&front->busy.vshards, &busy->vshards, sizeof busy->vshards) != 0)
        *front = (blocked_members){.busy = *busy, .blocked = *busy, .takes_commands = takes_commands};
    return front->last ? &front->last->next : &q->first;
}

/* Dequeues into `b` the first member that is not blocked, and the later ones that fit. A member is blocked by what is
 * `busy`, and by earlier members that are blocked; so it waits for a bounded number of batches. */
static void dequeue_members(nd_engine *e, const batch_uses *busy, const batch_uses *slow, bool takes_scripts,
                            bool takes_commands, txn_batch *b)
{
    batch_queue *q = &e->coordinator->queue;
    batch_member **link = skip_blocked_members(q, busy, takes_commands), **front_end = link;
    batch_uses blocked = q->front.blocked, skipped_scripts = {0};
    batch_member **end = &b->first;
    size_t total = 0;
    q->last = q->front.last;
    for (batch_member *m; (m = *link);) {
        prefetch_member(m->next);
        m->finds_keys = m->history && m->history->undeclared && !m->alone && !needs_unresponsive_group(e, m);
        m->mixes = may_join_unrelated_scripts(m);
        if (vshards_intersect(&q->away, &m->vshards) || waits_for_slow_work(e, slow, m)) {
            q->last = m;
            link = &m->next;
            continue;
        }
        const size_t size = m->size + m->ask.watches.len;
        const bool waits = conflicts_with(&blocked, m) || !(m->is_script || takes_commands);
        const bool follows = m->is_script && (!takes_scripts || conflicts_with(&skipped_scripts, m));
        if (waits || follows || (b->first && (total + size > BATCH_BYTES_MAX || !fits_in_batch(e, b, m)))) {
            if (waits || m->is_script)
                conflict_set_add(waits ? &blocked : &skipped_scripts, m);
            if (waits && link == front_end) {
                conflict_set_add(&q->front.blocked, m);
                q->front.last = m;
                front_end = &m->next;
            }
            q->last = m;
            link = &m->next;
            continue;
        }
        if (!may_log_request(e, &m->to) || (m->to.tag && deadline_is_overdue(e, &m->to))) {
            *link = m->next;
            e->pending--;
            forward_reply_leadership_lost(e, &m->to);
            free_member(e, m);
            continue;
        }
        b->has_unrelated |= b->first && m->is_script && !conflicts_with(&b->uses, m);
        b->mixes = m->mixes && (b->mixes || !b->first);
        *link = m->next;
        m->next = NULL;
        *end = m;
        end = &m->next;
        total += size;
        b->n++;
        conflict_set_add(&b->uses, m);
    }
}

/* Tells the member's shares their participants, and adds their keys to the locks. */
static void assign_shares(dist_txn *s, const uint16_t places[ND_VSHARDS], batch_member *m)
{
    for (member_share *h = m->shares; h < m->shares + m->n_shares; h++) {
        h->part = places[h->vshard];
        share_add_keys_to_lock(h, &s->parts[h->part].keys);
    }
    if (m->is_move) {
        requested_keys_add(&s->parts[m->shares[0].part].keys, &m->move.from, true);
        requested_keys_add(&s->parts[m->shares[1].part].keys, &m->move.to, true);
    }
}

static void prepare_command_batch(nd_engine *e, dist_txn *s, bool has_conditions)
{
    const txn_batch *b = s->batch;
    uint16_t places[ND_VSHARDS];
    participants_reserve(e, s, vshards_count(&b->uses.vshards));
    for (uint32_t v = 0; vshards_find_next(&b->uses.vshards, &v); v++) {
        places[v] = (uint16_t)s->n;
        participant_new(s, v);
    }
    for (batch_member *m = b->first; m; m = m->next) {
        if (m->next)
            prefetch_bytes(m->next + 1, m->next->held_bytes);
        assign_shares(s, places, m);
    }
    s->lacks_time = !b->judged;
    s->by_key = true;
    if (has_conditions)
        txn_batch_request_conditions(e, s);
    if (!b->judged)
        commit_record_from_shares(e, s);
}

/* Whether a batch that has conditions saves a round by a conditional commit record. */
static bool chooses_conditional_record(nd_engine *e, const txn_batch *b)
{
    uint32_t *judged_left = &e->coordinator->queue.judged_left;
    if (!e->groups[0].shared || vshards_count(&b->uses.vshards) > CONDITIONAL_VSHARDS_MAX)
        return false;
    if (*judged_left) {
        --*judged_left;
        return false;
    }
    return txn_batch_depends_only_on_watches(b);
}

static const txn_batch *begin_batch(nd_engine *e, const txn_batch *taken)
{
    ND_ASSERT(taken->n > 0 && taken->n <= MEMBERS_MAX);
    ND_ASSERT(taken->n == 1 || !taken->first->alone);
    const batch_member *first = taken->first;
    dist_txn *s = dist_txn_begin(e, &(txn_request){0}, true, &(dest){0});
    txn_batch *b = s->batch = malloc(sizeof *b);
    ND_ASSERT(b);
    *b = *taken;
    s->to = (dest){.conn = CONN_CALL | s->id,
                   .gen = e->life,
                   .seq = call_seq(0, ASK_BATCH, 0),
                   .src = SRC_LOCAL,
                   .resp = first->to.resp};
    b->troubled = needs_unresponsive_group(e, first);
    b->started_ms = dist_txn_now(e);
    s->began_ms = first->began_ms;
    for (const batch_member *m = first; m; m = m->next) {
        ND_ASSERT(m->is_script == first->is_script && !m->answered);
        b->judged |= m->is_script || m->is_move || m->ask.watches.len;
        s->needs_space |= m->needs_space;
        s->began_ms = m->began_ms < s->began_ms ? m->began_ms : s->began_ms;
    }
    const bool has_conditions = b->judged;
    b->judged = has_conditions && !chooses_conditional_record(e, b);
    s->is_conditional = !b->judged;
    if (first->is_script)
        distributed_begin_script_batch(e, s);
    else
        prepare_command_batch(e, s, has_conditions);
    dist_txn_submit_to_sequencer(e, s);
    return b;
}

/* ---- replies ---- */

static void reply_to_element_move(nd_engine *e, const dist_txn *s, batch_member *m)
{
    ND_ASSERT(m->n_shares == 2);
    char text[DAMAGE_TEXT_BYTES];
    for (uint32_t i = 0; i < 2; i++) {
        participant peek = s->parts[m->shares[i].part];
        if (!m->shares[i].commands || !peek.applied)
            continue;
        const nd_arg result = next_result(&peek);
        if (result_is_refusal(&result)) {
            log_refused_write(e, peek.vshard, i ? &m->move.to : &m->move.from);
            fail_batch_member(e, m, report_partial_commit(e, &result, text));
            return;
        }
    }
    reply_to_member(e, m, m->reply.p, m->reply.len);
}

/* Moves the participants' cursors past the member's results. Appends these to `out`, unless that is NULL. */
static void deal_results(const nd_engine *e, dist_txn *s, const batch_member *m, bytes *out)
{
    static const char left_out[] = "-" TXN_LEFT_OUT "\r\n";
    const size_t most = max_reply_size(e) < RESULTS_BYTES_MAX ? max_reply_size(e) : RESULTS_BYTES_MAX;
    for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++)
        for (uint32_t k = 0; k < h->commands && s->parts[h->part].applied; k++) {
            nd_arg result = next_result(&s->parts[h->part]);
            if (!out)
                continue;
            if (out->len + result.len > most && result.len >= sizeof left_out)
                result = text_arg(left_out);
            args_put(bytes_reserve(out, 4 + result.len), &result, 1);
            out->len += 4 + result.len;
        }
}

/* Answers a member from the results at the participants' cursors, and moves the cursors past them. */
static void answer_from_results(nd_engine *e, dist_txn *s, batch_member *m)
{
    bytes *results = &e->coordinator->results;
    bool lost = false;
    for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++) {
        lost |= !s->parts[h->part].applied;
        __builtin_prefetch(s->parts[h->part].results.p);
    }
    bytes_add(results, &(uint8_t){SHARE_RESULTS}, 1);
    deal_results(e, s, m, lost ? NULL : results);
    if (lost && m->writes) {
        fail_batch_member(e, m, e->texts[ND_TEXT_UNKNOWN]);
    } else if (lost) {
        m->answered = true; /* its copy takes its place in e->pending */
        requeue_at_front(e, batch_member_from_commands(e, &m->ask, false, &m->to));
    } else if (m->ask.divided) {
        reply_to_member(e, m, results->p, results->len);
    } else {
        const nd_arg dealt = bytes_view(results);
        shares_merge_results(e, &m->ask, &dealt, &m->to);
        reply_to_member(e, m, e->reply.buf, e->reply.len);
    }
    scratch_clear(results);
}

/* Answers all members or, unless `all` is set, those whose participants have applied their slices. */
static void reply_to_batch_members(nd_engine *e, dist_txn *s, bool all)
{
    for (uint32_t i = 0; i < s->n; i++)
        s->parts[i].at = 0;
    for (batch_member *m = s->batch->first; m && !e->fatal; m = m->next) {
        bool ready = !m->answered;
        if (m->next) {
            prefetch_bytes(m->next->shares, m->next->n_shares * sizeof *m->shares);
            prefetch_member(m->next->next);
        }
        for (const member_share *h = m->shares; h < m->shares + m->n_shares && !all; h++)
            ready &= s->parts[h->part].applied;
        if (ready && !m->is_move) {
            answer_from_results(e, s, m);
            continue;
        }
        if (ready)
            reply_to_element_move(e, s, m);
        deal_results(e, s, m, NULL);
    }
}

/* Delays the next round for the clients of a finished batch, if another batch is about to begin that round. */
static void wait_for_answered_clients(nd_engine *e, const txn_batch *finished)
{
    coordinator *all = e->coordinator;
    gathering *g = &all->queue.gathering;
    bool has_successor = false;
    if (!may_gather(e) || !e->polled || finished->judged)
        return;
    for (uint32_t i = 0; i < all->cap && !has_successor; i++)
        has_successor = all->v[i] && all->v[i]->batch && is_logging_early_record(all->v[i]);
    if (has_successor)
        e->m->gathering_waits += gathering_begin(g, e->now_us, finished->n);
    nd_sequencer_delay_slices(all->sequencer, g->until_us != 0);
}

void txn_batch_finish(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(dist_txn_batches_commands(s));
    const uint64_t took_ms = dist_txn_now(e) - s->batch->started_ms;
    if (took_ms > 2 * gather_ms(s->batch))
        cluster_gathering_note_slow_batch(&e->coordinator->queue.cluster_gathering, dist_txn_now(e), took_ms);
    wait_for_answered_clients(e, s->batch);
    reply_to_batch_members(e, s, true);
    free_members(e, detach_list(&s->batch->first));
    dist_txn_mark_answered(e, s);
    e->coordinator->due = true;
}

void txn_batch_decide_commits(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(dist_txn_batches_commands(s));
    batch_member *rejected, *deferred;
    txn_batch_check_conditions(e, s, &rejected, &deferred);
    requeue_at_front(e, deferred);
    if (rejected)
        e->coordinator->queue.judged_left = JUDGED_AFTER_CONFLICT;
    for (batch_member *m = rejected; m; m = m->next)
        reply_to_member(e, m, m->reply.p, m->reply.len);
    free_members(e, rejected);
    if (!commit_record_from_shares(e, s))
        txn_batch_finish(e, s);
}

/* ---- failures ---- */

void txn_batch_on_void_lock(nd_engine *e, txn_batch *b)
{
    MARK("lock-is-void");
    b->dissolved = true;
    for (batch_member *m = b->first; m; m = m->next)
        m->met_void_lock = true;
    e->coordinator->queue.judged_left = JUDGED_AFTER_CONFLICT;
}

/* Queues members that have not committed again, and refuses those whose deadline has passed. */
static void requeue_uncommitted_members(nd_engine *e, batch_member *first)
{
    batch_member *late = NULL;
    for (batch_member **link = &first, *m; (m = *link);) {
        if (!is_past_deadline(e, m)) {
            link = &m->next;
            continue;
        }
        *link = m->next;
        m->next = late;
        late = m;
    }
    requeue_at_front(e, first);
    for (batch_member *m = late; m; m = m->next)
        fail_batch_member(e, m, e->texts[ND_TEXT_TRYAGAIN]);
    free_members(e, late);
}

/* Takes the scripts that did not run out of the batch, and queues them again. */
static void requeue_unrun_scripts(nd_engine *e, txn_batch *b)
{
    batch_member *unrun = NULL, **end = &unrun, **link = &b->first;
    for (batch_member *m; (m = *link) != b->left;) {
        if (m->deferred) {
            *link = m->next;
            *end = m;
            end = &m->next;
        } else {
            link = &m->next;
        }
    }
    *link = NULL;
    *end = detach_list(&b->left);
    requeue_at_front(e, unrun);
}

/* Whether the participant has applied its slice, and is not known to have refused a write. */
static bool has_applied_without_errors(const participant *p)
{
    for (participant peek = {.results = p->results}; p->applied && peek.at < peek.results.len;) {
        const nd_arg result = next_result(&peek);
        if (result_is_refusal(&result))
            return false;
    }
    return p->applied || p->lost;
}

/* Answers the committed scripts that need nothing more from the rest of their batch. Messages are published only at its
 * end, in the scripts' order. */
static void reply_to_finished_scripts(nd_engine *e, dist_txn *s)
{
    vshard_bits unfinished = {0};
    requeue_unrun_scripts(e, s->batch);
    for (const participant *p = s->parts; p < s->parts + s->n; p++)
        if (!has_applied_without_errors(p))
            bit_set(unfinished.bits, p->vshard);
    for (batch_member *m = s->batch->first; m; m = m->next)
        if (!m->answered && !m->publishes && !vshards_intersect(&unfinished, &m->vshards))
            reply_to_member(e, m, m->reply.p, m->reply.len);
}

/* Answers the members of a committed batch whose own participants have applied their slices. */
static void reply_to_finished_members(nd_engine *e, dist_txn *s)
{
    if (s->scripts)
        reply_to_finished_scripts(e, s);
    else
        reply_to_batch_members(e, s, false);
}

void txn_batch_ended(nd_engine *e, dist_txn *s, const uint8_t *result, size_t n)
{
    txn_batch *b = s->batch;
    const bool failed = n == 0 || result[0] != '+';
    requeue_unrun_scripts(e, b);
    if (failed && s->phase == PHASE_APPLYING && b->has_unrelated)
        reply_to_finished_scripts(e, s);
    batch_member *first = detach_list(&b->first);
    if (failed && (b->n > 1 || b->dissolved) && s->phase != PHASE_APPLYING) { /* nothing was committed */
        for (batch_member *m = first; m; m = m->next)
            m->alone |= s->error[0] || (m->is_script && !b->dissolved);
        requeue_uncommitted_members(e, first);
        return;
    }
    for (batch_member *m = first; m; m = m->next)
        if (!m->answered)
            reply_to_member(e, m, failed ? result : m->reply.p, failed ? n : m->reply.len);
    free_members(e, first);
    if (!failed)
        distributed_publish_messages(e, s->scripts);
}

/* The successor is asked what became of it. Another node does that itself, when it gets UNKNOWN. */
static void leave_member_in_doubt(nd_engine *e, const dist_txn *s, batch_member *m)
{
    if (!m->own_tag) {
        fail_batch_member(e, m, e->texts[ND_TEXT_UNKNOWN]);
        return;
    }
    m->answered = true;
    e->pending--;
    coordinator_ask_successor(e, m, &(doubtful_write){m->own_tag, s->listed_us});
}

void txn_batch_on_coordinator_resign(nd_engine *e, dist_txn *s)
{
    batch_member *again = NULL, **end = &again;
    requeue_unrun_scripts(e, s->batch);
    if (s->phase == PHASE_APPLYING && !s->answered)
        reply_to_finished_members(e, s);
    for (batch_member *m = detach_list(&s->batch->first), *next; m; m = next) {
        next = m->next;
        m->next = NULL;
        if (!m->answered && m->writes && dist_txn_may_commit(s))
            leave_member_in_doubt(e, s, m);
        if (m->answered) {
            free_member(e, m);
            continue;
        }
        *end = m;
        end = &m->next;
    }
    requeue_at_front(e, again);
}

static bool is_acquiring_locks(const dist_txn *s)
{
    return s && dist_txn_is_sequenced(s) && !s->answered && s->phase != PHASE_APPLYING;
}

/* Collects the vShards of the groups that leave a lock request unanswered. If there are any, adds the vShards of the
 * slow transactions outside batches, which probably wait for those groups and block whatever shares a vShard. */
static void find_unresponsive_groups(nd_engine *e, vshard_bits *troubled)
{
    const coordinator *all = e->coordinator;
    const uint64_t now_ms = dist_txn_now(e), timeout_ms = nd_sequencer_lock_timeout_ms(all->sequencer);
    vshard_bits slow = {0};
    bool any = false;
    *troubled = slow;
    for (uint32_t i = 0; i < all->cap; i++) {
        const dist_txn *s = all->v[i];
        for (uint32_t k = 0; s && (s->batch || s->began_ms + ND_HOLD_MS <= now_ms) && k < s->n; k++) {
            const participant *p = &s->parts[k];
            if (!s->batch && is_acquiring_locks(s))
                bit_set(slow.bits, p->vshard);
            if (!p->asked_ms || p->asked_ms + timeout_ms > now_ms || bit_is_set(troubled->bits, p->vshard))
                continue;
            const group *g = vshard_group(e, p->vshard);
            for (uint32_t v = g->first; v <= g->last; v++)
                bit_set(troubled->bits, v);
            any = true;
        }
    }
    if (any)
        vshards_join(troubled, &slow);
}

/* Collects the vShards that have not answered an attempt which was given up. The sequencer repeats the release of their
 * locks until they do, so their return is noticed. A former coordinator's transaction cannot be given up, so while it
 * waits for a lock, all vShards that it still needs count as away. */
static void find_vshards_away(nd_engine *e, vshard_bits *away)
{
    const coordinator *all = e->coordinator;
    const uint64_t now_ms = dist_txn_now(e), timeout_ms = nd_sequencer_lock_timeout_ms(all->sequencer);
    *away = (vshard_bits){0};
    for (uint32_t i = 0; i < all->cap; i++) {
        const dist_txn *s = all->v[i];
        if (!s)
            continue;
        vshard_bits silent = {0};
        for (const participant *p = s->parts; p < s->parts + s->n; p++)
            if (p->asked_ms && p->asked_ms + timeout_ms <= now_ms)
                bit_set(silent.bits, p->vshard);
        const bool waits = vshards_count(&silent) > 0;
        if (s->batch)
            s->batch->stranded = waits && nd_sequencer_is_releasing(all->sequencer, s->id);
        if (s->batch && s->batch->stranded)
            vshards_join(away, &silent);
        else if (waits)
            nd_sequencer_add_inherited_vshards(all->sequencer, s->id, away->bits);
    }
}

static void dissolve_batch(nd_engine *e, dist_txn *s)
{
    s->batch->dissolved = true;
    if (nd_sequencer_try_abort_txn(e->coordinator->sequencer, s->id))
        dist_txn_fail(e, s, e->texts[ND_TEXT_TRYAGAIN]);
}

/* Whether the batch has not begun, and needs a vShard that is away. It would hold back others on all its vShards. */
static bool waits_behind_outage(const nd_engine *e, const dist_txn *s)
{
    return vshards_intersect(&e->coordinator->queue.away, &s->batch->uses.vshards) &&
           nd_sequencer_is_waiting(e->coordinator->sequencer, s->id);
}

/* Gives up a batch in which some members wait only because others need a group that does not answer. */
static void dissolve_batch_if_partly_blocked(nd_engine *e, dist_txn *s)
{
    txn_batch *b = s->batch;
    bool some = false, all = true;
    for (const batch_member *m = b->first; m; m = m->next) {
        some |= needs_unresponsive_group(e, m);
        all &= needs_unresponsive_group(e, m);
    }
    if (b->troubled || !some)
        return;
    b->troubled = all;
    b->uses.finds_keys = false;
    if (!all)
        dissolve_batch(e, s);
}

static void check_stalled_batches(nd_engine *e)
{
    coordinator *all = e->coordinator;
    list batches = {0}; /* their ids, as replies may start transactions and so rebuild the table */
    find_unresponsive_groups(e, &all->queue.troubled);
    find_vshards_away(e, &all->queue.away);
    for (uint32_t i = 0; i < all->cap; i++)
        if (all->v[i] && all->v[i]->batch && !all->v[i]->answered)
            list_push(&batches, all->v[i]->id);
    for (uint32_t i = 0; i < batches.n; i++) {
        dist_txn *s = dist_txn_find(e, batches.v[i]);
        end_grace_period_if_stalled(e, s->batch);
        if (waits_behind_outage(e, s))
            dissolve_batch(e, s);
        else if (s->phase != PHASE_APPLYING)
            dissolve_batch_if_partly_blocked(e, s);
        else
            reply_to_finished_members(e, s);
    }
    free(batches.v);
    requeue_uncommitted_members(e, detach_list(&all->queue.first));
}

static void conflict_set_merge(batch_uses *to, const batch_uses *from)
{
    vshards_join(&to->vshards, &from->vshards);
    to->finds_keys |= from->finds_keys;
}

void txn_batches_start(nd_engine *e)
{
    coordinator *all = e->coordinator;
    batch_uses busy = {0}, slow = {0};
    if (all->queue.ticked)
        check_stalled_batches(e);
    all->queue.ticked = false;
    const bool takes_scripts = distributed_trim_key_cache(e);
    bool takes_commands = true;
    for (uint32_t i = 0; all->queue.first && i < all->cap; i++) {
        const dist_txn *s = all->v[i];
        /* A committed batch blocks others only if some of its scripts ran out of time, and so must go first. */
        const bool blocks = s && s->batch && (is_acquiring_locks(s) || s->batch->left);
        if (blocks && !(s->batch->stranded && nd_sequencer_is_releasing(all->sequencer, s->id)))
            conflict_set_merge(dist_txn_now(e) < s->batch->slow_until_ms ? &slow : &busy, &s->batch->uses);
        takes_commands &= !(s && s->batch && should_delay_unrelated_commands(e, s));
    }
    while (all->queue.first) {
        txn_batch taken = {0};
        dequeue_members(e, &busy, &slow, takes_scripts, takes_commands, &taken);
        if (!taken.first)
            return;
        conflict_set_merge(&busy, &begin_batch(e, &taken)->uses);
    }
}
