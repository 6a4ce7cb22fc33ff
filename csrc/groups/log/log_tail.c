/* log_tail.c: see log_tail.h. */
#include "groups/log/log_tail.h"

#include <string.h>

#include "engine/entry.h"
#include "groups/log/batch.h"

#define PART_HEADER 8 /* header of each encoded log entry: u32 payload length, u32 entry kind */
#define RING_ENTRIES_MIN 16
#define MALLOC_OVERHEAD 16 /* of an entry's buffer, on average */

static log_tail_entry *ring_slot_of_index(log_tail *t, uint64_t index)
{
    return &t->v[(t->head + (uint32_t)(index - t->first)) & (t->cap - 1)];
}

log_tail_entry *log_tail_at(log_tail *t, uint64_t index)
{
    return t->n && index >= t->first && index < t->first + t->n ? ring_slot_of_index(t, index) : NULL;
}

static void free_entry(nd_engine *e, log_tail_entry *x)
{
    e->tail_bytes -= x->len + MALLOC_OVERHEAD;
    if (!x->own)
        free(x->p);
}

static void truncate_from(nd_engine *e, log_tail *t, uint64_t index)
{
    while (t->n && t->first + t->n > index) {
        free_entry(e, ring_slot_of_index(t, t->first + t->n - 1));
        t->n--;
    }
}

static void resize_ring(nd_engine *e, log_tail *t, uint32_t cap)
{
    log_tail_entry *v = malloc(cap * sizeof *v);
    ND_ASSERT(v && t->n <= cap);
    for (uint32_t i = 0; i < t->n; i++)
        v[i] = t->v[(t->head + i) & (t->cap - 1)];
    free(t->v);
    e->tail_bytes += cap * sizeof *v - t->cap * sizeof *v;
    t->v = v;
    t->cap = cap;
    t->head = 0;
}

static void drop_oldest(nd_engine *e, log_tail *t)
{
    free_entry(e, ring_slot_of_index(t, t->first));
    t->head = (t->head + 1) & (t->cap - 1);
    t->first++;
    t->n--;
    if (t->cap > RING_ENTRIES_MIN && t->n < t->cap / 4)
        resize_ring(e, t, t->cap / 2);
}

void log_tail_append(nd_engine *e, group *g, uint64_t index, log_tail_entry x)
{
    log_tail *t = &g->tail;
    truncate_from(e, t, index);
    ND_ASSERT(t->n == 0 || index == t->first + t->n);
    if (t->n == 0)
        t->first = index;
    if (t->n == t->cap)
        resize_ring(e, t, t->cap ? t->cap * 2 : RING_ENTRIES_MIN);
    t->n++;
    *ring_slot_of_index(t, index) = x;
    e->tail_bytes += x.len + MALLOC_OVERHEAD;
    while (e->tail_bytes > 2 * e->cfg.gather_bytes_max && t->n > 1 && t->first <= g->applied &&
           !ring_slot_of_index(t, t->first)->own)
        drop_oldest(e, t);
}

void log_tail_add_proposed(nd_engine *e, group *g, batch *b)
{
    log_tail_append(e, g, b->index,
                    (log_tail_entry){b->term, b->entry.p, b, (uint32_t)b->entry.len, ND_WAL_DATA, false});
}

void log_tail_adopt_buffer(nd_engine *e, group *g, batch *b)
{
    log_tail_entry *x = log_tail_at(&g->tail, b->index);
    if (!x || x->own != b)
        return;
    x->own = NULL;
    x->p = realloc(b->entry.p, b->entry.len); /* only len is counted */
    ND_ASSERT(x->p);
    b->entry = (bytes){0};
}

void log_tail_free(nd_engine *e, group *g)
{
    truncate_from(e, &g->tail, 0);
    e->tail_bytes -= g->tail.cap * sizeof *g->tail.v;
    free(g->tail.v);
    g->tail = (log_tail){0};
}

uint64_t nd_engine_first_cached_index(nd_engine *e, uint32_t number)
{
    const log_tail *t = &e->groups[number].tail;
    return t->n ? t->first : 0;
}

uint64_t nd_engine_entries_bytes(nd_engine *e, uint32_t number, uint64_t first, uint64_t last)
{
    log_tail *t = &e->groups[number].tail;
    if (!log_tail_at(t, first) || !log_tail_at(t, last))
        return 0;
    uint64_t total = 0;
    for (uint64_t index = first; index <= last; index++)
        total += PART_HEADER + ring_slot_of_index(t, index)->len;
    return total;
}

void nd_engine_copy_cached_entries(nd_engine *e, uint32_t number, uint64_t first, uint64_t last, uint8_t *out)
{
    log_tail *t = &e->groups[number].tail;
    for (uint64_t index = first; index <= last; index++) {
        const log_tail_entry *x = ring_slot_of_index(t, index);
        put32(out, x->len);
        put32(out + 4, x->kind);
        memcpy(out + PART_HEADER, x->p, x->len);
        out += PART_HEADER + x->len;
    }
}

uint64_t nd_encode_log_entries(const nd_wal_rec *recs, uint32_t n, uint8_t *out)
{
    uint64_t total = 0;
    for (uint32_t i = 0; i < n; i++) {
        if (out) {
            put32(out + total, recs[i].len);
            put32(out + total + 4, recs[i].kind);
            memcpy(out + total + PART_HEADER, recs[i].data, recs[i].len);
        }
        total += PART_HEADER + recs[i].len;
    }
    return total;
}

void log_tail_discard_up_to(nd_engine *e, group *g, uint64_t index)
{
    while (g->tail.n && g->tail.first <= index)
        drop_oldest(e, &g->tail);
}
