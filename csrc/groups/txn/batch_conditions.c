/* batch_conditions.c: decides which members of a batch commit, from what its locks found (batches.h).
 *
 * The replies to the lock requests show the rows before the batch. They hold for a member only if no earlier member
 * writes what it watches or moves; otherwise the member is deferred to the next batch. Moves that take from the same
 * end of a list are the exception: the locks read as many elements as there are moves, and each move gets the next.
 */

#include "engine/entry.h"
#include "groups/rows/fence.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"

#define MOVED_BYTES_MAX (8u << 20) /* a batch takes further moves only while its elements total less than this */

enum verdict { COMMITS, REJECTED, DEFERRED };

typedef struct move_reads { /* a move, and the replies to its reads */
    const batch_member *member;
    nd_arg source_type, found, source_expiry, target_type, target_expiry;
    bool writes; /* the move is in the slices */
} move_reads;

typedef struct judgement {
    int64_t now_ms;     /* the batch's time */
    write_set by_all;   /* what the members so far write */
    write_set by_other; /* what the members so far write, not counting moves */
    move_reads *moves;
    uint32_t n_moves;
    size_t size; /* bytes of the members so far, with their moved elements */
} judgement;

/* ---- before the locks ---- */

/* Whether two moves take elements from the same end of the same list. */
static bool pop_from_same_end(const element_move *a, const element_move *b)
{
    return a->of_list && b->of_list && a->from_left == b->from_left && nd_bytes_equal(&a->from, &b->from);
}

static void add_expiry_time_read(const nd_engine *e, const nd_arg *key, participant *p)
{
    const nd_arg argv[2] = {{(const uint8_t *)"pexpiretime", 11}, *key};
    log_encode(&p->reads, nd_cmdtab_find(e->tab, argv, 2)->id, p->vshard, argv, 2);
}

void txn_batch_request_conditions(nd_engine *e, dist_txn *s)
{
    uint16_t *places = participant_index_table(e, s);
    for (const batch_member *m = s->batch->first; m; m = m->next) {
        participants_add_watches(s, places, &m->ask);
        if (!m->is_move)
            continue;
        participant *from = &s->parts[m->shares[0].part], *to = &s->parts[m->shares[1].part];
        uint32_t earlier = 0;
        for (const batch_member *x = s->batch->first; x != m; x = x->next)
            earlier += x->is_move && pop_from_same_end(&x->move, &m->move);
        element_move_add_reads(e, &m->move, earlier, &from->reads, &to->reads);
        add_expiry_time_read(e, &m->move.from, from);
        add_expiry_time_read(e, &m->move.to, to);
    }
}

/* ---- watched keys ---- */

/* A lock reply has, for each watched key, the time until which it is unchanged. */
bool batch_member_watch_failed(const nd_engine *e, dist_txn *s, const batch_member *m, int64_t now_ms)
{
    bool changed = false;
    for (size_t at = 0; at < m->ask.watches.len;) {
        uint64_t mark;
        uint32_t vshard;
        int existed;
        next_watch(&m->ask, &at, &mark, &vshard, &existed);
        participant *p = &s->parts[e->coordinator->place[vshard] - 1u];
        ND_ASSERT(p->results.len - p->at >= 8);
        changed |= (int64_t)get64(p->results.p + p->at) <= now_ms;
        p->at += 8;
    }
    return changed;
}

bool batch_member_watches_any(const batch_member *m, const write_set *written)
{
    for (size_t at = 0; at < m->ask.watches.len;) {
        uint32_t vshard;
        uint64_t mark;
        int existed;
        const nd_arg key = next_watch(&m->ask, &at, &mark, &vshard, &existed);
        if (write_set_has(written, vshard, &key))
            return true;
    }
    return false;
}

