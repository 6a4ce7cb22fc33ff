/* stream.c: reading streams; see stream.h. Nothing is trusted: ids have to rise, and all counts to fit what is there. */
#include "commands/rdb/stream.h"

#include <errno.h>

#include "base/num.h"
#include "commands/rdb/reader.h"

enum { ENTRY_DELETED = 1, ENTRY_SAME_FIELDS = 2 };
#define ID_BYTES 16
#define NODE_HEADER_BYTES 6

static uint64_t read_u64(reader *r)
{
    uint64_t v = 0;
    r->bad |= r->end - r->p < 8;
    if (r->bad)
        return 0;
    memcpy(&v, r->p, 8);
    r->p += 8;
    return v;
}

static stream_id read_raw_id(reader *r)
{
    uint64_t ms = __builtin_bswap64(read_u64(r)), seq = __builtin_bswap64(read_u64(r));
    return (stream_id){ms, seq};
}

static stream_id read_length_encoded_id(reader *r)
{
    uint64_t ms = reader_next_length(r), seq = reader_next_length(r);
    return (stream_id){ms, seq};
}

/* ---- entries ---- */

typedef struct cell { /* an element of a node; numbers have their digits here */
    nd_arg arg;
    char digits[ND_RDB_DIGITS];
} cell;

typedef struct node {
    nd_rdb_pack pack;
    stream_id master;
    cell *names, *cells; /* the node's field names; the entry's alternating names and values */
    nd_arg *pairs;
    uint64_t names_n, cells_cap;
} node;

static bool next_listpack_element(node *n, cell *c)
{
    if (!nd_rdb_listpack_next(&n->pack, &c->arg, c->digits))
        n->pack.bad = true;
    return !n->pack.bad;
}

static uint64_t next_number(node *n)
{
    cell c;
    int64_t v = 0;
    if (next_listpack_element(n, &c) && !nd_parse_i64(c.arg.ptr, c.arg.len, &v))
        n->pack.bad = true;
    return n->pack.bad ? 0 : (uint64_t)v;
}

/* Reads a count, which must fit the remaining input at two bytes per element. */
static uint64_t read_listpack_count(node *n)
{
    uint64_t v = next_number(n);
    n->pack.bad |= v > (uint64_t)(n->pack.end - n->pack.p) / 2;
    return n->pack.bad ? 0 : v;
}

static void reserve_cells(node *n, uint64_t fields)
{
    if (2 * fields <= n->cells_cap)
        return;
    n->cells_cap = 2 * fields;
    n->cells = realloc(n->cells, n->cells_cap * sizeof *n->cells);
    n->pairs = realloc(n->pairs, n->cells_cap * sizeof *n->pairs);
    ND_ASSERT(n->cells && n->pairs);
}

static stream_id read_entry(node *n, bool *deleted, uint64_t *fields)
{
    const uint64_t flags = next_number(n), ms = next_number(n), seq = next_number(n);
    const bool same = flags & ENTRY_SAME_FIELDS;
    *deleted = flags & ENTRY_DELETED;
    *fields = same ? n->names_n : read_listpack_count(n);
    reserve_cells(n, *fields);
    for (uint64_t i = 0; i < *fields && !n->pack.bad; i++) {
        const cell *name = same ? &n->names[i] : &n->cells[2 * i];
        if (!same)
            next_listpack_element(n, &n->cells[2 * i]);
        next_listpack_element(n, &n->cells[2 * i + 1]);
        n->pairs[2 * i] = name->arg;
        n->pairs[2 * i + 1] = n->cells[2 * i + 1].arg;
    }
    next_number(n); /* the element count, for reading backwards */
    n->pack.bad |= *fields == 0;
    return (stream_id){n->master.ms + ms, n->master.seq + seq};
}

