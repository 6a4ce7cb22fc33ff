/* stream_store.c: RESTORE of a stream: a dumped value is measured first, and then becomes the stream of a key. */
#include "commands/rdb/stream.h"

#include <errno.h>

#define TEXT_FRAME 16                      /* of a name or value, beside its bytes */
#define BYTES_MAX (2 * ND_ENTRY_BYTES_MAX) /* a packed value may stand for much more than it has */

typedef struct measured {
    uint64_t size;
    bool unowned; /* some pending entries have no consumer */
} measured;

/* An entry that is only looked at: whether they are too much together. */
static bool measure_entry(void *ctx, stream_id id, const nd_arg *pairs, uint32_t fields)
{
    uint64_t *size = &((measured *)ctx)->size;
    (void)id;
    for (uint32_t i = 0; i < 2 * fields; i++)
        *size += pairs[i].len + TEXT_FRAME;
    return *size <= BYTES_MAX;
}

static void pass_figures(void *ctx, const stream_meta *m) { (void)ctx, (void)m; }

static void pass_group(void *ctx, const nd_arg *name, const group_state *g) { (void)ctx, (void)name, (void)g; }

static void note_consumer(void *ctx, const nd_arg *name, int64_t seen_ms)
{
    ((measured *)ctx)->unowned |= name->len == 0 && seen_ms == RDB_NEVER_SEEN;
}

static void pass_owed(void *ctx, stream_id id, const pending_state *p) { (void)ctx, (void)id, (void)p; }

int64_t rdb_stream_measure(const nd_cmd *c, uint32_t type, const uint8_t *p, uint64_t n, bool *large)
{
    measured m = {0};
    const rdb_stream_taker taker = {&m, measure_entry, pass_figures, pass_group, note_consumer, pass_owed};
    const int64_t taken = rdb_stream_read(type, p, n, &taker);
    *large = m.size > BYTES_MAX;
    return m.unowned && type == RDB_STREAM_5 && c->level != 0 && c->level < 8 ? -EBADMSG : taken;
}

typedef struct made { /* a stream */
    stream s;
    group_state group;
    consumer_state consumer;
} made;

static bool make_entry(void *ctx, stream_id id, const nd_arg *pairs, uint32_t fields)
{
    stream_append(&((made *)ctx)->s, id, pairs, fields);
    return true;
}

static void make_figures(void *ctx, const stream_meta *m)
{
    stream *s = &((made *)ctx)->s;
    s->meta.last = m->last;
    s->meta.deleted = m->deleted;
    s->meta.added = m->added;
    stream_keep(s);
}

static void make_group(void *ctx, const nd_arg *name, const group_state *g)
{
    made *m = ctx;
    m->group = *g;
    group_create(&m->s, name, &m->group);
}

static void make_consumer(void *ctx, const nd_arg *name, int64_t seen_ms)
{
    made *m = ctx;
    m->consumer = consumer_see(&m->s, m->group.number, name, seen_ms);
}

static void make_owed(void *ctx, stream_id id, const pending_state *p)
{
    made *m = ctx;
    pending_give(&m->s, m->group.number, id,
                 &(pending_state){.given_ms = p->given_ms, .consumer = m->consumer.number, .times = p->times});
}

void rdb_stream_store(nd_cmd *c, uint32_t key, uint32_t type, const uint8_t *p, uint64_t n)
{
    made m = {.s = {.h = cmd_coll_new(c, key, ND_TYPE_STREAM)}};
    const rdb_stream_taker taker = {&m, make_entry, make_figures, make_group, make_consumer, make_owed};
    rdb_stream_read(type, p, n, &taker);
}
