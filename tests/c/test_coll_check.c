/* Collections are damaged on purpose: the guard stops commands, the check finds the damage, and a repair undoes it. */
#include "commands/cmd_check.h"
#include "commands/series/index.h"
#include "store/tree.h"
#include "store_test.h"

#define ELEMENTS 40000 /* enough for three levels, and for many slices */

static nd_store *s;
static int fatal;
static uint64_t seed = 1;

static nd_arg text(const char *t) { return (nd_arg){(const uint8_t *)t, (uint32_t)strlen(t)}; }

static nd_coll open_coll(const char *name, uint8_t type, nd_guard *guard)
{
    static uint64_t stamp;
    nd_coll h;
    const nd_arg key = text(name);
    fatal = 0;
    nd_store_forbid_writes(s, false);
    if (guard)
        guard->changes = nd_store_change_count(s);
    ND_ASSERT(nd_coll_open(&h, s, 1, &key, type, 0, (nd_origin){.stamp = ++stamp, .guard = guard}, &fatal) >= 0);
    return h;
}

/* The first eight digits serve as the score of a sorted set. */
static void build(const char *name, uint8_t type, uint32_t n)
{
    static char bytes[ELEMENTS][32];
    static nd_elem elems[ELEMENTS];
    for (uint32_t i = 0; i < n; i++) {
        snprintf(bytes[i], sizeof bytes[i], "%08u member %08u", i, i);
        elems[i] = (nd_elem){.key = text(bytes[i])};
    }
    nd_coll h = open_coll(name, type, NULL);
    nd_coll_build(&h, elems, n);
}

/* Returns the damage that a whole walk finds, all of which must be in this key. */
static uint32_t walk(const char *name)
{
    static nd_finding found;
    const nd_arg key = text(name);
    uint32_t damage = 0;
    for (nd_check_cursor at = {0}; at.part != ND_CHECK_DONE;) {
        const int rc = nd_check_step(s, 1, &at, &found);
        ND_ASSERT(rc == 0 || (rc == 1 && nd_bytes_equal(&key, &(nd_arg){found.key, found.key_len})));
        damage |= rc ? found.damage : 0;
    }
    return damage;
}

static int repair(const char *name)
{
    return nd_check_repair(s, 1, ND_CHECK_KEYS, (const uint8_t *)name, (uint32_t)strlen(name), 1);
}

/* Adds to the count at some level on the way to the element of this rank. */
static void miscount(const char *name, uint8_t type, uint8_t tree, uint64_t rank, uint32_t level, uint32_t more)
{
    uint8_t page[PAGE_NAME_BYTES], *v;
    uint32_t count;
    nd_place p;
    nd_coll h = open_coll(name, type, NULL);
    ND_ASSERT(nd_coll_at(&h, tree, rank, &p));
    const nd_step *st = &p.step[level % p.depth];
    const nd_arg key = page_name(&h, st->page, page);
    ND_ASSERT(nd_store_splice(s, 1, ND_TYPE_PAGE, &key, &(nd_spot){0}, st->off + 6, 4, 4, &v) == 0);
    memcpy(&count, v + st->off + 6, 4);
    count += more;
    memcpy(v + st->off + 6, &count, 4);
    nd_store_edit_end(s);
}

static void drop(const char *name)
{
    const nd_arg key = text(name);
    nd_store_forbid_writes(s, false);
    ND_ASSERT(nd_store_del(s, 1, &key) == 1);
    while (nd_store_orphans_next(s, 0) == 1)
        ND_ASSERT(nd_coll_free_orphan(s, 1, 100) == 0);
}

/* The state hash returns to that of the undamaged collection, so replicas agree however each was damaged. */
static void any_wrong_count_is_found_and_repaired(uint8_t type, uint32_t n, uint32_t rounds)
{
    build("key", type, n);
    const uint64_t whole = nd_store_hash(s, 1);
    ND_ASSERT(walk("key") == 0);
    for (uint32_t round = 0; round < rounds; round++) {
        const uint8_t tree = type == ND_TYPE_ZSET && round % 2;
        const uint64_t rank = round < 2 ? n - 1 : rnd(&seed) % n;
        miscount("key", type, tree, rank, round / 2, round % 3 ? (uint32_t)rnd(&seed) | 1 : 1);
        ND_ASSERT(walk("key") & ND_DAMAGE_COUNTS);
        ND_ASSERT(repair("key") == 0 && nd_store_hash(s, 1) == whole);
    }
    drop("key");
}

static void the_guard_stops_a_command_before_its_first_change(void)
{
    nd_place p;
    build("list", ND_TYPE_LIST, 5000);
    const uint64_t whole = nd_store_hash(s, 1);
    for (uint32_t level = 0; level < 2; level++) {
        miscount("list", ND_TYPE_LIST, 0, 4999, level, 7);
        nd_guard guard = {0};
        nd_coll h = open_coll("list", ND_TYPE_LIST, &guard);
        ND_ASSERT(nd_coll_last(&h, 0, &p) && guard.found == 0);

        guard = (nd_guard){.counts = true};
        h = open_coll("list", ND_TYPE_LIST, &guard);
        ND_ASSERT(!nd_coll_last(&h, 0, &p) && fatal == ND_STORE_BARRED && guard.vshard == 1 && !guard.repaired);
        ND_ASSERT(nd_store_del(s, 1, &h.key) == ND_STORE_BARRED);

        guard = (nd_guard){.counts = true, .repairs = true};
        h = open_coll("list", ND_TYPE_LIST, &guard);
        guard.changes--; /* as if the command had changed something */
        ND_ASSERT(nd_coll_last(&h, 0, &p) && guard.found == ND_DAMAGE_COUNTS && !guard.repaired);

        h = open_coll("list", ND_TYPE_LIST, &guard);
        ND_ASSERT(!nd_coll_last(&h, 0, &p) && guard.repaired && nd_store_hash(s, 1) == whole);
    }
    miscount("list", ND_TYPE_LIST, 0, 2000, 0, 875394089);
    nd_guard guard = {.counts = true};
    nd_coll h = open_coll("list", ND_TYPE_LIST, &guard);
    ND_ASSERT(nd_coll_count(&h) == 0 && fatal == ND_STORE_BARRED);
    drop("list");
}

