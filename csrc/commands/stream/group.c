/* group.c: see group.h. */
#include "commands/stream/group.h"
#include "commands/old_entries.h"

#define NAMED_KEY_BYTES (5 + STREAM_NAME_BYTES_MAX)
#define IDLE_PREFIX_BYTES 14 /* key bytes before the id */
#define POLL_NOTED_MS 1000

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

/* Builds the key prefix of a group's, or a consumer's, elements of one kind. */
static nd_arg section_prefix(uint8_t to[STREAM_KEY_BYTES], uint8_t kind, uint32_t group, uint32_t consumer)
{
    to[0] = kind;
    uint8_t *p = put_number(to + 1, group);
    if (consumer)
        p = put_number(p, consumer);
    return (nd_arg){to, (uint32_t)(p - to)};
}

/* Builds the key of a pending entry: the consumer's, or the group's if consumer is 0. */
static nd_arg pending_key(uint8_t to[STREAM_KEY_BYTES], uint32_t group, uint32_t consumer, stream_id id)
{
    nd_arg key = section_prefix(to, consumer ? STREAM_OWED : STREAM_PENDING, group, consumer);
    key.len += stream_id_key(to + key.len, id);
    return key;
}

static nd_arg idle_prefix(uint8_t to[STREAM_KEY_BYTES], uint32_t group, bool owned, int64_t time)
{
    const uint64_t sorted = __builtin_bswap64((uint64_t)time ^ 1ull << 63);
    section_prefix(to, STREAM_IDLE, group, 0);
    to[5] = owned;
    memcpy(to + 6, &sorted, 8);
    return (nd_arg){to, IDLE_PREFIX_BYTES};
}

static nd_arg idle_key(uint8_t to[STREAM_KEY_BYTES], uint32_t group, stream_id id, const pending_state *p)
{
    nd_arg key = idle_prefix(to, group, p->consumer != 0, p->delivered_ms);
    key.len += stream_id_key(to + key.len, id);
    return key;
}

/* Adds the IDLE element of a pending entry, or removes it, if the stream has such elements. */
static void update_idle_index(stream *s, uint32_t group, stream_id id, const pending_state *p, bool adds)
{
    uint8_t key[STREAM_KEY_BYTES];
    if (!s->meta.idle_indexed)
        return;
    const nd_arg k = idle_key(key, group, id, p);
    if (adds)
        stream_put_element(s, &k, &(nd_arg){(const uint8_t *)"", 0});
    else
        stream_remove_element(s, &k);
}

static uint64_t first_rank_of_prefix(stream *s, uint8_t kind, uint32_t group, uint32_t consumer)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_arg first = section_prefix(key, kind, group, consumer);
    return stream_rank_of_key(s, &first);
}

/* Returns the rank after the last element with this prefix. Group and consumer numbers are too small to overflow. */
static uint64_t rank_after_prefix(stream *s, uint8_t kind, uint32_t group, uint32_t consumer)
{
    return first_rank_of_prefix(s, kind, group + !consumer, consumer + !!consumer);
}

static void drop_section(stream *s, uint8_t kind, uint32_t group, uint32_t consumer)
{
    uint64_t first = first_rank_of_prefix(s, kind, group, consumer);
    cmd_remove_range(&s->h, first, rank_after_prefix(s, kind, group, consumer) - first);
}

void group_check_name(nd_cmd *c, const nd_arg *name)
{
    if (name->len > STREAM_NAME_BYTES_MAX)
        cmd_refuse(c, "ERR names of groups and consumers have at most 4096 bytes here");
}

/* ---- groups ---- */

bool group_find(stream *s, const nd_arg *name, group_state *g)
{
    uint8_t key[NAMED_KEY_BYTES];
    nd_place p;
    if (!s->h.exists || name->len > STREAM_NAME_BYTES_MAX)
        return false;
    nd_arg k = group_key(key, name);
    if (!stream_find_element(s, &k, &p))
        return false;
    memcpy(g, p.elem.val.ptr, sizeof *g);
    return true;
}

void group_find_or_reply(nd_cmd *c, stream *s, group_state *g)
{
    if (cmd_stopped(c) || group_find(s, cmd_arg(c, 2), g))
        return;
    nd_arg name = nd_db_strip_prefix(cmd_arg(c, 1));
    cmd_errorf(c, "NOGROUP No such key '%.*s' or consumer group '%.*s'", (int)name.len, name.ptr,
               (int)cmd_arg(c, 2)->len, cmd_arg(c, 2)->ptr);
}

