/* stream_write.c: streams for Redis: as a value of a dump, and as commands. See stream.h. */
#include "commands/rdb/stream.h"

#include "base/num.h"

#define NODE_ENTRIES 100 /* entries per node, as in Redis */
#define NODE_BYTES 4096
#define SAME_FIELDS 2
#define PACK_END 0xff
#define PACK_HEADER_BYTES 6

/* ---- packed lists ---- */

/* Writes the back-length after an element, which allows reading backwards. */
static void pack_back_length(nd_reply *to, size_t size)
{
    uint8_t b[5];
    uint32_t n = size < 128 ? 1 : size < 16383 ? 2 : size < 2097151 ? 3 : size < 268435455 ? 4 : 5;
    for (uint32_t i = n; i-- > 0; size >>= 7)
        b[i] = (uint8_t)((size & 127) | (i ? 128 : 0));
    nd_reply_raw(to, b, n);
}

static void pack_number(nd_reply *to, uint64_t v)
{
    uint8_t b[9] = {0xf4};
    if (v < 128) {
        b[0] = (uint8_t)v;
        nd_reply_raw(to, b, 1);
        pack_back_length(to, 1);
        return;
    }
    memcpy(b + 1, &v, 8);
    nd_reply_raw(to, b, 9);
    pack_back_length(to, 9);
}

static void pack_text(nd_reply *to, const nd_arg *a)
{
    uint8_t b[5] = {0xf0};
    uint32_t n = a->len < 64 ? 1 : a->len < 4096 ? 2 : 5;
    if (n == 1) {
        b[0] = (uint8_t)(0x80 | a->len);
    } else if (n == 2) {
        b[0] = (uint8_t)(0xe0 | a->len >> 8);
        b[1] = (uint8_t)a->len;
    } else {
        memcpy(b + 1, &a->len, 4);
    }
    nd_reply_raw(to, b, n);
    nd_reply_raw(to, a->ptr, a->len);
    pack_back_length(to, (size_t)n + a->len);
}

/* ---- nodes of entries ---- */

typedef struct node {
    nd_reply names, entries;
    stream_id first;
    uint64_t fields, n, elements;
} node;

static void flush_listpack_node(nd_reply *to, node *k)
{
    if (k->n == 0)
        return;
    nd_reply pack;
    uint8_t header[PACK_HEADER_BYTES] = {0};
    const uint64_t id[2] = {__builtin_bswap64(k->first.ms), __builtin_bswap64(k->first.seq)};
    nd_reply_init(&pack);
    nd_reply_raw(&pack, header, sizeof header);
    pack_number(&pack, k->n);
    pack_number(&pack, 0);
    pack_number(&pack, k->fields);
    nd_reply_raw(&pack, k->names.buf, k->names.len);
    pack_number(&pack, 0);
    nd_reply_raw(&pack, k->entries.buf, k->entries.len);
    nd_reply_raw(&pack, &(uint8_t){PACK_END}, 1);
    const uint32_t size = (uint32_t)pack.len;
    const uint64_t elements = 4 + k->fields + k->elements;
    const uint16_t told = elements < UINT16_MAX ? (uint16_t)elements : UINT16_MAX;
    memcpy(pack.buf, &size, 4);
    memcpy(pack.buf + 4, &told, 2);
    nd_rdb_put_string(to, (const uint8_t *)id, sizeof id);
    nd_rdb_put_string(to, pack.buf, size);
    nd_reply_free(&pack);
    k->names.len = k->entries.len = 0;
    k->n = k->elements = 0;
}

static bool has_node_field_names(const node *k, stream_entry x, nd_reply *scratch)
{
    nd_arg name, value;
    scratch->len = 0;
    if (x.fields != k->fields)
        return false;
    while (stream_entry_next(&x, &name, &value))
        pack_text(scratch, &name);
    return scratch->len == k->names.len && memcmp(scratch->buf, k->names.buf, scratch->len) == 0;
}

