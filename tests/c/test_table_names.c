/* A store may deny that a vShard has keys of an SQL table only if it has seen all of the vShard's keys. */
#include "store/table_names.h"
#include "store_test.h"

#define VSHARDS 2
#define TABLES 500
#define TEXT(text) (&(nd_arg){(const uint8_t *)(text), (uint32_t)strlen(text)})

static void put(nd_store *s, const char *key, int64_t expire_ms)
{
    ND_ASSERT(nd_store_put(s, 0, TEXT(key), ND_TYPE_STRING, (const uint8_t *)"1", 1, expire_ms) == 0);
}

static const char *row_prefix(uint32_t table)
{
    static char text[32];
    snprintf(text, sizeof text, "sql:table:t%u:", table);
    return text;
}

static void ignore_key(void *ctx, const nd_arg *key, const nd_row *row) {}

static uint64_t scan(nd_store *s, uint64_t cursor, uint32_t rows)
{
    ND_ASSERT(nd_store_scan(s, 0, &cursor, rows, 1000, ignore_key, NULL) > 0);
    return cursor;
}

static void test_only_a_whole_literal_name_rules_keys_out(void)
{
    static const char *const possible[] = {"*",
                                           "sql:table:row",
                                           "sql:table:rows:*",
                                           "sql:?????:rows:*",
                                           "sql:?????:entries:*",
                                           "sql:index:entries:1",
                                           "sql:table:r?ws:*",
                                           "sql:table:r*:1",
                                           "sql:table:[r]ows:*",
                                           "sql:table:\\rows:*",
                                           "sql:*able:x:*",
                                           "s?l:table:rows:*"};
    static const char *const impossible[] = {"sql:table:row:*", "sql:?????:other:*", "sql:index:rows:*",
                                             "sql:table:entries:*", "sql:table::"};
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = open_store(&cfg, VSHARDS);
    uint8_t *value;
    put(s, "sql:table:rows:1", 0);
    put(s, "sql:table:row", 0);
    ND_ASSERT(nd_store_edit_begin(s, 0, TEXT("sql:index:entries:1"), ND_TYPE_STRING, 0, 1, 1, &value) == 0);
    nd_store_edit_end(s);
    for (size_t i = 0; i < sizeof possible / sizeof *possible; i++)
        ND_ASSERT(nd_store_may_match_pattern(s, 0, TEXT(possible[i])));
    for (size_t i = 0; i < sizeof impossible / sizeof *impossible; i++)
        ND_ASSERT(!nd_store_may_match_pattern(s, 0, TEXT(impossible[i])));
    ND_ASSERT(nd_store_may_have_prefix(s, 0, TEXT("")) && nd_store_may_have_prefix(s, 0, TEXT("sql:table:ro")));
    ND_ASSERT(!nd_store_may_have_prefix(s, 0, TEXT("sql:table:r*:")));
    nd_store_close(s);
    scratch_remove(&dir);
}

static void test_stored_keys_are_unknown_until_scans_have_left_no_gap(void)
{
    const nd_arg *absent = TEXT("sql:table:absent:");
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = open_store(&cfg, VSHARDS);
    for (uint32_t i = 0; i < TABLES; i++)
        put(s, row_prefix(i), i % 2); /* expired keys count too */
    const uint64_t middle = scan(s, 0, TABLES / 2);
    checkpoint(s, VSHARDS, 1);
    nd_store_close(s);
    s = open_store(&cfg, VSHARDS);
    ND_ASSERT(nd_store_may_have_prefix(s, 0, absent) && !nd_store_may_have_prefix(s, 1, absent));
    uint64_t cursor = scan(s, 0, 10);
    ND_ASSERT(scan(s, middle, TABLES) == 0);
    for (; cursor; cursor = scan(s, cursor, 10))
        ND_ASSERT(nd_store_may_have_prefix(s, 0, absent));
    ND_ASSERT(!nd_store_may_have_prefix(s, 0, absent));
    for (uint32_t i = 0; i < TABLES; i++)
        ND_ASSERT(nd_store_may_have_prefix(s, 0, TEXT(row_prefix(i))));
    nd_store_close(s);
    scratch_remove(&dir);
}

int main(void)
{
    test_only_a_whole_literal_name_rules_keys_out();
    test_stored_keys_are_unknown_until_scans_have_left_no_gap();
    return 0;
}
