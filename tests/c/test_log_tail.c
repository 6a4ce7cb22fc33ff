/* test_log_tail.c: entries of a replicated group in memory: what its members are sent, what is applied, and who is answered when another
 * leader's entry takes the place of a batch.
 */
#include "worker_kit.h"
#include "base/clock.h"
#include "groups/queues/forward.h"
#include "groups/log/log_tail.h"
#include "groups/queues/parking.h"
#include "groups/replica.h"

#define LARGE 4194304ul

static uint32_t group_of(const char *key)
{
    nd_arg arg = {(uint8_t *)key, (uint32_t)strlen(key)};
    return nd_vshard_of_key(&arg) * GROUPS / ND_VSHARDS;
}

/* Returns a key of the same vShard in another slot, so that one connection can have a write in flight for both. */
static const char *neighbour_of(const char *key)
{
    static char name[32];
    const uint32_t slot = nd_slot_of((const uint8_t *)key, (uint32_t)strlen(key)) ^ 1;
    for (uint32_t i = 0; nd_slot_of((const uint8_t *)name, (uint32_t)sprintf(name, "n%u", i)) != slot; i++) {
    }
    return name;
}

static void lead(worker *w, uint32_t group, uint64_t term)
{
    nd_engine_set_replicated(w->engine, group, 1);
    nd_engine_set_role(w->engine, group, 1, UINT64_MAX, term, 1);
    w->stopped = w->has_members = true; /* the test says what is committed */
}

/* What has gathered becomes the group's entry at index. */
static void log_next(worker *w, uint32_t group, uint64_t index, uint64_t term)
{
    ND_ASSERT(nd_engine_seal_batches(w->engine, now_us / 1000 << 16, now_us, now_us, 0) == 1);
    nd_wal_rec *rec = nd_engine_sealed_records(w->engine);
    ND_ASSERT(rec->group == group);
    rec->index = index;
    rec->term = term;
    nd_engine_on_batches_proposed(w->engine, 1);
}

static void propose(worker *w, client *c, const char *key, const char *value, uint64_t index, uint64_t term)
{
    say(c, "set", key, value, strlen(value));
    listen_only(w, c);
    log_next(w, group_of(key), index, term);
}

static void apply(worker *w, uint32_t group, uint64_t first, uint64_t last)
{
    nd_commit commit = {group, first, last};
    ND_ASSERT(nd_engine_commit(w->engine, &commit, 1, now_us) >= 0);
    flush(w);
}

/* Entries as members are sent them; the caller frees them. */
static uint8_t *sent(worker *w, uint32_t group, uint64_t first, uint64_t last, size_t *n)
{
    *n = nd_engine_entries_bytes(w->engine, group, first, last);
    uint8_t *p = malloc(*n + 1);
    ND_ASSERT(p && *n);
    nd_engine_copy_cached_entries(w->engine, group, first, last, p);
    return p;
}

static void heard(worker *w, client *c, const char *text)
{
    c->in_len = 0;
    serve_one(w, c, 1);
    ND_ASSERT(c->in_len == strlen(text) && memcmp(c->in, text, c->in_len) == 0);
}

/* A member gets the same bytes before and after the commands are answered, and makes the same rows of them. */
static void members_are_sent_what_is_applied_here(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *key = key_of(0, 1);
    uint32_t group = group_of(key);
    size_t n, again;
    lead(&ws[0], group, 1);
    client c = connect_to(&ws[0]);
    ND_ASSERT(nd_engine_first_cached_index(ws[0].engine, group) == 0);
    client other = connect_to(&ws[0]);
    propose(&ws[0], &c, key, "one", 1, 1);
    propose(&ws[0], &other, key, "two", 2, 1);
    uint8_t *before = sent(&ws[0], group, 1, 2, &n);
    c.in_len = 0;
    apply(&ws[0], group, 1, 2);
    serve_one(&ws[0], &c, 1);
    client_end(&other);
    uint8_t *after = sent(&ws[0], group, 1, 2, &again);
    ND_ASSERT(n == again && memcmp(before, after, n) == 0);
    ND_ASSERT(nd_engine_first_cached_index(ws[0].engine, group) == 1);
    ND_ASSERT(nd_engine_entries_bytes(ws[0].engine, group, 2, 3) == 0); /* the third is not there */

    nd_engine_set_replicated(ws[0].engine, group,
                             0); /* what was kept goes; then the same worker is given it as a member */
    nd_engine_set_replicated(ws[0].engine, group, 1);
    ND_ASSERT(nd_engine_first_cached_index(ws[0].engine, group) == 0);
    uint32_t first = *(uint32_t *)before, kind = *(uint32_t *)(before + 4);
    ND_ASSERT(kind == ND_WAL_DATA && first < n);
    nd_engine_cache_entry(ws[0].engine, group, 3, 2, kind, before + 8, first);
    nd_engine_set_role(ws[0].engine, group, 1, UINT64_MAX, 2, 1);
    apply(&ws[0], group, 3, 3);
    say(&c, "get", key, NULL, 0);
    heard(&ws[0], &c, "$3\r\none\r\n");
    free(before);
    free(after);
    client_end(&c);
    end_both(ws);
}

