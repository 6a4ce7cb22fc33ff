/* lookahead.c: see lookahead.h. */
#include "turn/lookahead.h"

#include "base/slot.h"

#define PREFETCHED_MAX 16 /* how many pipelined commands have their rows prefetched together */

/* Parses a header such as "*12\r\n" or "$12\r\n" at *at, of at most 5 digits. Returns -1 for anything else. */
static inline int64_t peek_number(const uint8_t *p, size_t n, size_t *at, uint8_t kind)
{
    size_t i = *at;
    if (i >= n || p[i++] != kind)
        return -1;
    int64_t value = 0;
    size_t first = i;
    for (; i < n && i - first < 5 && p[i] >= '0' && p[i] <= '9'; i++)
        value = value * 10 + (p[i] - '0');
    if (i == first || i + 1 >= n || p[i] != '\r')
        return -1;
    *at = i + 2;
    return value;
}

/* Finds the first argument of the command at *at, or its name if it has none, and advances *at. Returns false unless the
 * command is complete, and its arguments are below 100,000 bytes. */
static bool peek_key(const uint8_t *p, size_t n, size_t *at, nd_arg *key)
{
    int64_t argc = peek_number(p, n, at, '*');
    if (argc < 1)
        return false;
    for (int64_t i = 0; i < argc; i++) {
        int64_t len = peek_number(p, n, at, '$');
        if (len < 0 || *at + (size_t)len + 2 > n)
            return false;
        if (i <= 1)
            *key = (nd_arg){p + *at, (uint32_t)len};
        *at += (size_t)len + 2;
    }
    return true;
}

uint32_t lookahead_prefetch_rows(nd_engine *e, const uint8_t *p, size_t n)
{
    uint32_t seen = 0;
    nd_arg key[PREFETCHED_MAX];
    for (size_t at = 0; seen < PREFETCHED_MAX && peek_key(p, n, &at, &key[seen]);)
        seen++;
    if (seen < 2)
        return seen; /* a single command gains nothing from a prefetch */
    nd_prefetch_list rows;
    rows.n = 0;
    for (uint32_t i = 0; i < seen; i++) {
        const uint32_t vshard = nd_vshard_of_slot(nd_slot_of(key[i].ptr, key[i].len));
        if (nd_routing_table_lookup(e->page, vshard).here == e->cfg.self + 1)
            nd_store_list_for_prefetch(e->store, &rows, vshard, ND_TYPE_STRING, &key[i]);
    }
    nd_store_prefetch_list(&rows);
    return seen;
}

static void mark_slot(lookahead *ahead, uint32_t key_slot)
{
    uint8_t *mark = &ahead->marks[key_slot % LOOKAHEAD_MARKS];
    *mark = ahead->read_number | ((*mark & ~1u) == ahead->read_number);
}

bool lookahead_slot_may_recur(const nd_engine *e, lookahead *ahead, uint32_t key_slot)
{
    const uint8_t *mark = &ahead->marks[key_slot % LOOKAHEAD_MARKS];
    if (!ahead->next || ahead->next < e->rest) {
        ahead->read_number += 2;
        ahead->next = e->rest;
        mark_slot(ahead, key_slot);
    }
    const size_t end = e->rest_n < READ_BYTES ? e->rest_n : READ_BYTES;
    for (size_t at = (size_t)(ahead->next - e->rest); *mark != ahead->read_number + 1;) {
        nd_arg key;
        if (at >= end || !peek_key(e->rest, end, &at, &key))
            return ahead->next < e->rest + end && *ahead->next != '*'; /* an inline command may have any key */
        ahead->next = e->rest + at;
        mark_slot(ahead, nd_slot_of(key.ptr, key.len));
    }
    return true;
}
