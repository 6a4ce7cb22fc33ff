/* cmd_stream_refs.c: see refs.h; and the commands XDELEX and XACKDEL. Replies and errors are those of Redis 8.8. */
#include "commands/stream/refs.h"

stream_refs_rule stream_refs_parse_rule(const nd_arg *word)
{
    return cmd_is_word(word, "keepref")  ? REFS_KEEP
           : cmd_is_word(word, "delref") ? REFS_DROP
           : cmd_is_word(word, "acked")  ? REFS_ACKED
                                         : REFS_NONE;
}

void stream_refs_begin(stream *s, stream_refs *r, stream_refs_rule rule)
{
    nd_walker w;
    nd_elem e;
    nd_arg name;
    *r = (stream_refs){.rule = rule};
    if (rule <= REFS_KEEP || !s->h.exists)
        return;
    const uint64_t n = groups_walk(s, &w);
    r->groups = calloc(n + 1, sizeof *r->groups);
    ND_ASSERT(r->groups);
    while (r->n < n && nd_walker_next(&w, &e))
        r->groups[r->n++] = group_decode(&e, &name);
    nd_walker_end(&w);
}

void stream_refs_end(stream_refs *r) { free(r->groups); }

bool stream_refs_prepare_entry_delete(stream *s, const stream_refs *r, stream_id id)
{
    pending_state p;
    for (uint64_t i = 0; i < r->n; i++) {
        const group_state *g = &r->groups[i];
        const bool owed = pending_find(s, g->number, id, &p);
        if (r->rule == REFS_ACKED && (owed || stream_id_compare(id, g->last) > 0))
            return false;
        if (r->rule == REFS_DROP && owed)
            pending_drop(s, g->number, id, &p);
    }
    return true;
}

/* A walk over a group's pending entries that keeps pace with a walk over the stream. */
typedef struct pending_walk {
    nd_walker walker;
    stream_id id;
    bool more; /* `id` is pending */
} pending_walk;

static void advance_pending_walk(pending_walk *p)
{
    nd_elem e;
    p->more = nd_walker_next(&p->walker, &e);
    if (p->more)
        p->id = pending_id(&e);
}

/* Whether the id is pending. Successive calls must pass increasing ids. */
static bool is_pending(pending_walk *p, stream_id id)
{
    while (p->more && stream_id_compare(p->id, id) < 0)
        advance_pending_walk(p);
    return p->more && stream_id_compare(p->id, id) == 0;
}

/* Adds the entry to the last run, or begins another; returns the number of runs. */
static uint64_t add_to_entry_ranges(stream_run **runs, uint64_t n, uint64_t entry)
{
    if (n && (*runs)[n - 1].from + (*runs)[n - 1].n == entry) {
        (*runs)[n - 1].n++;
        return n;
    }
    if ((n & (n - 1)) == 0) { /* the capacity is the next power of two */
        *runs = realloc(*runs, (n ? 2 * n : 1) * sizeof **runs);
        ND_ASSERT(*runs);
    }
    (*runs)[n] = (stream_run){entry, 1};
    return n + 1;
}

uint64_t stream_refs_find_acked(stream *s, const stream_refs *r, uint64_t looks, uint64_t most, stream_run **runs)
{
    pending_walk *walks = malloc((r->n + 1) * sizeof *walks);
    stream_id first = STREAM_ID_LEAST, given = STREAM_ID_GREATEST; /* given: the last id delivered to all groups */
    uint64_t walks_n = 0, n = 0;
    nd_walker entries;
    nd_elem e;
    ND_ASSERT(walks);
    stream_first_id_from(s, STREAM_ID_LEAST, &first);
    for (uint64_t i = 0; i < r->n; i++) {
        const group_state *g = &r->groups[i];
        const uint64_t from = pending_rank_from(s, g->number, 0, first), end = pending_end_rank(s, g->number, 0);
        given = stream_id_compare(g->last, given) < 0 ? g->last : given;
        if (from == end)
            continue;
        nd_walker_begin(&walks[walks_n].walker, &s->h, ND_TREE_MAIN, from, end - from, false);
        advance_pending_walk(&walks[walks_n++]);
    }
    *runs = NULL;
    nd_walker_begin(&entries, &s->h, ND_TREE_MAIN, nd_coll_count(&s->h) - s->meta.length, looks, false);
    for (uint64_t at = 0, found = 0; found < most && nd_walker_next(&entries, &e); at++) {
        const stream_id id = stream_id_decode(&e.key, 0);
        uint64_t i = 0;
        if (stream_id_compare(id, given) > 0)
            break;
        while (i < walks_n && !is_pending(&walks[i], id))
            i++;
        if (i == walks_n) {
            n = add_to_entry_ranges(runs, n, at);
            found++;
        }
    }
    nd_walker_end(&entries);
    for (uint64_t i = 0; i < walks_n; i++)
        nd_walker_end(&walks[i].walker);
    free(walks);
    return n;
}