/* Reads one node's entries, whose ids must be above *last, and returns their number. */
static uint64_t read_listpack_node(reader *r, const rdb_stream_visitor *visitor, stream_id *last)
{
    nd_arg key = reader_next_string(r), blob = reader_next_string(r);
    uint64_t there = 0;
    r->bad |= r->bad || key.len != ID_BYTES || blob.len < NODE_HEADER_BYTES;
    if (!r->bad) {
        reader id = {.p = key.ptr, .end = key.ptr + key.len};
        node n = {.pack = {.p = blob.ptr + NODE_HEADER_BYTES, .end = blob.ptr + blob.len}, .master = read_raw_id(&id)};
        uint64_t count = read_listpack_count(&n), gone = read_listpack_count(&n);
        n.names_n = read_listpack_count(&n);
        n.names = calloc(n.names_n + 1, sizeof *n.names);
        ND_ASSERT(n.names);
        for (uint64_t i = 0; i < n.names_n && !n.pack.bad; i++)
            next_listpack_element(&n, &n.names[i]);
        next_number(&n);
        for (uint64_t i = 0; i < count + gone && !n.pack.bad; i++) {
            bool deleted;
            uint64_t fields;
            stream_id one = read_entry(&n, &deleted, &fields);
            if (deleted || n.pack.bad)
                continue;
            n.pack.bad |= stream_id_compare(one, *last) <= 0;
            *last = one;
            there++;
            if (visitor && !n.pack.bad)
                n.pack.bad = !visitor->entry(visitor->ctx, one, n.pairs, (uint32_t)fields);
        }
        r->bad |= n.pack.bad || there != count || n.pack.end - n.pack.p != 1;
        free(n.names);
        free(n.cells);
        free(n.pairs);
    }
    reader_free_string(&key);
    reader_free_string(&blob);
    return there;
}

/* ---- groups ---- */

typedef struct pending_entry {
    stream_id id;
    pending_state state;
    bool taken;
} pending_entry;

static pending_entry *find_pending(pending_entry *v, uint64_t n, stream_id id)
{
    uint64_t lo = 0, hi = n;
    while (lo < hi) {
        uint64_t middle = (lo + hi) / 2;
        if (stream_id_compare(v[middle].id, id) < 0)
            lo = middle + 1;
        else
            hi = middle;
    }
    return lo < n && stream_id_compare(v[lo].id, id) == 0 && !v[lo].taken ? &v[lo] : NULL;
}

/* Reads a group's pending entries, in order of id. */
static pending_entry *read_pending_entries(reader *r, uint64_t *n)
{
    *n = reader_next_length(r);
    r->bad |= *n > (uint64_t)(r->end - r->p) / (ID_BYTES + 9);
    pending_entry *all = calloc(r->bad ? 1 : *n + 1, sizeof *all);
    ND_ASSERT(all);
    for (uint64_t i = 0; i < *n && !r->bad; i++) {
        all[i].id = read_raw_id(r);
        all[i].state.delivered_ms = (int64_t)read_u64(r);
        uint64_t times = reader_next_length(r);
        all[i].state.times = times < INT64_MAX ? times : INT64_MAX;
        r->bad |= i > 0 && stream_id_compare(all[i - 1].id, all[i].id) >= 0;
    }
    return all;
}

/* Reads `count` ids of the group's pending entries, which belong to the last consumer. */
static void read_pending_ids(reader *r, const rdb_stream_visitor *visitor, pending_entry *all, uint64_t n,
                             uint64_t count)
{
    for (uint64_t i = 0; i < count && !r->bad; i++) {
        pending_entry *one = find_pending(all, n, read_raw_id(r));
        r->bad |= !one;
        if (r->bad)
            break;
        one->taken = true;
        if (visitor)
            visitor->pending(visitor->ctx, one->id, &one->state);
    }
}