/* Its commands are decided when the other entry is applied, not before: a later leader might still have committed the batch.
 * They then run again in their order, at whoever leads now. */
static void a_batch_that_was_overwritten_is_decided_at_its_index(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *key = key_of(0, 1);
    uint32_t group = group_of(key);
    lead(&ws[0], group, 1);
    client c = connect_to(&ws[0]);
    propose(&ws[0], &c, key, "first", 1, 1);
    say(&c, "set", key, "last", 4);
    listen_only(&ws[0], &c);
    nd_engine_cache_entry(ws[0].engine, group, 1, 2, ND_WAL_NOOP, (const uint8_t *)"",
                          0); /* a leader's first entry has no commands */
    ND_ASSERT(nd_engine_entries_bytes(ws[0].engine, group, 2, 2) == 0);
    listen_only(&ws[0], &c);
    ND_ASSERT(c.in_len == 0);
    apply(&ws[0], group, 1, 1);
    log_next(&ws[0], group, 2, 2);
    apply(&ws[0], group, 2, 2);
    heard(&ws[0], &c, "+OK\r\n");
    listen_only(&ws[0], &c);
    log_next(&ws[0], group, 3, 2);
    apply(&ws[0], group, 3, 3);
    heard(&ws[0], &c, "+OK\r\n");
    say(&c, "get", key, NULL, 0);
    heard(&ws[0], &c, "$4\r\nlast\r\n");
    client_end(&c);
    end_both(ws);
}

/* A log that hands its group over takes nothing more. What it was offered waits for the next leader, in its order. */
static void commands_that_the_log_returns_keep_their_order(void)
{
    static uint8_t large[LARGE / 6]; /* each needs a batch */
    worker ws[WORKERS];
    start_both(ws);
    const char *key = key_of(0, 1);
    uint32_t group = group_of(key);
    lead(&ws[0], group, 1);
    client c = connect_to(&ws[0]);
    for (uint8_t i = 0; i < 3; i++) {
        large[0] = i;
        say(&c, "set", i == 1 ? neighbour_of(key) : key, large, sizeof large);
    }
    listen_only(&ws[0], &c);
    nd_engine_set_role(ws[0].engine, group, 0, 0, 1, 0);
    uint32_t n, all = 0;
    while ((n = (uint32_t)nd_engine_seal_batches(ws[0].engine, now_us / 1000 << 16, now_us, now_us, 0)) > 0) {
        for (uint32_t i = 0; i < n; i++) {
            nd_engine_sealed_records(ws[0].engine)[i].index = 0;
            nd_engine_sealed_records(ws[0].engine)[i].term = ND_TEXT_DEPOSED;
        }
        ND_ASSERT(nd_engine_on_batches_proposed(ws[0].engine, n) == n);
        all += n;
    }
    ND_ASSERT(all > 0 && all < 3); /* the batches that were not offered yet return with the others */
    ND_ASSERT(!nd_engine_forwarding_resumed(ws[0].engine));
    ND_ASSERT(c.in_len == 0);
    nd_engine_set_role(ws[0].engine, group, 1, UINT64_MAX, 2, 1);
    ND_ASSERT(nd_engine_forwarding_resumed(ws[0].engine));
    ws[0].stopped = false;
    ws[0].more = true;
    serve_one(&ws[0], &c, 3);
    ND_ASSERT(c.in_len == 15 && memcmp(c.in, "+OK\r\n+OK\r\n+OK\r\n", 15) == 0);
    say(&c, "get", key, NULL, 0);
    c.in_len = 0;
    serve_one(&ws[0], &c, 1);
    ND_ASSERT(((uint8_t *)memchr(c.in, '\n', c.in_len))[1] == 2);
    client_end(&c);
    end_both(ws);
}

