/* vector_sets.c: see vector_sets.h. */
#include "groups/engines/vector_sets.h"

#include "base/clock.h"
#include "base/slot.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "commands/vset/messages.h"
#include "commands/vset/near.h"
#include "engine/entry.h"
#include "groups/queues/deferred.h"
#include "groups/rows/access_history.h"
#include "groups/rows/run.h"

#define SETS_MAX 1000
#define COPIED_AT_ONCE 256        /* set members copied per step; a step takes a few tenths of a millisecond */
#define OUT_BYTES_MAX (16u << 20) /* limit for messages that the vector process has not yet taken */
#define OUT_BYTES_KEPT (1u << 20)
#define REST_US 60000000u   /* delay before a set that the vector process dropped is copied to it again */
#define FALLBACK_US 250000u /* time that the worker may spend on queries that the vector process left unanswered */
#define LOST "TRYAGAIN the vector process has ended and is restarting: try again in a moment"

typedef enum state {
    WANTED,  /* copying the set to the vector process has not begun */
    COPYING, /* the copy is under way; from now on, changes to the set are sent to the vector process too */
    COPIED,
    RESTING, /* the vector process dropped the set, which is not copied again before rest_until_us */
} state;

struct followed_set {
    followed_set *next; /* the next tracked set of the same vShard */
    state state;
    uint32_t vshard;
    uint64_t copy;    /* id of the set's copy in messages to and from the vector process */
    uint64_t changed; /* logical time (vector_sets.clock) of the set's last change */
    uint64_t cursor, rest_until_us;
    nd_origin pages; /* unique id of the set's storage pages; differs if the key is recreated with a new set */
    nd_arg key;
    uint8_t key_bytes[];
};

struct vset_asked {
    vset_asked *next;
    deferred_cmd *command;
    uint64_t clock, asked_ns;
};

/* ---- sets that are copied to the vector process ---- */

static followed_set *find_tracked_set(const vector_sets *all, uint32_t vshard, const nd_arg *key)
{
    followed_set *s = vshard < ND_VSHARDS ? all->in_vshard[vshard] : NULL;
    while (s && !nd_bytes_equal(&s->key, key))
        s = s->next;
    return s;
}

/* Opens the vector set under the key and returns its number of members, or 0 if there is no set or it is small enough
 * to be stored without pages. With now_ms 0, an expired set is found too. */
static uint64_t open_paged_vector_set(nd_engine *e, uint32_t vshard, const nd_arg *key, int64_t now_ms, nd_coll *h)
{
    if (nd_store_is_damaged(e->store, vshard))
        return 0;
    const int found = nd_coll_open(h, e->store, vshard, key, ND_TYPE_VECTORS, now_ms, (nd_origin){0}, &e->fatal);
    return found == 1 && h->paged ? nd_coll_count(h) : 0;
}

static bool has_open_copy(const followed_set *s) { return s->state == COPYING || s->state == COPIED; }

static bool is_copy_incomplete(const followed_set *s) { return s->state == WANTED || s->state == COPYING; }

static void send_message(vector_sets *all, const followed_set *s, vset_message_kind kind, uint64_t number, size_t len)
{
    vset_message_add(&all->out, kind, s->copy, number, len);
    all->due = true;
}

static void change_copy_state(nd_engine *e, followed_set *s, state next)
{
    vector_sets *all = e->vector_sets;
    if (has_open_copy(s) && (next == WANTED || next == RESTING))
        send_message(all, s, VSET_CLOSE, 0, 0);
    all->uncopied -= is_copy_incomplete(s);
    e->m->vector_sets -= s->state == COPIED;
    s->state = next;
    all->uncopied += is_copy_incomplete(s);
    e->m->vector_sets += s->state == COPIED;
    all->due |= next == WANTED;
    s->rest_until_us = e->now_us + REST_US;
}

static void track_set(nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    vector_sets *all = e->vector_sets;
    if (all->n == SETS_MAX)
        return;
    followed_set *s = malloc(sizeof *s + key->len);
    ND_ASSERT(s);
    *s = (followed_set){.next = all->in_vshard[vshard],
                        .state = RESTING,
                        .vshard = vshard,
                        .changed = ++all->clock,
                        .key = {s->key_bytes, key->len}};
    memcpy(s->key_bytes, key->ptr, key->len);
    all->in_vshard[vshard] = s;
    all->n++;
    change_copy_state(e, s, WANTED);
}

