/* test_evict.c: keys that leave because of maxmemory: by commands that every node of the cluster knows, and without a look at all keys in
 * each turn when none may leave.
 */
#include "worker_kit.h"
#include "groups/vshard/evict.h"
#include "groups/rows/access_history.h"

#define HERE 7u /* a vShard of the worker */

static void ask(worker *w, uint32_t argc, const char *const *words)
{
    nd_arg argv[8];
    uint32_t token;
    const uint8_t *reply;
    uint64_t n;
    for (uint32_t i = 0; i < argc; i++)
        argv[i] = (nd_arg){(const uint8_t *)words[i], (uint32_t)strlen(words[i])};
    ND_ASSERT(nd_engine_call(w->engine, 1, 0, HERE, argv, argc, 2, now_us) == 0);
    commit(w);
    ND_ASSERT(nd_engine_next_call_result(w->engine, &token, &reply, &n) == 1 && n == 5 &&
              memcmp(reply, "+OK\r\n", 5) == 0);
}

static void fill(worker *w, uint32_t keys)
{
    char name[16], value[1001];
    memset(value, 'v', 1000);
    value[1000] = 0;
    for (uint32_t i = 0; i < keys; i++) {
        snprintf(name, sizeof name, "k%u", i);
        ask(w, 3, (const char *const[]){"set", name, value});
    }
}

/* A look at all keys takes as long as many commands. */
static void where_no_key_may_leave_turns_stay_short(worker *w)
{
    fill(w, 50);
    nd_engine_set_eviction(w->engine, ND_EVICT_RANDOM | ND_EVICT_VOLATILE, 10000);
    now_us += 2000000; /* the key that was evicted last is there again */
    flush(w);
    ND_ASSERT(w->engine->refuse == ND_TEXT_OOM);
    const uint64_t before = w->engine->m->keys_evicted;
    ask(w, 5, (const char *const[]){"set", "brief", "v", "px", "1000000"});
    flush(w);
    ND_ASSERT(!w->engine->evictor->evicting && w->engine->refuse == ND_TEXT_OOM);
    for (uint32_t look = 0; look < 1000 && !w->engine->evictor->evicting; look++) { /* at some of the keys */
        now_us += 100000;
        flush(w);
    }
    now_us += 2000000; /* the log is so slow that the key is chosen again */
    flush(w);
    ND_ASSERT(w->engine->m->keys_evicted == before);
    commit(w);
    ND_ASSERT(w->engine->m->keys_evicted == before + 1);
}

/* Where no key may leave, a little more room lets in no more than that, however soon it is full again. */
static void what_has_room_again_is_still_bounded(worker *w)
{
    now_us += 2000000;
    flush(w);
    nd_engine_set_eviction(w->engine, ND_EVICT_RANDOM | ND_EVICT_VOLATILE, 10000);
    flush(w);
    ND_ASSERT(w->engine->refuse == ND_TEXT_OOM);
    nd_engine_set_eviction(w->engine, ND_EVICT_RANDOM | ND_EVICT_VOLATILE, nd_store_data_bytes(w->store) + 500);
    flush(w);
    ND_ASSERT(w->engine->refuse == -1);
    fill(w, 51); /* one more than there are */
    flush(w);
    ND_ASSERT(w->engine->refuse == ND_TEXT_OOM);
    nd_engine_set_eviction(w->engine, ND_EVICT_NONE, 0);
    flush(w);
}

/* A fast client writes more than there is room for before a tenth of a second is over. */
static void keys_that_were_read_a_moment_ago_stay(worker *w)
{
    char name[16];
    uint32_t left = 0;
    nd_engine_set_eviction(w->engine, ND_EVICT_LRU, 1u << 30);
    fill(w, 400);
    now_us += 5000;
    flush(w);
    for (uint32_t i = 0; i < 100; i++) {
        snprintf(name, sizeof name, "k%u", i);
        nd_arg argv[2] = {{(const uint8_t *)"get", 3}, {(const uint8_t *)name, (uint32_t)strlen(name)}};
        evict_record_command_access(w->engine, nd_cmdtab_find(w->engine->tab, argv, 2), argv, 2);
    }
    now_us += 5000;
    while (nd_store_count(w->store, HERE) > 300) {
        nd_engine_set_eviction(w->engine, ND_EVICT_LRU, 300000);
        flush(w);
        commit(w);
    }
    for (uint32_t i = 0; i < 100; i++) {
        nd_row row;
        snprintf(name, sizeof name, "k%u", i);
        const nd_arg key = {(const uint8_t *)name, (uint32_t)strlen(name)};
        left += nd_store_get(w->store, HERE, &key, INT64_MIN, false, &row) == 1;
    }
    ND_ASSERT(left > 84); /* of 100; 75 if they were alike */
}

int main(void)
{
    worker ws[WORKERS];
    start_both(ws);
    where_no_key_may_leave_turns_stay_short(&ws[0]);
    what_has_room_again_is_still_bounded(&ws[0]);
    keys_that_were_read_a_moment_ago_stay(&ws[0]);
    end_both(ws);
    return 0;
}
