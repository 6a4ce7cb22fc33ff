/* group.c: see group.h. */
#include "commands/stream/group.h"

#define NAMED_KEY_BYTES (5 + STREAM_NAME_BYTES_MAX)

/* ---- keys ---- */

static uint8_t *put_number(uint8_t *to, uint32_t v)
{
    v = __builtin_bswap32(v);
    memcpy(to, &v, 4);
    return to + 4;
}

static nd_arg group_key(uint8_t to[NAMED_KEY_BYTES], const nd_arg *name)
{
    to[0] = STREAM_GROUP;
    if (name->len)
        memcpy(to + 1, name->ptr, name->len);
    return (nd_arg){to, 1 + name->len};
}

static nd_arg consumer_key(uint8_t to[NAMED_KEY_BYTES], uint32_t group, const nd_arg *name)
{
    to[0] = STREAM_CONSUMER;
    put_number(to + 1, group);
    if (name->len)
        memcpy(to + 5, name->ptr, name->len);
    return (nd_arg){to, 5 + name->len};
}

/* The beginning of a run: all elements of the kind of the group, or of one of its consumers. */
static nd_arg run_key(uint8_t to[STREAM_KEY_BYTES], uint8_t kind, uint32_t group, uint32_t consumer)
{
    to[0] = kind;
    uint8_t *p = put_number(to + 1, group);
    if (consumer)
        p = put_number(p, consumer);
    return (nd_arg){to, (uint32_t)(p - to)};
}

/* consumer 0: of the group. */
static nd_arg pending_key(uint8_t to[STREAM_KEY_BYTES], uint32_t group, uint32_t consumer, stream_id id)
{
    nd_arg key = run_key(to, consumer ? STREAM_OWED : STREAM_PENDING, group, consumer);
    key.len += stream_id_key(to + key.len, id);
    return key;
}

static uint64_t run_begin(stream *s, uint8_t kind, uint32_t group, uint32_t consumer)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_arg first = run_key(key, kind, group, consumer);
    return stream_rank(s, &first);
}

/* Numbers end far below the greatest. */
static uint64_t run_end(stream *s, uint8_t kind, uint32_t group, uint32_t consumer)
{
    return run_begin(s, kind, group + !consumer, consumer + !!consumer);
}

static void run_drop(stream *s, uint8_t kind, uint32_t group, uint32_t consumer)
{
    uint64_t first = run_begin(s, kind, group, consumer);
    cmd_remove_range(&s->h, first, run_end(s, kind, group, consumer) - first);
}

void group_check_name(nd_cmd *c, const nd_arg *name)
{
    if (name->len > STREAM_NAME_BYTES_MAX)
        cmd_error(c, "ERR names of groups and consumers have at most 4096 bytes here");
}

/* ---- groups ---- */

bool group_find(stream *s, const nd_arg *name, group_state *g)
{
    uint8_t key[NAMED_KEY_BYTES];
    nd_place p;
    if (!s->h.exists || name->len > STREAM_NAME_BYTES_MAX)
        return false;
    nd_arg k = group_key(key, name);
    if (!stream_find(s, &k, &p))
        return false;
    memcpy(g, p.elem.val.ptr, sizeof *g);
    return true;
}

void group_of_args(nd_cmd *c, stream *s, group_state *g)
{
    if (cmd_stopped(c) || group_find(s, cmd_arg(c, 2), g))
        return;
    nd_arg name = nd_db_name(cmd_arg(c, 1));
    cmd_errorf(c, "NOGROUP No such key '%.*s' or consumer group '%.*s'", (int)name.len, name.ptr,
               (int)cmd_arg(c, 2)->len, cmd_arg(c, 2)->ptr);
}

void group_put(stream *s, const nd_arg *name, const group_state *g)
{
    uint8_t key[NAMED_KEY_BYTES];
    nd_arg k = group_key(key, name);
    stream_put(s, &k, &(nd_arg){(const uint8_t *)g, sizeof *g});
}

void group_create(stream *s, const nd_arg *name, group_state *g)
{
    g->number = ++s->meta.numbers;
    g->zero = 0;
    stream_keep(s);
    group_put(s, name, g);
}

