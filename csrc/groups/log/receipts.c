/* receipts.c: see receipts.h. Receipts are appended to chunks and have no index, as only a failover looks for them. */
#include "groups/log/receipts.h"

#include "base/clock.h"
#include "engine/entry.h"

#define CHUNK_BYTES 16384
#define RECORD_HEADER 13    /* u64 tag, u8 form, u32 length; the reply follows */
#define SMALL_BYTES_MAX 128 /* a larger reply goes into the pool of large ones */

typedef struct chunk {
    struct chunk *older, *newer;
    uint64_t closed_us;   /* when the next chunk began */
    uint32_t first, last; /* its receipts are for writes to these vShards */
    uint32_t len, cap;
    uint8_t records[];
} chunk;

typedef struct chunk_list {
    chunk *oldest, *newest;
    size_t size;
} chunk_list;

typedef struct receipt_pool {
    chunk_list groups[ND_GROUPS_MAX];
    size_t size;
} receipt_pool;

struct receipts {
    receipt_pool tags; /* every receipt; one with a large reply counts as lost here */
    receipt_pool large;
    uint64_t complete_since_us[ND_VSHARDS];
};

static void shorten_memory(struct receipts *all, uint32_t first, uint32_t last, uint64_t since_us)
{
    for (uint32_t v = first; v <= last; v++)
        if (all->complete_since_us[v] < since_us)
            all->complete_since_us[v] = since_us;
}

/* Returns the last vShard that the group's entries may write here. */
static uint32_t last_vshard_of(const group *g) { return g->rows_end > g->last ? g->rows_end - 1 : g->last; }

void receipts_init(nd_engine *e)
{
    e->receipts = calloc(1, sizeof *e->receipts);
    ND_ASSERT(e->receipts);
    shorten_memory(e->receipts, 0, ND_VSHARDS - 1, nd_clock_us());
}

void receipts_mark_incomplete(nd_engine *e, const group *g)
{
    shorten_memory(e->receipts, g->first, last_vshard_of(g), nd_clock_us());
}

uint64_t receipts_complete_for_us(const nd_engine *e, uint32_t vshard)
{
    const uint64_t now_us = nd_clock_us(), since_us = e->receipts->complete_since_us[vshard];
    return now_us > since_us ? now_us - since_us : 0;
}

/* ---- keeping ---- */

static void drop_oldest_chunk(receipt_pool *pool, chunk_list *from)
{
    chunk *c = from->oldest;
    from->oldest = c->newer;
    *(c->newer ? &c->newer->older : &from->newest) = NULL;
    from->size -= c->cap;
    pool->size -= c->cap;
    free(c);
}

static void make_room(nd_engine *e, receipt_pool *pool, size_t size)
{
    while (pool->size + size > RECEIPT_POOL_BYTES) {
        chunk_list *largest = pool->groups;
        for (uint32_t i = 1; i < e->groups_n; i++)
            largest = pool->groups[i].size > largest->size ? &pool->groups[i] : largest;
        const chunk *c = largest->oldest;
        if (pool == &e->receipts->tags)
            shorten_memory(e->receipts, c->first, c->last, c->newer ? c->closed_us : nd_clock_us());
        drop_oldest_chunk(pool, largest);
    }
}

static chunk *begin_chunk(nd_engine *e, receipt_pool *pool, const group *g, size_t size)
{
    chunk_list *to = &pool->groups[g - e->groups];
    const uint32_t cap = size > CHUNK_BYTES ? (uint32_t)size : CHUNK_BYTES;
    make_room(e, pool, cap);
    chunk *c = malloc(sizeof *c + cap);
    ND_ASSERT(c);
    *c = (chunk){.older = to->newest, .first = g->first, .last = last_vshard_of(g), .cap = cap};
    if (to->newest)
        to->newest->closed_us = nd_clock_us();
    *(to->newest ? &to->newest->newer : &to->oldest) = c;
    to->newest = c;
    to->size += cap;
    pool->size += cap;
    return c;
}