static void add_entry(node *k, stream_entry x, nd_reply *scratch)
{
    nd_arg name, value;
    if (k->n == 0) {
        k->first = x.id;
        k->fields = x.fields;
        for (stream_entry own = x; stream_entry_next(&own, &name, &value);)
            pack_text(&k->names, &name);
    }
    const bool same = has_node_field_names(k, x, scratch);
    pack_number(&k->entries, same ? SAME_FIELDS : 0);
    pack_number(&k->entries, x.id.ms - k->first.ms);
    pack_number(&k->entries, x.id.seq - k->first.seq);
    if (!same)
        pack_number(&k->entries, x.fields);
    while (stream_entry_next(&x, &name, &value)) {
        if (!same)
            pack_text(&k->entries, &name);
        pack_text(&k->entries, &value);
    }
    const uint64_t elements = same ? 3 + (uint64_t)x.fields : 4 + 2 * (uint64_t)x.fields;
    pack_number(&k->entries, elements);
    k->elements += elements + 1;
    k->n++;
}

/* Writes the entries as listpack nodes, and returns the number of nodes. */
static uint64_t write_entries(nd_reply *to, stream *s, uint64_t bytes_max)
{
    node k = {0};
    nd_reply scratch = {0};
    nd_walker w;
    nd_elem e;
    uint64_t nodes = 0;
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, nd_coll_count(&s->h) - s->meta.length, s->meta.length, false);
    while (to->len < bytes_max && nd_walker_next(&w, &e)) {
        if (k.n == NODE_ENTRIES || k.entries.len >= NODE_BYTES)
            flush_listpack_node(to, &k);
        nodes += k.n == 0;
        add_entry(&k, stream_entry_decode(s, &e), &scratch);
    }
    flush_listpack_node(to, &k);
    nd_walker_end(&w);
    nd_reply_free(&k.names);
    nd_reply_free(&k.entries);
    nd_reply_free(&scratch);
    return nodes;
}

/* ---- the rest of the value ---- */

static void put_id(nd_reply *to, stream_id id)
{
    nd_rdb_put_length(to, id.ms);
    nd_rdb_put_length(to, id.seq);
}

static void put_raw_id(nd_reply *to, stream_id id)
{
    const uint64_t raw[2] = {__builtin_bswap64(id.ms), __builtin_bswap64(id.seq)};
    nd_reply_raw(to, raw, sizeof raw);
}

/* Writes a group's pending entries with time and count (consumer 0), or only the ids of one consumer's. */
static void put_pending(nd_reply *to, stream *s, uint32_t group, uint32_t consumer)
{
    const uint64_t from = pending_rank_from(s, group, consumer, STREAM_ID_LEAST),
                   n = pending_end_rank(s, group, consumer) - from;
    nd_walker w;
    nd_elem e;
    nd_rdb_put_length(to, n);
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, from, n, false);
    while (nd_walker_next(&w, &e)) {
        put_raw_id(to, pending_id(&e));
        if (consumer)
            continue;
        const pending_state p = pending_decode(&e);
        nd_reply_raw(to, &(int64_t){pending_delivery_time(&p)}, 8);
        nd_rdb_put_length(to, p.times);
    }
    nd_walker_end(&w);
}

static void put_group(nd_reply *to, stream *s, const nd_elem *group, uint8_t type)
{
    nd_arg name;
    const group_state g = group_decode(group, &name);
    nd_walker w;
    nd_elem e;
    nd_rdb_put_string(to, name.ptr, name.len);
    put_id(to, g.last);
    nd_rdb_put_length(to, (uint64_t)g.read);
    put_pending(to, s, g.number, 0);
    nd_rdb_put_length(to, consumers_walk(s, g.number, &w));
    while (nd_walker_next(&w, &e)) {
        const consumer_state who = consumer_decode(&e, &name);
        nd_rdb_put_string(to, name.ptr, name.len);
        nd_reply_raw(to, &who.seen_ms, 8);
        if (type >= RDB_STREAM_3)
            nd_reply_raw(to, &who.active_ms, 8);
        put_pending(to, s, g.number, who.number);
    }
    nd_walker_end(&w);
    if (type != RDB_STREAM_5)
        return;
    nd_rdb_put_length(to, released_entries_walk(s, g.number, &w));
    while (nd_walker_next(&w, &e))
        put_raw_id(to, pending_id(&e));
    nd_walker_end(&w);
}