void group_drop(stream *s, const nd_arg *name, const group_state *g)
{
    uint8_t key[NAMED_KEY_BYTES];
    static const uint8_t kinds[] = {STREAM_CONSUMER, STREAM_NAME, STREAM_PENDING, STREAM_OWED};
    for (uint32_t i = 0; i < sizeof kinds; i++)
        run_drop(s, kinds[i], g->number, 0);
    nd_arg k = group_key(key, name);
    stream_remove(s, &k);
}

uint64_t group_pending(stream *s, uint32_t group)
{
    return pending_end(s, group, 0) - run_begin(s, STREAM_PENDING, group, 0);
}

/* ---- consumers ---- */

bool consumer_find(stream *s, uint32_t group, const nd_arg *name, consumer_state *out)
{
    uint8_t key[NAMED_KEY_BYTES];
    nd_place p;
    if (name->len > STREAM_NAME_BYTES_MAX)
        return false;
    nd_arg k = consumer_key(key, group, name);
    if (!stream_find(s, &k, &p))
        return false;
    memcpy(out, p.elem.val.ptr, sizeof *out);
    return true;
}

consumer_state consumer_see(stream *s, uint32_t group, const nd_arg *name, int64_t now_ms)
{
    uint8_t key[NAMED_KEY_BYTES], number[STREAM_KEY_BYTES];
    consumer_state who = {0};
    if (!consumer_find(s, group, name, &who)) {
        who.number = ++s->meta.numbers;
        stream_keep(s);
        nd_arg k = run_key(number, STREAM_NAME, group, who.number);
        stream_put(s, &k, name);
    }
    who.seen_ms = now_ms;
    nd_arg k = consumer_key(key, group, name);
    stream_put(s, &k, &(nd_arg){(const uint8_t *)&who, sizeof who});
    return who;
}

uint64_t consumer_drop(stream *s, uint32_t group, const nd_arg *name, const consumer_state *who)
{
    uint8_t key[NAMED_KEY_BYTES];
    const uint64_t owed = consumer_pending(s, group, who->number);
    const uint64_t first = run_begin(s, STREAM_OWED, group, who->number);
    nd_place p;
    for (uint64_t i = 0; i < owed && nd_coll_at(&s->h, ND_TREE_MAIN, first, &p);
         i++) { /* each moves the rest down by one */
        uint8_t pending[STREAM_KEY_BYTES];
        nd_arg k = pending_key(pending, group, 0, pending_id(&p.elem));
        stream_remove(s, &k);
    }
    run_drop(s, STREAM_OWED, group, who->number);
    run_drop(s, STREAM_NAME, group, who->number);
    nd_arg k = consumer_key(key, group, name);
    stream_remove(s, &k);
    return owed;
}

uint64_t consumer_pending(stream *s, uint32_t group, uint32_t consumer)
{
    return pending_end(s, group, consumer) - run_begin(s, STREAM_OWED, group, consumer);
}

nd_arg consumer_name(stream *s, uint32_t group, uint32_t consumer, nd_place *p)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_arg k = run_key(key, STREAM_NAME, group, consumer);
    return stream_find(s, &k, p) ? p->elem.val : (nd_arg){(const uint8_t *)"", 0};
}

/* ---- walks ---- */

static uint64_t walk(stream *s, nd_walker *w, uint64_t from, uint64_t end)
{
    nd_walker_begin(w, &s->h, ND_TREE_MAIN, from, end - from, false);
    return end - from;
}

uint64_t groups_walk(stream *s, nd_walker *w)
{
    const uint8_t first = STREAM_GROUP, behind = STREAM_GROUP + 1;
    return walk(s, w, stream_rank(s, &(nd_arg){&first, 1}), stream_rank(s, &(nd_arg){&behind, 1}));
}

group_state group_of(const nd_elem *e, nd_arg *name)
{
    group_state g;
    *name = (nd_arg){e->key.ptr + 1, e->key.len - 1};
    memcpy(&g, e->val.ptr, sizeof g);
    return g;
}

uint64_t consumers_walk(stream *s, uint32_t group, nd_walker *w)
{
    return walk(s, w, run_begin(s, STREAM_CONSUMER, group, 0), run_end(s, STREAM_CONSUMER, group, 0));
}