static void untrack_set(nd_engine *e, followed_set *s)
{
    vector_sets *all = e->vector_sets;
    followed_set **at = &all->in_vshard[s->vshard];
    change_copy_state(e, s, RESTING);
    while (*at != s)
        at = &(*at)->next;
    *at = s->next;
    all->n--;
    free(s);
}

static bool is_same_set(const followed_set *s, const nd_coll *h)
{
    return s->pages.stamp == h->pages.stamp && s->pages.number == h->pages.number && s->pages.seed == h->pages.seed;
}

/* Stops tracking a set that is gone or has become small, and restarts the copy of a set that was replaced. */
static void revalidate_set(nd_engine *e, followed_set *s, bool replaced)
{
    nd_coll h;
    s->changed = ++e->vector_sets->clock;
    if (2 * open_paged_vector_set(e, s->vshard, &s->key, 0, &h) < e->vector_sets->members_min)
        untrack_set(e, s);
    else if (has_open_copy(s) && (replaced || !is_same_set(s, &h)))
        change_copy_state(e, s, WANTED);
}

/* ---- changes ---- */

static void send_member(vector_sets *all, const followed_set *s, const nd_elem *member)
{
    send_message(all, s, VSET_PUT, member->key.len, (size_t)member->val.len + member->key.len);
    nd_reply_raw(&all->out, member->val.ptr, member->val.len);
    nd_reply_raw(&all->out, member->key.ptr, member->key.len);
}

void vector_sets_key_changed(nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    followed_set *s = find_tracked_set(e->vector_sets, vshard, key);
    if (s)
        revalidate_set(e, s, false);
}

void vector_sets_on_write_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                  uint32_t argc)
{
    vector_sets *all = e->vector_sets;
    followed_set *s = argc > 2 ? find_tracked_set(all, vshard, &argv[1]) : NULL;
    const nd_arg *name = s && has_open_copy(s) ? vset_member_arg_of_write(row, argv, argc) : NULL;
    nd_coll h;
    nd_place p;
    if (!name)
        return;
    if (all->out.len > OUT_BYTES_MAX) { /* the vector process lags: restart the copy rather than delay writes */
        change_copy_state(e, s, WANTED);
    } else if (open_paged_vector_set(e, vshard, &s->key, 0, &h) && nd_coll_find(&h, ND_TREE_MAIN, name, &p)) {
        send_member(all, s, &p.elem);
    } else {
        send_message(all, s, VSET_REMOVE, 0, name->len);
        nd_reply_raw(&all->out, name->ptr, name->len);
    }
}

void vector_sets_vshard_changed(nd_engine *e, uint32_t vshard, bool replaced)
{
    for (followed_set *s = vshard < ND_VSHARDS ? e->vector_sets->in_vshard[vshard] : NULL, *next; s; s = next) {
        next = s->next;
        revalidate_set(e, s, replaced);
    }
}

/* ---- copying ---- */

typedef struct copying {
    vector_sets *all;
    const followed_set *set;
} copying;

static void copy_member(void *ctx, const nd_elem *member)
{
    const copying *c = ctx;
    send_member(c->all, c->set, member);
}

static void begin_copy(nd_engine *e, followed_set *s)
{
    vector_sets *all = e->vector_sets;
    nd_coll h = {0};
    const uint64_t members = open_paged_vector_set(e, s->vshard, &s->key, 0, &h);
    s->copy = ++all->clock;
    s->pages = h.pages;
    s->cursor = 0;
    change_copy_state(e, s, COPYING);
    send_message(all, s, VSET_OPEN, members, s->key.len);
    nd_reply_raw(&all->out, s->key.ptr, s->key.len);
}