/* Returns the oldest RDB type that can represent the group. */
static uint8_t rdb_type_for_group(stream *s, uint32_t group, bool exact)
{
    nd_walker w;
    nd_elem e;
    nd_arg name;
    uint8_t type = RDB_STREAM_2;
    if (s->meta.idle_indexed && released_entries_walk(s, group, &w) > 0)
        return RDB_STREAM_5;
    consumers_walk(s, group, &w);
    while (exact && type == RDB_STREAM_2 && nd_walker_next(&w, &e)) {
        const consumer_state who = consumer_decode(&e, &name);
        type = who.active_ms == who.seen_ms ? RDB_STREAM_2 : RDB_STREAM_3;
    }
    nd_walker_end(&w);
    return type;
}

static uint8_t rdb_type_for_stream(stream *s, bool exact)
{
    nd_walker w;
    nd_elem e;
    nd_arg name;
    uint8_t type = RDB_STREAM_2;
    groups_walk(s, &w);
    while (nd_walker_next(&w, &e)) {
        const uint8_t needed = rdb_type_for_group(s, group_decode(&e, &name).number, exact);
        type = needed > type ? needed : type;
    }
    nd_walker_end(&w);
    return type;
}

/* Writes an empty section of idempotent producers: Redis's default duration and size, no producer, and two zero
 * counters. */
static void put_empty_producer_section(nd_reply *to)
{
    static const uint8_t lengths[] = {100, 100, 0, 0, 0};
    for (size_t i = 0; i < sizeof lengths; i++)
        nd_rdb_put_length(to, lengths[i]);
}

void rdb_stream_write(nd_reply *to, stream *s, bool exact, uint64_t bytes_max)
{
    const uint8_t type = rdb_type_for_stream(s, exact);
    nd_reply entries = {0};
    stream_id first = {0, 0};
    nd_walker w;
    nd_elem e;
    nd_reply_raw(to, &type, 1);
    nd_rdb_put_length(to, write_entries(&entries, s, bytes_max));
    nd_reply_raw(to, entries.buf, entries.len);
    nd_reply_free(&entries);
    stream_first_id_from(s, STREAM_ID_LEAST, &first);
    nd_rdb_put_length(to, s->meta.length);
    put_id(to, s->meta.last);
    put_id(to, first);
    put_id(to, s->meta.deleted);
    nd_rdb_put_length(to, s->meta.added);
    nd_rdb_put_length(to, groups_walk(s, &w));
    while (to->len < bytes_max && nd_walker_next(&w, &e))
        put_group(to, s, &e, type);
    nd_walker_end(&w);
    if (type == RDB_STREAM_5)
        put_empty_producer_section(to);
}

/* ---- as commands ---- */

typedef struct commands {
    nd_reply *out;
    const nd_arg *key;
    int64_t n;
    uint64_t entries;
    nd_arg group, consumer;
    bool released; /* the pending entries that follow have no consumer */
} commands;

static void emit_text(commands *k, const char *word) { nd_reply_bulk(k->out, word, strlen(word)); }

static void emit_arg(commands *k, const nd_arg *a) { nd_reply_bulk(k->out, a->ptr, a->len); }

static void emit_number(commands *k, int64_t v)
{
    char digits[24];
    nd_reply_bulk(k->out, digits, nd_print_i64(digits, v));
}

