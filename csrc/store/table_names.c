/* table_names.c: see table_names.h. */
#include "store/table_names.h"

#include "store/store_impl.h"

#define KIND_AT 4 /* where "table" or "index" begins in a key */
#define NAME_AT 10
#define PROBES 3

/* Returns the table's name in the beginning of a key. Its pointer is NULL if there is no complete name. */
static nd_arg table_name(const nd_arg *text)
{
    const bool is_sql = text->len > NAME_AT && memcmp(text->ptr, "sql:", KIND_AT) == 0;
    const uint8_t *end = is_sql ? memchr(text->ptr + NAME_AT, ':', text->len - NAME_AT) : NULL;
    return end ? (nd_arg){text->ptr + NAME_AT, (uint32_t)(end - text->ptr) - NAME_AT} : (nd_arg){0};
}

/* Rows have a filter of their own, because an empty table can have other keys, such as counters. */
static bool is_row_key(const nd_arg *text) { return memcmp(text->ptr, "sql:table:", NAME_AT) == 0; }

void nd_table_names_add(nd_store *s, const nd_arg *key)
{
    const nd_arg name = table_name(key);
    if (!name.ptr)
        return;
    uint8_t *filter = s->table_names[is_row_key(key)];
    uint64_t bits = nd_rowhash_key(name.ptr, name.len);
    for (int i = 0; i < PROBES; i++, bits /= ND_TABLE_NAME_BITS)
        filter[bits % ND_TABLE_NAME_BITS / 8] |= (uint8_t)(1u << bits % 8);
}

static bool may_have_name(const nd_store *s, uint32_t vshard, const nd_arg *name, bool of_rows)
{
    if (!s->vs[vshard].owned || s->vs[vshard].has_unseen_keys || nd_store_is_damaged(s, vshard))
        return true;
    uint64_t bits = nd_rowhash_key(name->ptr, name->len);
    for (int i = 0; i < PROBES; i++, bits /= ND_TABLE_NAME_BITS)
        if (!(s->table_names[of_rows][bits % ND_TABLE_NAME_BITS / 8] >> bits % 8 & 1))
            return false;
    return true;
}

bool nd_store_may_have_prefix(const nd_store *s, uint32_t vshard, const nd_arg *prefix)
{
    const nd_arg name = table_name(prefix);
    return !name.ptr || may_have_name(s, vshard, &name, is_row_key(prefix));
}

bool nd_store_may_match_pattern(const nd_store *s, uint32_t vshard, const nd_arg *pattern)
{
    const nd_arg name = table_name(pattern);
    if (!name.ptr)
        return true;
    bool is_kind_open = false;
    for (uint32_t i = KIND_AT; i < NAME_AT + name.len; i++) {
        const uint8_t sign = pattern->ptr[i];
        if (sign == '*' || sign == '[' || sign == '\\' || (sign == '?' && i >= NAME_AT))
            return true;
        is_kind_open |= sign == '?';
    }
    return may_have_name(s, vshard, &name, is_row_key(pattern)) ||
           (is_kind_open && may_have_name(s, vshard, &name, true));
}