void group_put(stream *s, const nd_arg *name, const group_state *g)
{
    uint8_t key[NAMED_KEY_BYTES];
    nd_arg k = group_key(key, name);
    stream_put_element(s, &k, &(nd_arg){(const uint8_t *)g, sizeof *g});
}

void group_create(stream *s, const nd_arg *name, group_state *g)
{
    g->number = ++s->meta.numbers;
    g->zero = 0;
    stream_save_meta(s);
    group_put(s, name, g);
}

void group_drop(stream *s, const nd_arg *name, const group_state *g)
{
    uint8_t key[NAMED_KEY_BYTES];
    static const uint8_t kinds[] = {STREAM_CONSUMER, STREAM_NAME, STREAM_PENDING, STREAM_OWED};
    for (uint32_t i = 0; i < sizeof kinds; i++)
        drop_section(s, kinds[i], g->number, 0);
    if (s->meta.idle_indexed)
        drop_section(s, STREAM_IDLE, g->number, 0);
    nd_arg k = group_key(key, name);
    stream_remove_element(s, &k);
}

uint64_t group_pending_count(stream *s, uint32_t group)
{
    return pending_end_rank(s, group, 0) - first_rank_of_prefix(s, STREAM_PENDING, group, 0);
}

/* ---- consumers ---- */

static consumer_state decode_consumer_state(const nd_arg *val)
{
    consumer_state who = {0};
    memcpy(&who, val->ptr, val->len < sizeof who ? val->len : sizeof who);
    if (val->len < sizeof who)
        who.active_ms = who.seen_ms;
    return who;
}

bool consumer_find(stream *s, uint32_t group, const nd_arg *name, consumer_state *out)
{
    uint8_t key[NAMED_KEY_BYTES];
    nd_place p;
    if (name->len > STREAM_NAME_BYTES_MAX)
        return false;
    nd_arg k = consumer_key(key, group, name);
    if (!stream_find_element(s, &k, &p))
        return false;
    *out = decode_consumer_state(&p.elem.val);
    return true;
}

/* Stores the consumer, and assigns a number to a new one. */
static void consumer_store(stream *s, uint32_t group, const nd_arg *name, consumer_state *who)
{
    uint8_t key[NAMED_KEY_BYTES], number[STREAM_KEY_BYTES];
    if (!who->number) {
        who->number = ++s->meta.numbers;
        stream_save_meta(s);
        nd_arg k = section_prefix(number, STREAM_NAME, group, who->number);
        stream_put_element(s, &k, name);
    }
    const uint32_t size = who->active_ms == who->seen_ms ? offsetof(consumer_state, active_ms) : sizeof *who;
    nd_arg k = consumer_key(key, group, name);
    stream_put_element(s, &k, &(nd_arg){(const uint8_t *)who, size});
}

consumer_state consumer_put(stream *s, uint32_t group, const nd_arg *name, int64_t seen_ms, int64_t active_ms)
{
    consumer_state who = {0};
    consumer_find(s, group, name, &who);
    who.seen_ms = seen_ms;
    who.active_ms = active_ms;
    consumer_store(s, group, name, &who);
    return who;
}

consumer_state consumer_touch(const nd_cmd *c, stream *s, uint32_t group, const nd_arg *name, bool active)
{
    consumer_state who = {.active_ms = CONSUMER_NEVER_ACTIVE};
    consumer_find(s, group, name, &who);
    who.seen_ms = c->now_ms;
    if (active || old_entry_predates_stream_claims(c->level))
        who.active_ms = c->now_ms;
    consumer_store(s, group, name, &who);
    return who;
}

void consumer_record_empty_poll(const nd_cmd *c, stream *s, uint32_t group, const nd_arg *name)
{
    consumer_state who;
    if (old_entry_predates_stream_claims(c->level))
        return;
    if (!consumer_find(s, group, name, &who) || who.seen_ms <= c->now_ms - POLL_NOTED_MS)
        consumer_touch(c, s, group, name, false);
}

uint64_t consumer_drop(stream *s, uint32_t group, const nd_arg *name, const consumer_state *who)
{
    uint8_t key[NAMED_KEY_BYTES];
    const uint64_t owed = consumer_pending_count(s, group, who->number);
    const uint64_t first = first_rank_of_prefix(s, STREAM_OWED, group, who->number);
    nd_place p;
    for (uint64_t i = 0; i < owed && nd_coll_at(&s->h, ND_TREE_MAIN, first, &p);
         i++) { /* each removal shifts the later ranks down by one */
        uint8_t pending[STREAM_KEY_BYTES];
        const stream_id id = pending_id(&p.elem);
        pending_state was;
        if (s->meta.idle_indexed && pending_find(s, group, id, &was))
            update_idle_index(s, group, id, &was, false);
        nd_arg k = pending_key(pending, group, 0, id);
        stream_remove_element(s, &k);
    }
    drop_section(s, STREAM_OWED, group, who->number);
    drop_section(s, STREAM_NAME, group, who->number);
    nd_arg k = consumer_key(key, group, name);
    stream_remove_element(s, &k);
    return owed;
}

