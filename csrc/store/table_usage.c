/* table_usage.c: see table_usage.h. */
#define _GNU_SOURCE
#include "store/table_usage.h"

#include "store/store_impl.h"

#define SCAN_ROWS 4096

size_t nd_listed_table_name_length(const nd_arg *names, const nd_arg *key)
{
    if (names->len == 0 || !nd_has_table_prefix(key))
        return 0;
    const uint8_t *name = key->ptr + ND_TABLE_PREFIX_BYTES, *end = memchr(name, ':', key->len - ND_TABLE_PREFIX_BYTES);
    const size_t len = end ? (size_t)(end - name) : 0;
    return len && (names->ptr[0] == '?' || memmem(names->ptr, names->len, name - 1, len + 2)) ? len : 0;
}

static void note_table_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    (void)row;
    *(bool *)ctx |= nd_has_table_prefix(key);
}

int nd_store_has_table_keys(nd_store *s, uint32_t vshard)
{
    const nd_vs *v = nd_vshard_state(s, vshard);
    if (!v->size.lacks_tables)
        return v->tables.keys > 0;
    bool has_keys = false;
    uint64_t cursor = 0;
    int rc;
    do
        rc = nd_store_scan(s, vshard, &cursor, SCAN_ROWS, INT64_MIN, note_table_key, &has_keys);
    while (rc >= 0 && cursor != 0 && !has_keys);
    return rc < 0 ? rc : has_keys;
}

nd_table_usage nd_store_table_usage(const nd_store *s, uint32_t vshard)
{
    const nd_table_usage unknown = {0};
    return s->vs[vshard].size.lacks_tables ? unknown : s->vs[vshard].tables;
}

uint64_t nd_store_table_bytes(const nd_store *s) { return s->table_bytes; }