consumer_state consumer_of(const nd_elem *e, nd_arg *name)
{
    consumer_state who;
    *name = (nd_arg){e->key.ptr + 5, e->key.len - 5};
    memcpy(&who, e->val.ptr, sizeof who);
    return who;
}

/* ---- what is owed ---- */

bool pending_find(stream *s, uint32_t group, stream_id id, pending_state *out)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_place p;
    nd_arg k = pending_key(key, group, 0, id);
    if (!stream_find(s, &k, &p))
        return false;
    memcpy(out, p.elem.val.ptr, sizeof *out);
    return true;
}

void pending_give(stream *s, uint32_t group, stream_id id, const pending_state *now)
{
    uint8_t key[STREAM_KEY_BYTES];
    pending_state before = {0};
    nd_place p;
    nd_arg k = pending_key(key, group, 0, id);
    if (stream_find(s, &k, &p))
        memcpy(&before, p.elem.val.ptr, sizeof before);
    nd_coll_put(&s->h, &p, &k, &(nd_arg){(const uint8_t *)now, sizeof *now});
    if (before.consumer == now->consumer)
        return;
    if (before.consumer) {
        k = pending_key(key, group, before.consumer, id);
        stream_remove(s, &k);
    }
    k = pending_key(key, group, now->consumer, id);
    stream_put(s, &k, &(nd_arg){(const uint8_t *)"", 0});
}

void pending_drop(stream *s, uint32_t group, stream_id id, const pending_state *was)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_arg owed = pending_key(key, group, was->consumer, id);
    stream_remove(s, &owed);
    nd_arg k = pending_key(key, group, 0, id);
    stream_remove(s, &k);
}

uint64_t pending_from(stream *s, uint32_t group, uint32_t consumer, stream_id from)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_arg k = pending_key(key, group, consumer, from);
    return stream_rank(s, &k);
}

uint64_t pending_end(stream *s, uint32_t group, uint32_t consumer)
{
    return run_end(s, consumer ? STREAM_OWED : STREAM_PENDING, group, consumer);
}

stream_id pending_id(const nd_elem *e) { return stream_id_of(&e->key, e->key.ptr[0] == STREAM_OWED ? 9 : 5); }

/* ---- how far a group is ---- */

bool stream_has_gap(stream *s, stream_id from)
{
    stream_id first;
    const stream_id deleted = s->meta.deleted;
    return !stream_id_is_zero(deleted) && stream_id_compare(from, deleted) <= 0 &&
           stream_first_from(s, STREAM_ID_LEAST, &first) && stream_id_compare(first, deleted) <= 0;
}

int64_t stream_read_at(stream *s, stream_id id)
{
    const stream_meta *m = &s->meta;
    const int order = stream_id_compare(id, m->last);
    stream_id first = {0, 0};
    if (m->added == 0)
        return 0;
    if (m->length == 0 && order <= 0)
        return (int64_t)m->added;
    if (order >= 0)
        return order == 0 ? (int64_t)m->added : STREAM_READ_UNKNOWN;
    stream_first_from(s, STREAM_ID_LEAST, &first);
    const int behind = stream_id_compare(id, first);
    const bool whole = stream_id_is_zero(m->deleted) || stream_id_compare(m->deleted, first) < 0;
    if (!whole || behind > 0)
        return STREAM_READ_UNKNOWN;
    return (int64_t)(m->added - m->length) + (behind == 0);
}

uint64_t stream_news(nd_store *store, uint32_t vshard, const nd_arg *key, const nd_arg *group, int64_t now_ms,
                     int *fatal)
{
    nd_reply none = {.discard = true};
    nd_cmd c = {.store = store, .vshard = vshard, .now_ms = now_ms, .argv = key, .argc = 1, .reply = &none};
    stream s;
    group_state g;
    stream_open(&c, 0, &s);
    *fatal = c.fatal;
    if (cmd_stopped(&c) || !group_find(&s, group, &g))
        return UINT64_MAX;
    uint64_t n = stream_id_next(&g.last) ? nd_coll_count(&s.h) - stream_entries_from(&s, g.last) : 0;
    *fatal = c.fatal;
    return s.meta.length ? n : 0;
}