static void add_record(nd_engine *e, receipt_pool *pool, const group *g, const receipt *r)
{
    const size_t size = RECORD_HEADER + (size_t)r->reply.len;
    chunk *c = pool->groups[g - e->groups].newest;
    if (!c || c->len + size > c->cap || c->last < last_vshard_of(g))
        c = begin_chunk(e, pool, g, size);
    uint8_t *p = c->records + c->len;
    put64(p, r->tag);
    p[8] = (uint8_t)r->form;
    put32(p + 9, r->reply.len);
    if (r->reply.len)
        memcpy(p + RECORD_HEADER, r->reply.ptr, r->reply.len);
    c->len += (uint32_t)size;
}

void receipts_keep(nd_engine *e, const group *g, const receipt *r)
{
    ND_ASSERT(r->tag && r->form != RECEIPT_NONE);
    const bool is_large = r->reply.len > SMALL_BYTES_MAX;
    add_record(e, &e->receipts->tags, g, is_large ? &(receipt){.tag = r->tag, .form = RECEIPT_LOST} : r);
    if (is_large && r->reply.len <= RECEIPT_POOL_BYTES - RECORD_HEADER)
        add_record(e, &e->receipts->large, g, r);
}

void receipts_free(nd_engine *e)
{
    receipt_pool *pools[] = {&e->receipts->tags, &e->receipts->large};
    for (uint32_t i = 0; i < 2; i++)
        for (chunk_list *l = pools[i]->groups; l < pools[i]->groups + ND_GROUPS_MAX; l++)
            while (l->oldest)
                drop_oldest_chunk(pools[i], l);
    free(e->receipts);
}

/* ---- searching ---- */

typedef struct search_pass {
    receipt_search *v; /* sorted by tag */
    uint32_t n, left;  /* left: how many have no reply yet */
    uint32_t first, last;
} search_pass;

static int compare_tags(const void *a, const void *b)
{
    const uint64_t x = ((const receipt_search *)a)->found.tag, y = ((const receipt_search *)b)->found.tag;
    return (x > y) - (x < y);
}

static uint32_t first_search_from(const search_pass *pass, uint64_t tag)
{
    uint32_t low = 0;
    for (uint32_t high = pass->n; low < high;) {
        const uint32_t middle = low + (high - low) / 2;
        if (pass->v[middle].found.tag < tag)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static void search_chunk(search_pass *pass, const chunk *c)
{
    for (const uint8_t *p = c->records; p < c->records + c->len; p += RECORD_HEADER + get32(p + 9)) {
        const uint64_t tag = get64(p);
        for (uint32_t i = first_search_from(pass, tag); i < pass->n && pass->v[i].found.tag == tag; i++) {
            receipt *found = &pass->v[i].found;
            if (found->form != RECEIPT_NONE && found->form != RECEIPT_LOST)
                continue;
            *found = (receipt){tag, p[8], {p + RECORD_HEADER, get32(p + 9)}};
            pass->left -= found->form != RECEIPT_LOST;
        }
    }
}

static void search_list(search_pass *pass, const chunk_list *l)
{
    for (const chunk *c = l->newest; c && pass->left; c = c->older)
        if (c->first <= pass->last && pass->first <= c->last)
            search_chunk(pass, c);
}

void receipts_find(const nd_engine *e, receipt_search *searches, uint32_t n)
{
    search_pass pass = {searches, n, n, ND_VSHARDS, 0};
    for (receipt_search *s = searches; s < searches + n; s++) {
        s->found = (receipt){.tag = s->found.tag, .form = RECEIPT_NONE};
        pass.first = s->vshard < pass.first ? s->vshard : pass.first;
        pass.last = s->vshard > pass.last ? s->vshard : pass.last;
    }
    qsort(searches, n, sizeof *searches, compare_tags);
    for (uint32_t i = 0; i < e->groups_n; i++) { /* a group also has the receipts of its children, up to their splits */
        search_list(&pass, &e->receipts->large.groups[i]);
        search_list(&pass, &e->receipts->tags.groups[i]);
    }
}