/* ---- XDELEX, XACKDEL ---- */

typedef struct entries { /* ids: [first, end) of the arguments */
    stream_refs_rule rule;
    uint32_t first, end;
} entries;

/* Parses [KEEPREF|DELREF|ACKED] IDS n id … from argv[i] on, in any order. */
static entries parse_entries(nd_cmd *c, uint32_t i)
{
    entries e = {0};
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const stream_refs_rule rule = stream_refs_parse_rule(cmd_arg(c, i));
        if (rule && !e.rule) {
            e.rule = rule;
        } else if (i + 1 < c->argc && !e.first && cmd_is_word(cmd_arg(c, i), "ids")) {
            const int64_t n = cmd_arg_in_range(c, i + 1, 1, INT32_MAX, "ERR Number of IDs must be a positive integer");
            if (n > (int64_t)c->argc - i - 2)
                cmd_error(c, "ERR The `numids` parameter must match the number of arguments");
            e.first = i + 2;
            e.end = e.first + (uint32_t)n;
            i = e.end - 1;
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
    if (!e.first)
        cmd_error(c, ERR_SYNTAX);
    return e;
}

/* XDELEX's result for an entry. */
enum { GONE = 1, ABSENT = -1, STAYS = 2 };

static int delete_entry(stream *s, const stream_refs *r, stream_id id)
{
    nd_place p;
    if (!stream_find_entry(s, id, &p)) {
        if (r->rule == REFS_DROP)
            stream_refs_prepare_entry_delete(s, r, id); /* an entry deleted earlier may still be pending */
        return ABSENT;
    }
    if (!stream_refs_prepare_entry_delete(s, r, id))
        return STAYS;
    stream_drop_entry(s, id);
    return GONE;
}

/* Returns true if the stream and the ids are valid. Otherwise replies; without a stream or group, all are absent. */
static bool check_stream_and_ids(nd_cmd *c, const entries *e, bool there)
{
    if (cmd_stopped(c))
        return false;
    for (uint32_t i = e->first; i < e->end && there; i++)
        (void)stream_arg_id(c, i, 0);
    cmd_reply_array(c, e->end - e->first);
    for (uint32_t i = e->first; i < e->end && !there; i++)
        cmd_reply_int(c, ABSENT);
    return there && !cmd_stopped(c);
}

static void cmd_xdelex(nd_cmd *c)
{
    stream s;
    stream_refs r;
    bool changed = false;
    stream_open(c, 1, &s);
    const entries e = parse_entries(c, 2);
    if (!check_stream_and_ids(c, &e, !cmd_stopped(c) && s.h.exists))
        return;
    stream_refs_begin(&s, &r, e.rule);
    for (uint32_t i = e.first; i < e.end && !cmd_stopped(c); i++) {
        const int what = delete_entry(&s, &r, stream_arg_id(c, i, 0));
        changed |= what == GONE;
        cmd_reply_int(c, what);
    }
    stream_refs_end(&r);
    if (changed)
        stream_save_meta(&s);
}

static void cmd_xackdel(nd_cmd *c)
{
    stream s;
    stream_refs r;
    group_state g;
    pending_state p;
    bool changed = false;
    stream_open(c, 1, &s);
    const entries e = parse_entries(c, 3);
    if (!check_stream_and_ids(c, &e, !cmd_stopped(c) && s.h.exists && group_find(&s, cmd_arg(c, 2), &g)))
        return;
    stream_refs_begin(&s, &r, e.rule);
    for (uint32_t i = e.first; i < e.end && !cmd_stopped(c); i++) {
        const stream_id id = stream_arg_id(c, i, 0);
        int what = ABSENT;
        if (pending_find(&s, g.number, id, &p)) {
            pending_drop(&s, g.number, id, &p);
            what = delete_entry(&s, &r, id);
            changed |= what == GONE;
            what = what == ABSENT ? GONE : what; /* an acknowledged entry that is missing counts as deleted */
        }
        cmd_reply_int(c, what);
    }
    stream_refs_end(&r);
    if (changed)
        stream_save_meta(&s);
}

const nd_cmd_reg nd_cmds_stream_refs[] = {{"xdelex", cmd_xdelex}, {"xackdel", cmd_xackdel}, {NULL, NULL}};