static void emit_id(commands *k, stream_id i)
{
    char digits[STREAM_ID_CHARS];
    nd_reply_bulk(k->out, digits, stream_id_print(digits, i));
}

static void emit_command_header(commands *k, uint64_t arguments, const char *name, const char *sub)
{
    nd_reply_array(k->out, arguments);
    emit_text(k, name);
    if (sub)
        emit_text(k, sub);
    emit_arg(k, k->key);
    k->n++;
}

static bool emit_entry_command(void *ctx, stream_id i, const nd_arg *pairs, uint32_t fields)
{
    commands *k = ctx;
    emit_command_header(k, 3 + 2 * (uint64_t)fields, "XADD", NULL);
    emit_id(k, i);
    for (uint32_t f = 0; f < 2 * fields; f++)
        emit_arg(k, &pairs[f]);
    k->entries++;
    return true;
}

static void emit_metadata_commands(void *ctx, const stream_meta *m)
{
    commands *k = ctx;
    if (k->entries == 0) {
        emit_command_header(k, 6, "XGROUP", "CREATE");
        emit_text(k, "g");
        emit_text(k, "0");
        emit_text(k, "MKSTREAM");
        emit_command_header(k, 4, "XGROUP", "DESTROY");
        emit_text(k, "g");
    }
    emit_command_header(k, 7, "XSETID", NULL);
    emit_id(k, m->last);
    emit_text(k, "ENTRIESADDED");
    emit_number(k, (int64_t)m->added);
    emit_text(k, "MAXDELETEDID");
    emit_id(k, m->deleted);
}

static void emit_group_command(void *ctx, const nd_arg *name, const group_state *g)
{
    commands *k = ctx;
    emit_command_header(k, 7, "XGROUP", "CREATE");
    emit_arg(k, name);
    emit_id(k, g->last);
    emit_text(k, "ENTRIESREAD");
    emit_number(k, g->read);
    k->group = *name;
}

static void emit_consumer_command(void *ctx, const nd_arg *name, const consumer_state *who)
{
    commands *k = ctx;
    (void)who;
    k->released = !name;
    if (k->released)
        return;
    emit_command_header(k, 5, "XGROUP", "CREATECONSUMER");
    emit_arg(k, &k->group);
    emit_arg(k, name);
    k->consumer = *name;
}

static void emit_xnack(commands *k, stream_id i, const pending_state *p)
{
    emit_command_header(k, 10, "XNACK", NULL);
    emit_arg(k, &k->group);
    emit_text(k, "FAIL");
    emit_text(k, "IDS");
    emit_text(k, "1");
    emit_id(k, i);
    emit_text(k, "RETRYCOUNT");
    emit_number(k, (int64_t)p->times);
    emit_text(k, "FORCE");
}

static void emit_pending_command(void *ctx, stream_id i, const pending_state *p)
{
    commands *k = ctx;
    if (k->released) {
        emit_xnack(k, i, p);
        return;
    }
    emit_command_header(k, 12, "XCLAIM", NULL);
    emit_arg(k, &k->group);
    emit_arg(k, &k->consumer);
    emit_text(k, "0");
    emit_id(k, i);
    emit_text(k, "TIME");
    emit_number(k, p->delivered_ms);
    emit_text(k, "RETRYCOUNT");
    emit_number(k, (int64_t)p->times);
    emit_text(k, "FORCE");
    emit_text(k, "JUSTID");
}

int64_t rdb_stream_commands(uint32_t type, const uint8_t *p, uint64_t n, const nd_arg *key, nd_reply *out)
{
    commands k = {.out = out, .key = key};
    const rdb_stream_visitor visitor = {&k,
                                        emit_entry_command,
                                        emit_metadata_commands,
                                        emit_group_command,
                                        emit_consumer_command,
                                        emit_pending_command};
    int64_t rc = rdb_stream_read(type, p, n, &visitor);
    return rc < 0 ? rc : k.n;
}
