/* trailer.c: see trailer.h. */
#include "groups/log/trailer.h"

#include "engine/entry.h"

#define ITEM_HEADER 14
#define TRAILER_END 8
#define RESULT_HEADER 6

enum item_kind { ITEM_COMMAND = 'c', ITEM_TRANSACTION = 't', ITEM_GIVEN = 'g' };

typedef struct item {
    uint64_t tag;
    uint32_t index, n; /* n: its commands, or the length of its reply */
    uint8_t kind, resp;
    size_t size;
} item;

/* ---- writing ---- */

static void add_item(bytes *items, const item *it)
{
    uint8_t *p = bytes_reserve(items, ITEM_HEADER + 4);
    put64(p, it->tag);
    put32(p + 8, it->index);
    p[12] = it->kind;
    p[13] = it->resp;
    put32(p + ITEM_HEADER, it->n);
    items->len += it->kind == ITEM_COMMAND ? ITEM_HEADER : ITEM_HEADER + 4;
}

void trailer_add_command(bytes *items, uint64_t tag, uint8_t resp, uint32_t index)
{
    add_item(items, &(item){.tag = tag, .index = index, .kind = ITEM_COMMAND, .resp = resp});
}

void trailer_add_transaction(bytes *items, uint64_t tag, uint8_t resp, uint32_t index, uint32_t n)
{
    add_item(items, &(item){.tag = tag, .index = index, .n = n, .kind = ITEM_TRANSACTION, .resp = resp});
}

void trailer_add_reply(bytes *items, uint64_t tag, uint32_t index, const nd_arg *reply)
{
    const uint32_t len = reply->len <= LOGGED_REPLY_BYTES_MAX ? reply->len : 0;
    add_item(items, &(item){.tag = tag, .index = index, .n = len, .kind = ITEM_GIVEN});
    bytes_add(items, reply->ptr, len);
}

void trailer_append(bytes *entry, const bytes *items, uint32_t inserted)
{
    put16(entry->p + 2, get16(entry->p + 2) | ND_ENTRY_TRAILER);
    bytes_add(entry, items->p, items->len);
    bytes_add(entry, (uint32_t[]){inserted, (uint32_t)items->len}, TRAILER_END);
}

/* ---- reading ---- */

nd_arg entry_commands(const uint8_t *entry, size_t len)
{
    ND_ASSERT(len >= ENTRY_HEADER);
    size_t trailer = 0;
    if (get16(entry + 2) & ND_ENTRY_TRAILER)
        trailer = TRAILER_END + (size_t)get32(entry + len - 4);
    if (trailer > len - ENTRY_HEADER)
        return (nd_arg){0};
    return (nd_arg){entry + ENTRY_HEADER, (uint32_t)(len - ENTRY_HEADER - trailer)};
}

/* Decodes the first of the items. Its size is 0 if it is malformed. */
static item first_item(const nd_arg *items)
{
    const uint8_t *p = items->ptr;
    if (items->len < ITEM_HEADER)
        return (item){0};
    item it = {get64(p), get32(p + 8), 1, p[12], p[13], ITEM_HEADER};
    if (it.kind != ITEM_COMMAND && items->len >= ITEM_HEADER + 4) {
        it.n = get32(p + ITEM_HEADER);
        it.size += 4 + (it.kind == ITEM_GIVEN ? (size_t)it.n : 0);
    }
    const bool is_known = it.kind == ITEM_COMMAND || it.kind == ITEM_TRANSACTION || it.kind == ITEM_GIVEN;
    const bool is_whole = it.size <= items->len && (it.kind == ITEM_COMMAND || it.size > ITEM_HEADER);
    return it.tag && is_known && is_whole ? it : (item){0};
}

static void skip_item(nd_arg *items, const item *it)
{
    *items = (nd_arg){items->ptr + it->size, items->len - (uint32_t)it->size};
}

bool trailer_begin_walk(trailer_walk *w, const uint8_t *entry, size_t len)
{
    *w = (trailer_walk){0};
    if (!(get16(entry + 2) & ND_ENTRY_TRAILER))
        return true;
    const nd_arg commands = entry_commands(entry, len);
    if (!commands.ptr)
        return false;
    w->items = (nd_arg){commands.ptr + commands.len, get32(entry + len - 4)};
    w->inserted = get32(entry + len - TRAILER_END);
    for (nd_arg left = w->items; left.len;) {
        const item it = first_item(&left);
        if (!it.size)
            return false;
        skip_item(&left, &it);
    }
    return true;
}

/* ---- keeping the receipts ---- */

static void keep_reply(nd_engine *e, const group *g, uint64_t tag, const nd_arg *reply)
{
    receipts_keep(e, g, &(receipt){tag, reply->len ? RECEIPT_REPLY : RECEIPT_LOST, *reply});
}

/* Keeps a transaction's results in the order of its shares: by vShard, and then as its commands came. */
static void keep_results(nd_engine *e, const group *g, const trailer_walk *w, uint64_t tag)
{
    bytes sorted = {0};
    const uint8_t *end = w->results.p + w->results.len;
    for (uint32_t vshard = 0, next; vshard < ND_VSHARDS && !w->has_lost_results; vshard = next) {
        next = ND_VSHARDS;
        for (const uint8_t *p = w->results.p; p < end; p += RESULT_HEADER + get32(p + 2)) {
            if (get16(p) == vshard)
                bytes_add(&sorted, p + 2, 4 + (size_t)get32(p + 2));
            else if (get16(p) > vshard && get16(p) < next)
                next = get16(p);
        }
    }
    receipts_keep(e, g, &(receipt){tag, w->has_lost_results ? RECEIPT_LOST : RECEIPT_RESULTS, bytes_view(&sorted)});
    free(sorted.p);
}

static void add_result(trailer_walk *w, uint32_t vshard, const nd_arg *reply)
{
    w->has_lost_results |= !reply->len || w->results.len + reply->len > RECEIPT_POOL_BYTES;
    if (w->has_lost_results)
        return;
    bytes_add(&w->results, &(uint16_t){(uint16_t)vshard}, 2);
    bytes_add(&w->results, &reply->len, 4);
    bytes_add(&w->results, reply->ptr, reply->len);
}

uint8_t trailer_wanted_version(nd_engine *e, const group *g, trailer_walk *w, uint32_t index)
{
    while (w->items.len) {
        const item it = first_item(&w->items);
        const uint64_t first = (uint64_t)it.index + w->inserted;
        if (it.kind == ITEM_GIVEN)
            keep_reply(e, g, it.tag, &(nd_arg){w->items.ptr + ITEM_HEADER + 4, it.n});
        else if (index < first + it.n)
            return index >= first ? it.resp : 0;
        skip_item(&w->items, &it);
    }
    return 0;
}

void trailer_take_reply(nd_engine *e, const group *g, trailer_walk *w, uint32_t index, uint32_t vshard,
                        const nd_arg *reply, bool is_void)
{
    const item it = first_item(&w->items);
    if (it.kind == ITEM_COMMAND && !is_void)
        keep_reply(e, g, it.tag, reply);
    if (it.kind == ITEM_TRANSACTION) {
        add_result(w, vshard, reply);
        if (index + 1 < it.index + w->inserted + it.n)
            return;
        keep_results(e, g, w, it.tag);
        w->results.len = 0;
        w->has_lost_results = false;
    }
    skip_item(&w->items, &it);
}

void trailer_end_walk(nd_engine *e, const group *g, trailer_walk *w)
{
    (void)trailer_wanted_version(e, g, w, UINT32_MAX);
    free(w->results.p);
}