static enum verdict check_watches(nd_engine *e, dist_txn *s, const judgement *j, const batch_member *m)
{
    const bool changed = batch_member_watch_failed(e, s, m, j->now_ms),
               overtaken = batch_member_watches_any(m, &j->by_all);
    if (!changed)
        return overtaken ? DEFERRED : COMMITS;
    nd_reply_nil_array(&e->reply);
    return REJECTED;
}

static void record_member_writes(judgement *j, const batch_member *m)
{
    j->size += m->size;
    for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++) {
        share_add_written_keys(h, &j->by_all);
        share_add_written_keys(h, &j->by_other);
    }
}

bool txn_batch_depends_only_on_watches(const txn_batch *b)
{
    write_set written = {0};
    for (const batch_member *m = b->first; m; m = m->next) {
        if (!m->writes || m->is_script || m->is_move || m->met_void_lock || batch_member_watches_any(m, &written))
            return false;
        for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++)
            share_add_written_keys(h, &written);
    }
    return true;
}

/* ---- moves ---- */

/* Collects the replies to the moves' reads, which follow those about watched keys. Leaves all cursors at the start. */
static void collect_element_move_replies(dist_txn *s, judgement *j)
{
    for (participant *p = s->parts; p < s->parts + s->n; p++) {
        const txn_request watched = {.watches = bytes_view(&p->watches)};
        p->at = 0;
        for (size_t at = 0; at < watched.watches.len; p->at += 8)
            next_watch(&watched, &at, &(uint64_t){0}, &(uint32_t){0}, &(int){0});
    }
    for (const batch_member *m = s->batch->first; m; m = m->next) {
        if (!m->is_move)
            continue;
        participant *from = &s->parts[m->shares[0].part], *to = &s->parts[m->shares[1].part];
        move_reads *r = &j->moves[j->n_moves++];
        r->member = m;
        r->source_type = next_result(from);
        r->found = next_result(from);
        r->source_expiry = next_result(from);
        r->target_type = next_result(to);
        r->target_expiry = next_result(to);
    }
    for (participant *p = s->parts; p < s->parts + s->n; p++)
        p->at = 0;
}

static bool has_expired(const nd_arg *pexpiretime, int64_t now_ms)
{
    const long long at_ms = pexpiretime->ptr[0] == ':' ? strtoll((const char *)pexpiretime->ptr + 1, NULL, 10) : -1;
    return at_ms >= 0 && at_ms <= now_ms;
}

/* Whether the earlier move `a` outdates what was read for `b`, other than by taking the element before. */
static bool invalidates_reads(const element_move *a, const element_move *b)
{
    const bool same_source = nd_bytes_equal(&a->from, &b->from);
    if (nd_bytes_equal(&a->to, &b->from))
        return true;
    if (a->of_list != b->of_list) /* `a` may create or delete a key that has the wrong type for `b` */
        return same_source || nd_bytes_equal(&a->to, &b->to) || nd_bytes_equal(&a->from, &b->to);
    return same_source && (a->of_list ? a->from_left != b->from_left : nd_bytes_equal(&a->member, &b->member));
}

/* Returns the reply with the element that is next for move `r`, or NULL if an earlier member outdates its reads. Sets
 * *source_taken if earlier moves take from its source. */
static const nd_arg *next_element(const judgement *j, const move_reads *r, bool *source_taken)
{
    const batch_member *m = r->member;
    uint32_t taken = 0;
    if (write_set_has(&j->by_other, m->shares[0].vshard, &m->move.from) ||
        write_set_has(&j->by_other, m->shares[1].vshard, &m->move.to))
        return NULL;
    for (const move_reads *x = j->moves; x < r; x++) {
        if (x->writes && invalidates_reads(&x->member->move, &m->move))
            return NULL;
        *source_taken |= x->writes && nd_bytes_equal(&x->member->move.from, &m->move.from);
        taken += x->writes && pop_from_same_end(&x->member->move, &m->move);
    }
    for (const move_reads *x = j->moves; x < r; x++)
        if (pop_from_same_end(&x->member->move, &m->move) && taken-- == 0)
            return &x->found;
    return &r->found;
}