/* Reads one consumer and its pending entries, and returns their number. */
static uint64_t read_consumer(reader *r, uint32_t type, const rdb_stream_visitor *visitor, pending_entry *all,
                              uint64_t n)
{
    nd_arg name = reader_next_string(r);
    consumer_state who = {.seen_ms = (int64_t)read_u64(r)};
    who.active_ms = type >= RDB_STREAM_3 ? (int64_t)read_u64(r) : who.seen_ms;
    const uint64_t owes = reader_next_length(r);
    r->bad |= r->bad || name.len > STREAM_NAME_BYTES_MAX || owes > n;
    if (visitor && !r->bad)
        visitor->consumer(visitor->ctx, &name, &who);
    read_pending_ids(r, visitor, all, n, owes);
    reader_free_string(&name);
    return owes;
}

/* Reads the entries that XNACK has released, which have no owner; returns how many. */
static uint64_t read_unowned_pending_entries(reader *r, const rdb_stream_visitor *visitor, pending_entry *all,
                                             uint64_t n)
{
    const uint64_t count = reader_next_length(r);
    r->bad |= count > n;
    if (visitor && count && !r->bad)
        visitor->consumer(visitor->ctx, NULL, &(consumer_state){0});
    read_pending_ids(r, visitor, all, n, count);
    return count;
}

static void read_group(reader *r, uint32_t type, const rdb_stream_visitor *visitor)
{
    nd_arg name = reader_next_string(r);
    group_state g = {.last = read_length_encoded_id(r), .read = STREAM_READ_UNKNOWN};
    if (type >= RDB_STREAM_2)
        g.read = (int64_t)reader_next_length(r);
    r->bad |= name.len > STREAM_NAME_BYTES_MAX || g.read < STREAM_READ_UNKNOWN;
    uint64_t n, taken = 0;
    pending_entry *all = read_pending_entries(r, &n);
    if (visitor && !r->bad)
        visitor->group(visitor->ctx, &name, &g);
    for (uint64_t consumers = reader_next_length(r); consumers > 0 && !r->bad; consumers--)
        taken += read_consumer(r, type, visitor, all, n);
    if (type == RDB_STREAM_5)
        taken += read_unowned_pending_entries(r, visitor, all, n);
    r->bad |= taken != n;
    free(all);
    reader_free_string(&name);
}

static void skip_string(reader *r)
{
    nd_arg text = reader_next_string(r);
    reader_free_string(&text);
}

/* Skips the idempotent producers that Redis stores since 8.6. */
static void skip_producers(reader *r)
{
    reader_next_length(r), reader_next_length(r);
    for (uint64_t producers = reader_next_length(r); producers > 0 && !r->bad; producers--) {
        skip_string(r);
        for (uint64_t entries = reader_next_length(r); entries > 0 && !r->bad; entries--) {
            skip_string(r);
            reader_next_length(r), reader_next_length(r);
        }
    }
    reader_next_length(r), reader_next_length(r);
}

int64_t rdb_stream_read(uint32_t type, const uint8_t *p, uint64_t n, const rdb_stream_visitor *visitor)
{
    reader r = {.p = p, .end = p + n};
    stream_id last = {0, 0};
    uint64_t there = 0;
    for (uint64_t nodes = reader_next_length(&r); nodes > 0 && !r.bad; nodes--)
        there += read_listpack_node(&r, visitor, &last);
    stream_meta m = {.length = reader_next_length(&r)};
    m.last = read_length_encoded_id(&r);
    m.added = m.length;
    if (type >= RDB_STREAM_2) {
        read_length_encoded_id(&r); /* the first entry's id */
        m.deleted = read_length_encoded_id(&r);
        m.added = reader_next_length(&r);
    }
    r.bad |= m.length != there || m.added < m.length || stream_id_compare(m.last, last) < 0;
    if (visitor && !r.bad)
        visitor->figures(visitor->ctx, &m);
    for (uint64_t groups = reader_next_length(&r); groups > 0 && !r.bad; groups--)
        read_group(&r, type, visitor);
    if (type >= RDB_STREAM_4)
        skip_producers(&r);
    return r.bad ? -EBADMSG : r.p - p;
}