/* Of more than it may hold the tail drops the oldest, and only what is applied here. */
static void the_tail_is_bounded(void)
{
    static uint8_t payload[LARGE - 1024]; /* the rest is for the overhead */
    worker ws[WORKERS];
    start_both(ws);
    lead(&ws[0], 0, 1);
    uint64_t n = 2 * gather_bytes_max / LARGE;
    for (uint64_t i = 1; i <= 2 * n; i++)
        nd_engine_cache_entry(ws[0].engine, 0, i, 1, ND_WAL_NOOP, payload, sizeof payload);
    ND_ASSERT(nd_engine_first_cached_index(ws[0].engine, 0) == 1);
    apply(&ws[0], 0, 1, 2 * n);
    nd_engine_cache_entry(ws[0].engine, 0, 2 * n + 1, 1, ND_WAL_NOOP, payload, sizeof payload);
    ND_ASSERT(nd_engine_first_cached_index(ws[0].engine, 0) == n + 2);
    ND_ASSERT(nd_engine_entries_bytes(ws[0].engine, 0, n + 1, n + 2) == 0);
    ND_ASSERT(nd_engine_entries_bytes(ws[0].engine, 0, n + 2, n + 3) == 2 * (sizeof payload + 8));
    end_both(ws);
}

static void the_ring_counts_towards_the_bound_and_shrinks(void)
{
    static uint8_t payload[LARGE];
    worker ws[WORKERS];
    start_both(ws);
    lead(&ws[0], 0, 1);
    nd_engine *e = ws[0].engine;
    const log_tail *tail = &e->groups[0].tail;
    const uint64_t small = 10000, large = 2 * gather_bytes_max / LARGE;
    for (uint64_t i = 1; i <= small; i++)
        nd_engine_cache_entry(e, 0, i, 1, ND_WAL_NOOP, payload, 8);
    ND_ASSERT(e->tail_bytes > small * 8 + tail->cap * sizeof *tail->v);
    apply(&ws[0], 0, 1, small);
    for (uint64_t i = 1; i <= large; i++)
        nd_engine_cache_entry(e, 0, small + i, 1, ND_WAL_NOOP, payload, LARGE);
    ND_ASSERT(tail->n == large && tail->cap <= 4 * large);
    end_both(ws);
}

static void entries_pause_only_once_they_take_most_of_the_time(void)
{
    apply_pace pace = {0};
    uint64_t us = 1000000;
    for (int i = 0; i < 100; i++, us += 30000) {
        apply_pace_record(&pace, us, us + 15000);
        ND_ASSERT(!apply_pace_delays(&pace, us + 15000, true));
    }
    int entries = 0;
    for (; !apply_pace_delays(&pace, us, false); us += 10000, entries++)
        ND_ASSERT(apply_pace_record(&pace, us, us + 10000) == (entries == 5));
    ND_ASSERT(entries == 6 && !apply_pace_delays(&pace, us + APPLY_PAUSE_US, false));
    ND_ASSERT(apply_pace_delays(&pace, us + APPLY_PAUSE_US, true));
    ND_ASSERT(!apply_pace_delays(&pace, us + APPLY_WARY_US, true)); /* so a lost fetch stops no replica */
}

