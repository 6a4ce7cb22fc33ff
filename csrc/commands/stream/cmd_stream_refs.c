/* cmd_stream_refs.c: see refs.h; and the commands XDELEX and XACKDEL. Replies and errors are those of Redis 8.8. */
#include "commands/stream/refs.h"

stream_refs_rule stream_refs_word(const nd_arg *word)
{
    return cmd_word(word, "keepref")  ? REFS_KEEP
           : cmd_word(word, "delref") ? REFS_DROP
           : cmd_word(word, "acked")  ? REFS_ACKED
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
        r->groups[r->n++] = group_of(&e, &name);
    nd_walker_end(&w);
}

void stream_refs_end(stream_refs *r) { free(r->groups); }

bool stream_refs_release(stream *s, const stream_refs *r, stream_id id)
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

/* ---- XDELEX, XACKDEL ---- */

typedef struct entries { /* ids: [first, end) of the arguments */
    stream_refs_rule rule;
    uint32_t first, end;
} entries;

/* [KEEPREF|DELREF|ACKED] IDS n id … from argv[i] on, in any order. */
static entries parse_entries(nd_cmd *c, uint32_t i)
{
    entries e = {0};
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const stream_refs_rule rule = stream_refs_word(cmd_arg(c, i));
        if (rule && !e.rule) {
            e.rule = rule;
        } else if (i + 1 < c->argc && !e.first && cmd_word(cmd_arg(c, i), "ids")) {
            const int64_t n = cmd_arg_within(c, i + 1, 1, INT32_MAX, "ERR Number of IDs must be a positive integer");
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

/* What XDELEX says of an entry. */
enum { GONE = 1, ABSENT = -1, STAYS = 2 };

static int delete_entry(stream *s, const stream_refs *r, stream_id id)
{
    nd_place p;
    uint8_t key[STREAM_KEY_BYTES];
    const nd_arg k = {key, stream_id_key(key, id)};
    if (!stream_find(s, &k, &p)) {
        if (r->rule == REFS_DROP)
            stream_refs_release(s, r, id); /* of one that went before */
        return ABSENT;
    }
    if (!stream_refs_release(s, r, id))
        return STAYS;
    stream_drop_entry(s, id);
    return GONE;
}

/* The stream and the ids are fine, or the command was answered: without a stream, or a group, there is none of the entries. */
static bool ready(nd_cmd *c, const entries *e, bool there)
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
    if (!ready(c, &e, !cmd_stopped(c) && s.h.exists))
        return;
    stream_refs_begin(&s, &r, e.rule);
    for (uint32_t i = e.first; i < e.end && !cmd_stopped(c); i++) {
        const int what = delete_entry(&s, &r, stream_arg_id(c, i, 0));
        changed |= what == GONE;
        cmd_reply_int(c, what);
    }
    stream_refs_end(&r);
    if (changed)
        stream_keep(&s);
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
    if (!ready(c, &e, !cmd_stopped(c) && s.h.exists && group_find(&s, cmd_arg(c, 2), &g)))
        return;
    stream_refs_begin(&s, &r, e.rule);
    for (uint32_t i = e.first; i < e.end && !cmd_stopped(c); i++) {
        const stream_id id = stream_arg_id(c, i, 0);
        int what = ABSENT;
        if (pending_find(&s, g.number, id, &p)) {
            pending_drop(&s, g.number, id, &p);
            what = delete_entry(&s, &r, id);
            changed |= what == GONE;
            what = what == ABSENT ? GONE : what; /* it was acknowledged, and is not there */
        }
        cmd_reply_int(c, what);
    }
    stream_refs_end(&r);
    if (changed)
        stream_keep(&s);
}

const nd_cmd_reg nd_cmds_stream_refs[] = {{"xdelex", cmd_xdelex}, {"xackdel", cmd_xackdel}, {NULL, NULL}};
