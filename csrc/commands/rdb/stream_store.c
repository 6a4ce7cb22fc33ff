/* stream_store.c: RESTORE of a stream: a dumped value is measured first, and then becomes the stream of a key. */
#include "commands/rdb/stream.h"
#include "commands/old_entries.h"

#include <errno.h>

#define TEXT_FRAME 16                      /* overhead of a name or value */
#define BYTES_MAX (2 * ND_ENTRY_BYTES_MAX) /* a packed value may expand greatly */

typedef struct stream_size {
    uint64_t size;
    bool unowned; /* some pending entries have no consumer */
} stream_size;

/* Adds an entry's size to the total. Returns false if that is too large. */
static bool measure_entry(void *ctx, stream_id id, const nd_arg *pairs, uint32_t fields)
{
    uint64_t *size = &((stream_size *)ctx)->size;
    (void)id;
    for (uint32_t i = 0; i < 2 * fields; i++)
        *size += pairs[i].len + TEXT_FRAME;
    return *size <= BYTES_MAX;
}

static void skip_metadata(void *ctx, const stream_meta *m) { (void)ctx, (void)m; }

static void skip_group(void *ctx, const nd_arg *name, const group_state *g) { (void)ctx, (void)name, (void)g; }

static void detect_unowned_entries(void *ctx, const nd_arg *name, const consumer_state *who)
{
    ((stream_size *)ctx)->unowned |= !name || (name->len == 0 && who->seen_ms == 0);
}

static void skip_pending(void *ctx, stream_id id, const pending_state *p) { (void)ctx, (void)id, (void)p; }

int64_t rdb_stream_measure(const nd_cmd *c, uint32_t type, const uint8_t *p, uint64_t n, bool *large)
{
    stream_size m = {0};
    const rdb_stream_visitor visitor = {&m,         measure_entry,          skip_metadata,
                                        skip_group, detect_unowned_entries, skip_pending};
    const int64_t taken = rdb_stream_read(type, p, n, &visitor);
    *large = m.size > BYTES_MAX;
    return m.unowned && type == RDB_STREAM_5 && old_entry_refuses_unowned(c->level) ? -EBADMSG : taken;
}

typedef struct restored_stream { /* the stream being restored */
    stream s;
    group_state group;
    consumer_state consumer; /* number 0: the entries that follow were released */
    uint32_t level;
} restored_stream;

static bool restore_entry(void *ctx, stream_id id, const nd_arg *pairs, uint32_t fields)
{
    stream_append(&((restored_stream *)ctx)->s, id, pairs, fields);
    return true;
}

static void restore_metadata(void *ctx, const stream_meta *m)
{
    stream *s = &((restored_stream *)ctx)->s;
    s->meta.last = m->last;
    s->meta.deleted = m->deleted;
    s->meta.added = m->added;
    stream_save_meta(s);
}

static void restore_group(void *ctx, const nd_arg *name, const group_state *g)
{
    restored_stream *m = ctx;
    m->group = *g;
    group_create(&m->s, name, &m->group);
}

/* Older versions represent released entries by a consumer with an empty name. */
static void restore_consumer(void *ctx, const nd_arg *name, const consumer_state *who)
{
    restored_stream *m = ctx;
    const nd_arg empty = {(const uint8_t *)"", 0};
    if (old_entry_predates_stream_claims(m->level))
        m->consumer = consumer_put(&m->s, m->group.number, name ? name : &empty, who->seen_ms, who->seen_ms);
    else
        m->consumer = name ? consumer_put(&m->s, m->group.number, name, who->seen_ms, who->active_ms) : *who;
}

static void restore_pending(void *ctx, stream_id id, const pending_state *p)
{
    restored_stream *m = ctx;
    const uint64_t times =
        p->times < pending_delivery_count_max(m->level) ? p->times : pending_delivery_count_max(m->level);
    if (m->consumer.number)
        pending_assign(
            &m->s, m->group.number, id,
            &(pending_state){.delivered_ms = p->delivered_ms, .consumer = m->consumer.number, .times = times});
    else
        pending_clear_owner(&m->s, m->group.number, id, times);
}

void rdb_stream_store(nd_cmd *c, uint32_t key, uint32_t type, const uint8_t *p, uint64_t n)
{
    restored_stream m = {.s = {.h = cmd_coll_new(c, key, ND_TYPE_STREAM)},
                         .level = c->level ? c->level : ND_APPLY_LEVEL};
    const rdb_stream_visitor visitor = {
        &m, restore_entry, restore_metadata, restore_group, restore_consumer, restore_pending};
    rdb_stream_read(type, p, n, &visitor);
}