static void remove_from(uint8_t tree, uint64_t rank, uint64_t n)
{
    nd_place p;
    nd_coll h = open_coll("zset", ND_TYPE_ZSET, NULL);
    while (n > 0 && nd_coll_at(&h, tree, rank, &p))
        n -= nd_coll_remove(&h, &p, n);
}

static void the_members_of_a_sorted_set_follow_its_main_tree(void)
{
    static const struct {
        uint32_t main, members;
    } removed[] = {{3, 0}, {0, 3}, {2, 2}, {0, 500}, {500, 0}};
    for (uint32_t i = 0; i < sizeof removed / sizeof *removed; i++) {
        build("zset", ND_TYPE_ZSET, 500);
        remove_from(ND_TREE_MAIN, 0, removed[i].main);
        remove_from(ND_TREE_MEMBERS, 0, removed[i].members);
        ND_ASSERT(walk("zset") == ND_DAMAGE_MEMBERS && repair("zset") == 0 && walk("zset") == 0);
        nd_coll h = open_coll("zset", ND_TYPE_ZSET, NULL);
        ND_ASSERT(nd_coll_count(&h) == 500 - removed[i].main);
        if (h.exists)
            drop("zset");
    }
    ND_ASSERT(nd_store_hash(s, 1) == 0);
}

static void a_lost_page_is_named_and_its_key_can_be_deleted(bool malformed)
{
    uint8_t name[PAGE_NAME_BYTES];
    nd_place p;
    build("whole", ND_TYPE_LIST, 500);
    build("list", ND_TYPE_LIST, 5000);
    nd_coll h = open_coll("list", ND_TYPE_LIST, NULL);
    ND_ASSERT(nd_coll_at(&h, 0, 2500, &p));
    const nd_arg page = page_name(&h, p.step[p.depth].page, name);
    if (malformed) {
        ND_ASSERT(nd_store_page_put(s, 1, &page, (const uint8_t *)"\xff\xff\xff", 3) == 0);
    } else {
        nd_guard guard = {0};
        ND_ASSERT(nd_store_page_del(s, 1, &page) == 1);
        h = open_coll("list", ND_TYPE_LIST, &guard);
        ND_ASSERT(!nd_coll_at(&h, 0, 2500, &p) && fatal == ND_STORE_BARRED && guard.found == ND_DAMAGE_PAGES);
    }
    ND_ASSERT(walk("list") == ND_DAMAGE_PAGES && repair("list") == ND_DAMAGE_PAGES);
    drop("list");
    ND_ASSERT(walk("") == 0);
}

static void create_series(uint32_t number)
{
    char name[16];
    nd_reply none = {.discard = true};
    snprintf(name, sizeof name, "series%u", number);
    const nd_arg argv[] = {text("ts.create"), text(name), text("LABELS"), text("room"), text("hall")};
    nd_cmd c = {.store = s, .vshard = 1, .stamp = 1000 + number, .argv = argv, .argc = 5, .reply = &none};
    for (const nd_cmd_reg *reg = nd_cmds_series; reg->name; reg++)
        if (strcmp(reg->name, "ts_create") == 0)
            reg->fn(&c);
}

static void the_index_of_series_is_rebuilt(void)
{
    uint8_t name[PAGE_NAME_BYTES];
    nd_coll h;
    nd_place p;
    for (uint32_t i = 0; i < 200; i++)
        create_series(i);
    ND_ASSERT(walk("") == 0);
    ND_ASSERT(nd_coll_open(&h, s, 1, &series_index_name, ND_TYPE_PAGE, 0, (nd_origin){0}, &fatal) == 1);
    ND_ASSERT(nd_coll_at(&h, 0, 100, &p) && p.depth > 0);
    const nd_arg page = page_name(&h, p.step[p.depth].page, name);
    ND_ASSERT(nd_store_page_del(s, 1, &page) == 1 && walk("") == ND_DAMAGE_PAGES);
    ND_ASSERT(nd_check_repair(s, 1, ND_CHECK_INDEX, name, 0, 1) == 0 && walk("") == 0);
    ND_ASSERT(nd_coll_open(&h, s, 1, &series_index_name, ND_TYPE_PAGE, 0, (nd_origin){0}, &fatal) == 1);
    ND_ASSERT(nd_coll_count(&h) == 1 + 200);
}

int main(void)
{
    const scratch dir = scratch_new();
    const nd_store_cfg cfg = cfg_of(&dir);
    s = open_store(&cfg, 2);
    any_wrong_count_is_found_and_repaired(ND_TYPE_LIST, ELEMENTS, 30);
    any_wrong_count_is_found_and_repaired(ND_TYPE_SET, 200, 4);
    any_wrong_count_is_found_and_repaired(ND_TYPE_ZSET, 4000, 8);
    the_guard_stops_a_command_before_its_first_change();
    the_members_of_a_sorted_set_follow_its_main_tree();
    a_lost_page_is_named_and_its_key_can_be_deleted(false);
    a_lost_page_is_named_and_its_key_can_be_deleted(true);
    the_index_of_series_is_rebuilt();
    nd_store_close(s);
    scratch_remove(&dir);
    return 0;
}
