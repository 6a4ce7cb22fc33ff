/* Collections in rare situations: a deleted key that comes back, elements beyond 64 KiB, pages whose names are taken. */
#include "store/coll.h"
#include "store_test.h"

#define LARGE_BYTES 70000

static nd_store *s;
static int fatal;

static nd_arg text(const char *t) { return (nd_arg){(const uint8_t *)t, (uint32_t)strlen(t)}; }

static nd_coll open_list(const char *name, nd_origin origin)
{
    nd_coll h;
    const nd_arg key = text(name);
    ND_ASSERT(nd_coll_open(&h, s, 1, &key, ND_TYPE_LIST, 0, origin, &fatal) >= 0);
    return h;
}

static nd_arg element(const char *list, uint32_t i, char buf[64])
{
    snprintf(buf, 64, "element %09u of %s", i, list);
    return text(buf);
}

static void append(const char *name, nd_origin origin, uint32_t n)
{
    char buf[64];
    nd_place p;
    for (uint32_t i = 0; i < n; i++) {
        nd_coll h = open_list(name, origin);
        const nd_arg e = element(name, (uint32_t)nd_coll_count(&h), buf);
        nd_coll_seek_end(&h, ND_TREE_MAIN, &p);
        nd_coll_put(&h, &p, &e, &(nd_arg){0});
    }
}

/* Returns how many of the n elements from `rank` on are the ones that `append` gave to the list `source`. */
static uint32_t matching(nd_coll *h, const char *source, uint32_t rank, uint32_t n)
{
    char buf[64];
    nd_walker w;
    nd_elem e;
    uint32_t same = 0;
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, UINT64_MAX, false);
    for (uint32_t i = 0; nd_walker_next(&w, &e); i++) {
        const nd_arg want = element(source, i - rank, buf);
        same += i >= rank && i - rank < n && nd_bytes_equal(&e.key, &want);
    }
    nd_walker_end(&w);
    return same;
}

static void expect_whole(const char *name, const char *source, uint32_t n)
{
    nd_coll h = open_list(name, (nd_origin){.stamp = 0});
    ND_ASSERT(nd_coll_count(&h) == n && matching(&h, source, 0, n) == n && fatal == 0);
}

static void drop(const char *name)
{
    const nd_arg key = text(name);
    ND_ASSERT(nd_store_del(s, 1, &key) == 1);
    while (nd_store_orphans_next(s, 0) == 1)
        ND_ASSERT(nd_coll_free_orphan(s, 1, 20) == 0);
}

/* The tombstone reuses memory whose bytes look like an owner of pages. */
static void a_tombstone_owns_no_pages(void)
{
    const nd_arg key = text("list"), junk = text("junk");
    append("list", (nd_origin){.stamp = 1}, 1);
    checkpoint(s, 2, 1);
    ND_ASSERT(nd_store_put(s, 1, &junk, ND_TYPE_STRING, (const uint8_t[]){ND_OWNER, 1, 1}, 3, 0) == 0);
    ND_ASSERT(nd_store_del(s, 1, &junk) == 1 && nd_store_del(s, 1, &key) == 1);
    ND_ASSERT(nd_store_put(s, 1, &key, ND_TYPE_STRING, key.ptr, key.len, 0) == 0);
    ND_ASSERT(nd_store_orphans_next(s, 0) == ND_VSHARDS);
    drop("list");
}

/* Earlier versions stored such orphans for tombstones. */
static void an_empty_orphan_is_dropped(void)
{
    const uint64_t number = 0;
    append("list", (nd_origin){.stamp = 2}, 200);
    ND_ASSERT(nd_store_put(s, 1, &(nd_arg){(const uint8_t *)&number, 8}, ND_TYPE_ORPHAN, NULL, 0, 0) == 0);
    append("other", (nd_origin){.stamp = 3}, 200);
    drop("other");
    expect_whole("list", "list", 200);
    drop("list");
}

/* Log entries of earlier levels see what they saw when they were written. */
static void small_elements_follow_a_large_one(void)
{
    static uint8_t large[LARGE_BYTES];
    uint32_t misread = 0;
    char buf[64];
    nd_place p;
    memset(large, 'x', sizeof large);
    for (uint32_t n = 30; n < 100; n++) {
        nd_coll h = open_list("list", (nd_origin){.stamp = 100 + n});
        for (uint32_t i = n + 1; i-- > 0;) {
            const nd_arg e = i > 0 ? element("list", i - 1, buf) : (nd_arg){large, sizeof large};
            nd_coll_at(&h, ND_TREE_MAIN, 0, &p);
            p.found = false;
            nd_coll_put(&h, &p, &e, &(nd_arg){0});
        }
        ND_ASSERT(matching(&h, "list", 1, n) == n);
        h = open_list("list", (nd_origin){.short_offsets = true});
        misread += matching(&h, "list", 1, n) != n;
        drop("list");
    }
    ND_ASSERT(misread > 0);
}

static void collections_of_one_origin_share_no_page(void)
{
    const nd_origin same = {.stamp = 4, .number = 7};
    for (uint32_t round = 0; round < 20; round++) {
        append("a", same, 200);
        append("b", same, 200);
    }
    nd_coll h = open_list("b", same);
    const nd_arg copy = text("copy");
    nd_coll_copy(&h, &copy);
    expect_whole("copy", "b", 4000);
    append("copy", same, 500);
    append("b", same, 500);
    drop("copy");
    expect_whole("a", "a", 4000);
    drop("a");
    expect_whole("b", "b", 4500);
    drop("b");
}

static void bytes_follow_a_value_that_is_overwritten(void)
{
    static const uint8_t value[100000];
    static const uint32_t lengths[] = {100000, 60000, 90000, 5000, 4990, 20, 17};
    const nd_arg key = text("page");
    for (uint32_t i = 0; i < sizeof lengths / sizeof *lengths; i++) {
        ND_ASSERT(nd_store_put(s, 1, &key, ND_TYPE_STRING, value, lengths[i], 0) == 0);
        ND_ASSERT(nd_store_data_bytes(s) == key.len + lengths[i]);
    }
    drop("page");
}

int main(void)
{
    void (*const tests[])(void) = {a_tombstone_owns_no_pages, an_empty_orphan_is_dropped,
                                   small_elements_follow_a_large_one, collections_of_one_origin_share_no_page,
                                   bytes_follow_a_value_that_is_overwritten};
    const scratch dir = scratch_new();
    const nd_store_cfg cfg = cfg_of(&dir);
    s = open_store(&cfg, 2);
    for (uint32_t i = 0; i < sizeof tests / sizeof *tests; i++) {
        tests[i]();
        ND_ASSERT(nd_store_hash(s, 1) == 0 && nd_store_data_bytes(s) == 0 && fatal == 0); /* no page is left */
    }
    nd_store_close(s);
    scratch_remove(&dir);
    return 0;
}