/* Decides a move, and puts its writes into its shares. Leaves its reply in e->reply, unless it is deferred. */
static enum verdict add_element_move_writes(nd_engine *e, dist_txn *s, judgement *j, move_reads *r, batch_member *m)
{
    static const nd_arg none = {(const uint8_t *)"+none\r\n", 7};
    bool source_taken = false;
    const nd_arg *found = next_element(j, r, &source_taken);
    if (!found || (j->size && j->size + found->len > MOVED_BYTES_MAX))
        return DEFERRED;
    const nd_arg replies[] = {r->source_type, *found, r->source_expiry, r->target_type, r->target_expiry};
    for (uint32_t i = 0; i < sizeof replies / sizeof *replies && s->batch->n > 1; i++)
        if (is_left_out_of_txn_error(&replies[i])) { /* perhaps only because the other members' elements are large */
            m->alone = true;
            return DEFERRED;
        }
    const bool is_empty = found->ptr[0] == '_' || (found->ptr[0] == '$' && found->ptr[1] == '-');
    const move_inputs in = {is_empty || has_expired(&r->source_expiry, j->now_ms) ? none : r->source_type,
                            has_expired(&r->target_expiry, j->now_ms) ? none : r->target_type, *found};
    bytes take = {0}, give = {0};
    r->writes = element_move_plan_list_or_set_writes(e, &m->move, &in, &take, &give);
    const size_t size = m->size + take.len + give.len;
    const char *error = !r->writes             ? NULL
                        : s->fenced            ? FENCE_READONLY
                        : size > TXN_BYTES_MAX ? DIST_TXN_TOO_LARGE
                                               : NULL;
    if (error) {
        r->writes = false;
        e->reply.len = 0;
        nd_reply_error(&e->reply, error);
    }
    m->encoded_shares.len = 0;
    bytes_add(&m->encoded_shares, take.p, take.len);
    bytes_add(&m->encoded_shares, give.p, give.len);
    for (uint32_t i = 0; i < 2; i++) {
        member_share *h = &m->shares[i];
        h->commands = r->writes;
        h->encoded =
            (nd_arg){m->encoded_shares.p + (i ? take.len : 0), r->writes ? (uint32_t)(i ? give : take).len : 0};
        if (r->writes)
            write_set_add_key(&j->by_all, h->vshard, i ? &m->move.to : &m->move.from);
    }
    free(take.p);
    free(give.p);
    j->size += r->writes ? size : 0;
    /* A move from a set that earlier moves have emptied would not fail. */
    return !m->move.of_list && source_taken && e->reply.buf[0] == '-' ? DEFERRED : COMMITS;
}

/* ---- the whole batch ---- */

void txn_batch_check_conditions(nd_engine *e, dist_txn *s, batch_member **rejected, batch_member **deferred)
{
    judgement j = {.now_ms = participants_latest_lock_time(s), .moves = calloc(s->batch->n, sizeof *j.moves)};
    ND_ASSERT(j.moves);
    (void)participant_index_table(e, s);
    collect_element_move_replies(s, &j);
    batch_member *m = s->batch->first;
    batch_member **ends[] = {[COMMITS] = &s->batch->first, [REJECTED] = rejected, [DEFERRED] = deferred};
    for (move_reads *move = j.moves; m; m = m->next) {
        e->reply.len = 0;
        e->reply.resp = m->to.resp;
        const enum verdict verdict =
            m->is_move ? add_element_move_writes(e, s, &j, move++, m) : check_watches(e, s, &j, m);
        m->reply.len = 0;
        bytes_add(&m->reply, e->reply.buf, e->reply.len);
        if (verdict == COMMITS && !m->is_move)
            record_member_writes(&j, m);
        *ends[verdict] = m;
        ends[verdict] = &m->next;
    }
    *ends[COMMITS] = *ends[REJECTED] = *ends[DEFERRED] = NULL;
    free(j.moves);
}