static void copy_next_members(nd_engine *e, followed_set *s)
{
    nd_coll h;
    if (!open_paged_vector_set(e, s->vshard, &s->key, 0, &h)) {
        untrack_set(e, s);
        return;
    }
    nd_coll_scan(&h, ND_TREE_MAIN, &s->cursor, COPIED_AT_ONCE, copy_member, &(copying){e->vector_sets, s});
    if (s->cursor == 0) {
        change_copy_state(e, s, COPIED);
        send_message(e->vector_sets, s, VSET_COPIED, 0, 0);
    }
}

bool nd_engine_vsets_next_messages(nd_engine *e, const uint8_t **p, uint64_t *n)
{
    vector_sets *all = e->vector_sets;
    followed_set *next = NULL;
    if (!all->out.len && all->out.cap > OUT_BYTES_KEPT)
        nd_reply_free(&all->out);
    for (uint32_t v = 0; v < ND_VSHARDS && all->uncopied; v++)
        for (followed_set *s = all->in_vshard[v]; s; s = s->next) {
            if (s->state == WANTED)
                begin_copy(e, s);
            next = !next && s->state == COPYING ? s : next;
        }
    if (next)
        copy_next_members(e, next);
    *p = all->out.buf;
    *n = all->out.len;
    all->out.len = 0;
    all->due = false;
    return all->uncopied > 0;
}

/* ---- queries ---- */

static const followed_set *find_queryable_copy(nd_engine *e, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                                               int64_t now_ms, uint64_t *members)
{
    const vector_sets *all = e->vector_sets;
    nd_coll h;
    if (!all->members_min || nd_store_fence_state(e->store, vshard) == ND_FENCE_LOADING)
        return NULL;
    *members = open_paged_vector_set(e, vshard, &argv[1], now_ms, &h);
    if (*members < all->members_min || !vsim_may_approximate(argv, argc))
        return NULL;
    followed_set *s = find_tracked_set(all, vshard, &argv[1]);
    if (!s)
        track_set(e, vshard, &argv[1]);
    else if (s->state == RESTING ? e->now_us >= s->rest_until_us : has_open_copy(s) && !is_same_set(s, &h))
        change_copy_state(e, s, WANTED);
    return s && s->state == COPIED ? s : NULL;
}

bool vector_sets_can_answer(nd_engine *e, uint32_t vshard, const nd_arg *argv, uint32_t argc, int64_t now_ms)
{
    return find_queryable_copy(e, vshard, argv, argc, now_ms, &(uint64_t){0}) != NULL;
}

bool vector_sets_query(nd_engine *e, const group *g, const vshard_request *req, int64_t now_ms)
{
    vector_sets *all = e->vector_sets;
    uint64_t members = 0;
    const followed_set *s = find_queryable_copy(e, req->vshard, req->argv, req->argc, now_ms, &members);
    if (!s || (g && !holds_leader_lease(g)))
        return false;
    deferred_cmd *k = deferred_new(e, req);
    if (!k)
        return true;
    if (e->evictor->uses)
        evict_record_command_access(e, k->req.row, req->argv, req->argc);
    vset_asked *asked = malloc(sizeof *asked);
    ND_ASSERT(asked);
    *asked = (vset_asked){.command = k, .clock = all->clock, .asked_ns = nd_clock_ns(CLOCK_MONOTONIC)};
    *(all->first ? &all->last->next : &all->first) = asked;
    all->last = asked;
    send_message(all, s, VSET_ASK, members, sizeof(vset_query) + k->req.n);
    nd_reply_raw(&all->out, &(vset_query){max_reply_size(e), req->argc, req->to->resp}, sizeof(vset_query));
    nd_reply_raw(&all->out, k->req.args, k->req.n);
    return true;
}

/* Runs a query in the worker, as a fallback for the vector process. Replies with TRYAGAIN instead after until_us, or if
 * the set has changed since the query was sent, because a query must not see its client's later writes. */
static void run_query_in_worker(nd_engine *e, const vset_asked *asked, const nd_arg *argv, uint64_t until_us)
{
    const deferred_cmd *k = asked->command;
    const followed_set *s = find_tracked_set(e->vector_sets, k->req.vshard, &argv[1]);
    if (!s || s->changed > asked->clock || nd_clock_us() > until_us) {
        deliver_error(e, &k->req.to, LOST);
        return;
    }
    e->reply.len = 0;
    e->reply.resp = k->req.to.resp;
    run_read_under_lease(e, NULL, k->req.row, k->req.vshard, argv, k->req.argc, &e->reply);
    deliver_reply(e, &k->req.to, e->reply.buf, e->reply.len);
}