static void an_entry_waits_for_its_rows_after_a_pause(void)
{
    worker ws[WORKERS];
    start_both(ws);
    nd_engine *e = ws[0].engine;
    const char *key = key_of(0, 1);
    const uint32_t group = group_of(key);
    nd_commit postponed[ND_GROUPS_MAX];
    size_t n;
    lead(&ws[0], group, 1);
    client c = connect_to(&ws[0]);
    propose(&ws[0], &c, key, "one", 1, 1);
    uint8_t *entry = sent(&ws[0], group, 1, 1, &n);
    for (uint64_t index = 2; index <= 3; index++)
        nd_engine_cache_entry(e, group, index, 2, ND_WAL_DATA, entry + 8, (uint32_t)n - 8);
    nd_clock_set(now_us);
    e->probes = true;
    e->parking->pace.paused_us = now_us - APPLY_PAUSE_US;
    log_tail_at(&e->groups[group].tail, 3)->is_fetching = true;
    ND_ASSERT(nd_engine_commit(e, &(nd_commit){group, 1, 3}, 1, now_us) & ND_TURN_STOPPED);
    ND_ASSERT(nd_engine_take_postponed(e, postponed) == 1 && postponed->first == 3 && nd_engine_awaits_rows(e, group));
    parking_prefetch_for_log_entry(e, group, 3); /* finds the row in memory */
    ND_ASSERT(!nd_engine_awaits_rows(e, group));
    apply(&ws[0], group, 3, 3);
    ND_ASSERT(nd_engine_applied_index(e, group) == 3);
    nd_clock_set(0);
    free(entry);
    client_end(&c);
    end_both(ws);
}

static void a_full_store_postpones_only_the_entries_of_other_leaders(void)
{
    worker ws[WORKERS];
    start_both(ws);
    nd_engine *e = ws[0].engine;
    const char *key = key_of(0, 1);
    const uint32_t group = group_of(key);
    nd_commit postponed[ND_GROUPS_MAX];
    size_t n;
    lead(&ws[0], group, 1);
    e->cfg.slot_order = true;
    client c = connect_to(&ws[0]);
    propose(&ws[0], &c, neighbour_of(key), "one", 1, 1);
    propose(&ws[0], &c, key, "two", 2, 1);
    uint8_t *entry = sent(&ws[0], group, 1, 1, &n);
    for (uint64_t index = 3; index <= 4; index++)
        nd_engine_cache_entry(e, group, index, 2, ND_WAL_DATA, entry + 8, (uint32_t)n - 8);
    nd_store_set_disk_budget(ws[0].store, 1);
    const nd_commit commits[] = {{group, 1, 3}, {group, 4, 4}};
    ND_ASSERT(nd_engine_commit(e, commits, 2, now_us) & ND_TURN_STOPPED);
    ND_ASSERT(nd_engine_take_postponed(e, postponed) == 1 && postponed->first == 3 && postponed->last == 4);
    nd_store_set_disk_budget(ws[0].store, UINT64_MAX);
    apply(&ws[0], group, 3, 4);
    ND_ASSERT(nd_engine_applied_index(e, group) == 4 && nd_engine_take_postponed(e, postponed) == 0);
    free(entry);
    client_end(&c);
    end_both(ws);
}

static void behind_a_snapshot_the_outcome_is_not_known(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *key = key_of(0, 1);
    uint32_t group = group_of(key);
    lead(&ws[0], group, 1);
    client c = connect_to(&ws[0]);
    propose(&ws[0], &c, key, "one", 1, 1);
    nd_engine_snapshot_installed(ws[0].engine, group, 5, 3);
    ND_ASSERT(nd_engine_first_cached_index(ws[0].engine, group) == 0);
    ND_ASSERT(nd_engine_applied_index(ws[0].engine, group) == 5 && nd_engine_applied_term(ws[0].engine, group) == 3);
    flush(&ws[0]);
    heard(&ws[0], &c, "-UNKNOWN\r\n");
    propose(&ws[0], &c, key, "two", 6, 4);
    apply(&ws[0], group, 6, 6);
    heard(&ws[0], &c, "+OK\r\n");
    client_end(&c);
    end_both(ws);
}

int main(void)
{
    members_are_sent_what_is_applied_here();
    a_batch_that_was_overwritten_is_decided_at_its_index();
    commands_that_the_log_returns_keep_their_order();
    the_tail_is_bounded();
    the_ring_counts_towards_the_bound_and_shrinks();
    a_full_store_postpones_only_the_entries_of_other_leaders();
    entries_pause_only_once_they_take_most_of_the_time();
    an_entry_waits_for_its_rows_after_a_pause();
    behind_a_snapshot_the_outcome_is_not_known();
    puts("tail: ok");
    return 0;
}
