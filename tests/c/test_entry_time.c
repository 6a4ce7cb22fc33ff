/* test_entry_time.c: expiry while the log's stamps are an hour ahead of the clock, as after a clock that was set back: at who answers the
 * client, in transactions, and where the same entries are applied again.
 */
#include "../../csrc/store/rowhash.h"
#include "groups/rows/entry_time.h"
#include "groups/vshard/expiry.h"
#include "worker_kit.h"

#define HOUR_MS 3600000u

static nd_wal_rec kept[16]; /* what the worker logged; owned */
static uint32_t kept_n;

/* As the turn of a worker does it whose clock reads now_us. */
static void commit_ahead(worker *w)
{
    nd_wal_rec *recs = nd_engine_sealed_records(w->engine);
    nd_commit commits[ND_GROUPS_MAX];
    nd_engine_set_expiry_time(w->engine, (int64_t)(now_us / 1000));
    int n = nd_engine_seal_batches(w->engine, (now_us / 1000 + HOUR_MS) << 16, now_us, now_us, 1);
    for (int i = 0; i < n; i++) {
        recs[i].term = 1;
        recs[i].index = ++w->index[recs[i].group];
        commits[i] = (nd_commit){recs[i].group, recs[i].index, recs[i].index};
        ND_ASSERT(kept_n < 16);
        uint8_t *copy = malloc(recs[i].len);
        ND_ASSERT(copy);
        memcpy(copy, recs[i].data, recs[i].len);
        kept[kept_n] = recs[i];
        kept[kept_n++].data = copy;
    }
    nd_engine_on_batches_proposed(w->engine, (uint32_t)n);
    ND_ASSERT(nd_engine_commit(w->engine, commits, (uint32_t)n, now_us) >= 0);
    flush(w);
}

static void expect(worker *w, client *c, const char *said, const char *reply)
{
    c->in_len = 0;
    say_raw(c, said);
    listen_only(w, c);
    commit_ahead(w);
    listen_only(w, c);
    if (c->in_len != strlen(reply) || memcmp(c->in, reply, c->in_len) != 0)
        fprintf(stderr, "%s: got %.*s\nnot %s\n", said, (int)c->in_len, (const char *)c->in, reply);
    ND_ASSERT(c->in_len == strlen(reply) && memcmp(c->in, reply, c->in_len) == 0);
}

static uint64_t rows_of(worker *w, uint32_t group)
{
    uint64_t hash = 0;
    for (uint32_t v = group * ND_VSHARDS / GROUPS; v < (group + 1) * ND_VSHARDS / GROUPS; v++)
        hash += nd_store_hash(w->store, v);
    return hash;
}

int main(void)
{
    worker ws[WORKERS];
    start_both(ws);
    worker *w = &ws[0];
    const char *key = key_of(0, 1);
    nd_arg arg = {(const uint8_t *)key, (uint32_t)strlen(key)};
    const uint32_t group = nd_vshard_of_key(&arg) * GROUPS / ND_VSHARDS;
    char said[256];
    w->stopped = true; /* the test says what is committed */
    now_us = 20 * (uint64_t)HOUR_MS * 1000;
    client c = connect_to(w);

    /* A lock of 1.5 s is held for 1.5 s, and a read in one pipeline with it sees that. */
    snprintf(said, sizeof said, "set %s a px 1500 nx\npttl %s\n", key, key);
    expect(w, &c, said, "+OK\r\n:1500\r\n");
    snprintf(said, sizeof said, "set %s b px 1500 nx\n", key);
    expect(w, &c, said, "$-1\r\n");
    now_us += 1499000;
    expect(w, &c, said, "$-1\r\n");
    now_us += 1000;
    expect(w, &c, said, "+OK\r\n");

    /* So it is in a transaction. */
    now_us += 1500000;
    snprintf(said, sizeof said, "multi\nset %s c px 700 nx\npttl %s\nexec\n", key, key);
    expect(w, &c, said, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n:700\r\n");

    /* Who deletes what has expired looks at the clock as well. */
    ND_ASSERT(nd_engine_sweep_expired(w->engine, now_us / 1000 << 16, now_us, 100, 100) == 0);
    now_us += 700000;
    ND_ASSERT(nd_engine_sweep_expired(w->engine, now_us / 1000 << 16, now_us, 100, 100) == 1);
    commit_ahead(w);
    ND_ASSERT(nd_store_count(w->store, nd_vshard_of_key(&arg)) == 0);
    snprintf(said, sizeof said, "set %s d px 60000\n", key);
    expect(w, &c, said, "+OK\r\n");

    /* The same entries make the same rows at a later start, and its clock goes on above their stamps. */
    const uint64_t hash = rows_of(w, group), stamp = nd_engine_newest_timestamp(w->engine);
    ND_ASSERT(stamp >> 16 >= now_us / 1000 + HOUR_MS && hash);
    client_end(&c);
    worker_end(w);
    worker_start(w, 0, 2);
    now_us += 10 * (uint64_t)HOUR_MS * 1000;
    ND_ASSERT(nd_engine_replay(w->engine, kept, kept_n) == (int)kept_n);
    ND_ASSERT(nd_engine_failed_entry_index(w->engine, group) == 0);
    ND_ASSERT(rows_of(w, group) == hash && nd_engine_newest_timestamp(w->engine) == stamp);
    for (uint32_t i = 0; i < kept_n; i++)
        free((void *)(uintptr_t)kept[i].data);
    end_both(ws);
    return 0;
}