/* Completes the oldest pending query with the vector process's reply. If `reply` is NULL, the worker tries to run the
 * query itself, unless until_us has passed. */
static void complete_oldest_query(nd_engine *e, const nd_arg *reply, uint64_t until_us)
{
    vset_asked *asked = e->vector_sets->first;
    ND_ASSERT(asked);
    e->vector_sets->first = asked->next;
    deferred_cmd *k = asked->command;
    nd_arg *argv = args_decode(k->req.args, k->req.argc);
    e->clients->served = &k->req.to;
    if (reply) {
        costs_record_sidecar_query(
            e, &(timed_run){k->req.row, argv, k->req.argc, k->req.vshard, reply->len, asked->asked_ns});
        e->m->keyspace_hits++;
        e->m->vector_set_queries++;
        deliver_reply(e, &k->req.to, reply->ptr, reply->len);
    } else {
        run_query_in_worker(e, asked, argv, until_us);
    }
    e->clients->served = NULL;
    free(argv);
    deferred_drop(e, k);
    free(asked);
}

static void suspend_copy(nd_engine *e, uint64_t copy)
{
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        for (followed_set *s = e->vector_sets->in_vshard[v]; s; s = s->next)
            if (has_open_copy(s) && s->copy == copy) {
                change_copy_state(e, s, RESTING);
                e->m->vector_set_refusals++;
            }
}

void nd_engine_vsets_handle_replies(nd_engine *e, const uint8_t *p, uint64_t n, uint64_t now_us)
{
    e->now_us = now_us;
    for (uint64_t at = 0; at < n;) {
        vset_message said;
        const nd_arg body = vset_message_next(p, n, &at, &said);
        if (said.kind == VSET_GIVE_UP)
            suspend_copy(e, said.copy);
        else
            complete_oldest_query(e, said.kind == VSET_ANSWER ? &body : NULL, now_us + FALLBACK_US);
    }
}

void nd_engine_vsets_process_died(nd_engine *e, uint64_t now_us)
{
    vector_sets *all = e->vector_sets;
    e->now_us = now_us;
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        for (followed_set *s = all->in_vshard[v]; s; s = s->next)
            if (has_open_copy(s))
                change_copy_state(e, s, WANTED);
    nd_reply_free(&all->out);
    while (all->first)
        complete_oldest_query(e, NULL, now_us + FALLBACK_US);
}

/* ---- settings, status and cleanup ---- */

void nd_engine_vsets_set_min_members(nd_engine *e, uint64_t members) { e->vector_sets->members_min = members; }

bool nd_engine_vsets_start_copy(nd_engine *e, const uint8_t *key, uint32_t len)
{
    const vector_sets *all = e->vector_sets;
    const nd_arg name = {key, len};
    const uint32_t vshard = nd_vshard_of_key(&name);
    nd_coll h;
    if (all->members_min && vshard >= e->vshard_first && vshard <= e->vshard_last &&
        !find_tracked_set(all, vshard, &name) && open_paged_vector_set(e, vshard, &name, 0, &h) >= all->members_min)
        track_set(e, vshard, &name);
    return find_tracked_set(all, vshard, &name) != NULL;
}

bool nd_engine_vsets_has_output(nd_engine *e)
{
    const bool due = e->vector_sets->due;
    e->vector_sets->due = false;
    return due;
}

uint32_t nd_engine_vsets_tracked_count(const nd_engine *e) { return e->vector_sets->n; }

bool nd_engine_vsets_has_pending_queries(const nd_engine *e) { return e->vector_sets->first != NULL; }

void vector_sets_free(nd_engine *e)
{
    vector_sets *all = e->vector_sets;
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        while (all->in_vshard[v])
            untrack_set(e, all->in_vshard[v]);
    for (vset_asked *next; all->first; all->first = next) {
        next = all->first->next;
        free(all->first->command);
        free(all->first);
    }
    nd_reply_free(&all->out);
}