uint64_t consumer_pending_count(stream *s, uint32_t group, uint32_t consumer)
{
    return pending_end_rank(s, group, consumer) - first_rank_of_prefix(s, STREAM_OWED, group, consumer);
}

nd_arg consumer_name(stream *s, uint32_t group, uint32_t consumer, nd_place *p)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_arg k = section_prefix(key, STREAM_NAME, group, consumer);
    return consumer && stream_find_element(s, &k, p) ? p->elem.val : (nd_arg){(const uint8_t *)"", 0};
}

/* ---- walks ---- */

static uint64_t begin_rank_range_walk(stream *s, nd_walker *w, uint64_t from, uint64_t end)
{
    nd_walker_begin(w, &s->h, ND_TREE_MAIN, from, end - from, false);
    return end - from;
}

uint64_t groups_walk(stream *s, nd_walker *w)
{
    const uint8_t first = STREAM_GROUP, behind = STREAM_GROUP + 1;
    return begin_rank_range_walk(s, w, stream_rank_of_key(s, &(nd_arg){&first, 1}),
                                 stream_rank_of_key(s, &(nd_arg){&behind, 1}));
}

group_state group_decode(const nd_elem *e, nd_arg *name)
{
    group_state g;
    *name = (nd_arg){e->key.ptr + 1, e->key.len - 1};
    memcpy(&g, e->val.ptr, sizeof g);
    return g;
}

uint64_t consumers_walk(stream *s, uint32_t group, nd_walker *w)
{
    return begin_rank_range_walk(s, w, first_rank_of_prefix(s, STREAM_CONSUMER, group, 0),
                                 rank_after_prefix(s, STREAM_CONSUMER, group, 0));
}

consumer_state consumer_decode(const nd_elem *e, nd_arg *name)
{
    *name = (nd_arg){e->key.ptr + 5, e->key.len - 5};
    return decode_consumer_state(&e->val);
}

/* ---- pending entries ---- */

pending_state pending_decode(const nd_elem *e)
{
    pending_state p = {0};
    memcpy(&p, e->val.ptr, e->val.len < sizeof p ? e->val.len : sizeof p);
    return p;
}

bool pending_find(stream *s, uint32_t group, stream_id id, pending_state *out)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_place p;
    nd_arg k = pending_key(key, group, 0, id);
    if (!stream_find_element(s, &k, &p))
        return false;
    *out = pending_decode(&p.elem);
    return true;
}

void pending_assign(stream *s, uint32_t group, stream_id id, const pending_state *now)
{
    uint8_t key[STREAM_KEY_BYTES];
    pending_state before = {0};
    nd_place p;
    nd_arg k = pending_key(key, group, 0, id);
    const bool found = stream_find_element(s, &k, &p);
    if (found)
        before = pending_decode(&p.elem);
    const uint32_t size = now->times > UINT32_MAX ? sizeof *now : sizeof *now - sizeof(uint32_t);
    nd_coll_put(&s->h, &p, &k, &(nd_arg){(const uint8_t *)now, size});
    if (found)
        update_idle_index(s, group, id, &before, false);
    update_idle_index(s, group, id, now, true);
    if (before.consumer == now->consumer)
        return;
    if (before.consumer) {
        k = pending_key(key, group, before.consumer, id);
        stream_remove_element(s, &k);
    }
    if (now->consumer) {
        k = pending_key(key, group, now->consumer, id);
        stream_put_element(s, &k, &(nd_arg){(const uint8_t *)"", 0});
    }
}

void pending_drop(stream *s, uint32_t group, stream_id id, const pending_state *was)
{
    uint8_t key[STREAM_KEY_BYTES];
    update_idle_index(s, group, id, was, false);
    if (was->consumer) {
        nd_arg owed = pending_key(key, group, was->consumer, id);
        stream_remove_element(s, &owed);
    }
    nd_arg k = pending_key(key, group, 0, id);
    stream_remove_element(s, &k);
}

uint64_t pending_rank_from(stream *s, uint32_t group, uint32_t consumer, stream_id from)
{
    uint8_t key[STREAM_KEY_BYTES];
    nd_arg k = pending_key(key, group, consumer, from);
    return stream_rank_of_key(s, &k);
}

uint64_t pending_end_rank(stream *s, uint32_t group, uint32_t consumer)
{
    return rank_after_prefix(s, consumer ? STREAM_OWED : STREAM_PENDING, group, consumer);
}

stream_id pending_id(const nd_elem *e)
{
    const uint8_t kind = e->key.ptr[0];
    return stream_id_decode(&e->key, kind == STREAM_IDLE ? IDLE_PREFIX_BYTES : kind == STREAM_OWED ? 9 : 5);
}

/* ---- pending entries by idle time ---- */

void idle_index_build(stream *s)
{
    const uint8_t first = STREAM_PENDING, end = STREAM_PENDING + 1;
    nd_walker w;
    nd_elem e;
    if (s->meta.idle_indexed)
        return;
    s->meta.idle_indexed = 1;
    stream_save_meta(s);
    begin_rank_range_walk(s, &w, stream_rank_of_key(s, &(nd_arg){&first, 1}),
                          stream_rank_of_key(s, &(nd_arg){&end, 1}));
    while (nd_walker_next(&w, &e)) { /* the new elements sort after these, whose ranks stay */
        uint32_t group;
        memcpy(&group, e.key.ptr + 1, sizeof group);
        const pending_state p = pending_decode(&e);
        update_idle_index(s, __builtin_bswap32(group), pending_id(&e), &p, true);
    }
    nd_walker_end(&w);
}

/* Returns the rank after the group's released entries and those that were delivered before this time. */
static uint64_t idle_rank_before(stream *s, uint32_t group, int64_t time_ms)
{
    uint8_t key[STREAM_KEY_BYTES];
    const nd_arg k = idle_prefix(key, group, true, time_ms);
    return stream_rank_of_key(s, &k);
}

uint64_t released_entries_walk(stream *s, uint32_t group, nd_walker *w)
{
    return begin_rank_range_walk(s, w, first_rank_of_prefix(s, STREAM_IDLE, group, 0),
                                 idle_rank_before(s, group, INT64_MIN));
}

void claimable_walk(stream *s, uint32_t group, int64_t until_ms, nd_walker *w)
{
    begin_rank_range_walk(s, w, first_rank_of_prefix(s, STREAM_IDLE, group, 0),
                          idle_rank_before(s, group, until_ms + 1));
}

void pending_clear_owner(stream *s, uint32_t group, stream_id id, uint64_t times)
{
    pending_state last = {0};
    nd_place p;
    idle_index_build(s);
    const uint64_t end = idle_rank_before(s, group, INT64_MIN);
    if (end > first_rank_of_prefix(s, STREAM_IDLE, group, 0) && nd_coll_at(&s->h, ND_TREE_MAIN, end - 1, &p))
        pending_find(s, group, pending_id(&p.elem), &last);
    pending_assign(s, group, id, &(pending_state){.delivered_ms = last.delivered_ms + 1, .times = times});
}

/* ---- a group's progress ---- */

bool stream_has_deletions_from(stream *s, stream_id from)
{
    stream_id first;
    const stream_id deleted = s->meta.deleted;
    return !stream_id_is_zero(deleted) && stream_id_compare(from, deleted) <= 0 &&
           stream_first_id_from(s, STREAM_ID_LEAST, &first) && stream_id_compare(first, deleted) <= 0;
}

int64_t stream_entries_added_up_to(stream *s, stream_id id)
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
    stream_first_id_from(s, STREAM_ID_LEAST, &first);
    const int behind = stream_id_compare(id, first);
    const bool whole = stream_id_is_zero(m->deleted) || stream_id_compare(m->deleted, first) < 0;
    if (!whole || behind > 0)
        return STREAM_READ_UNKNOWN;
    return (int64_t)(m->added - m->length) + (behind == 0);
}

uint64_t stream_undelivered_count(nd_store *store, uint32_t vshard, const nd_arg *key, const nd_arg *group,
                                  int64_t now_ms, int *fatal)
{
    nd_reply none = {.discard = true};
    nd_cmd c = {.store = store, .vshard = vshard, .now_ms = now_ms, .argv = key, .argc = 1, .reply = &none};
    stream s;
    group_state g;
    stream_open(&c, 0, &s);
    *fatal = c.fatal;
    if (cmd_stopped(&c) || !group_find(&s, group, &g))
        return UINT64_MAX;
    uint64_t n = stream_id_next(&g.last) ? nd_coll_count(&s.h) - stream_rank_from_id(&s, g.last) : 0;
    *fatal = c.fatal;
    return s.meta.length ? n : 0;
}
