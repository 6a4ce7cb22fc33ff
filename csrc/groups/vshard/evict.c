/* evict.c: see evict.h. */
#include "groups/vshard/evict.h"

#include <string.h>

#include "base/database.h"
#include "clients/access.h"
#include "clients/backpressure.h"
#include "clients/owned_keys.h"
#include "commands/cmd_node.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/queues/lock_table.h"
#include "groups/queues/parking.h"
#include "groups/rows/access_history.h"
#include "store/rowhash.h"
#include "store/table_usage.h"

#define SAMPLE 64           /* keys per sample; a quarter of them are evicted */
#define SAMPLE_RUN 4        /* neighbouring keys that a sample takes together */
#define SAMPLE_ROUNDS 32    /* most attempts to fill a sample, if few keys may be evicted */
#define MARKS 32768         /* bits for the hashes of the keys that one eviction pass has deleted */
#define RETRY_US 2000       /* pause of a worker whose keys are not the next to go */
#define REPORT_US 1000000   /* for how long a cutoff counts, and the longest wait for one */
#define BATCH_KEYS_MAX 2048 /* most keys that one eviction pass deletes */
#define WAIT_US 1000000     /* longest time that an eviction pass waits for the previous pass's deletes */
#define EXCESS_SHARE 16     /* the data may grow by 1/16 while samples wait for the disk */

/* ---- the workers' reports ---- */

static uint64_t load_shared_word(const uint64_t *word) { return __atomic_load_n(word, __ATOMIC_ACQUIRE); }

/* An unchanged word is not written, so that it stays in the other cores' caches. */
static void store_if_changed(uint64_t *word, uint64_t value)
{
    if (load_shared_word(word) != value)
        __atomic_store_n(word, value, __ATOMIC_RELEASE);
}

static nd_memory_report *memory_report_of(const nd_engine *e, uint32_t worker)
{
    return e->evictor->shm ? &nd_shm_process_entry(e->evictor->shm, worker + 1)->memory : &e->evictor->alone;
}

static bool is_other_worker(const nd_engine *e, uint32_t worker) { return e->evictor->shm && worker != e->cfg.self; }

void nd_engine_evict_attach_shm(nd_engine *e, nd_shm *shm) { e->evictor->shm = shm; }

/* Reports this worker's size, and returns by how many bytes the node exceeds the limit, or 0. */
static uint64_t bytes_over_limit(nd_engine *e)
{
    const evictor *x = e->evictor;
    const uint64_t own = nd_engine_evict_counted_bytes(e);
    uint64_t total = own > x->evicting ? own - x->evicting : 0;
    store_if_changed(&memory_report_of(e, e->cfg.self)->bytes, total);
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        total += is_other_worker(e, w) ? load_shared_word(&memory_report_of(e, w)->bytes) : 0;
    return total > x->bytes_max ? total - x->bytes_max : 0;
}

/* Returns the highest cutoff of the other workers: 0 if they have no candidates. Clears *is_known while one has yet to
 * report. A worker that does not report in time is left out, because it may hang. */
static uint64_t other_workers_score_cutoff(const nd_engine *e, bool *is_known)
{
    uint64_t highest = 0;
    *is_known = true;
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        if (!is_other_worker(e, w))
            continue;
        const uint64_t sampled_us = load_shared_word(&memory_report_of(e, w)->sampled_us),
                       cutoff = load_shared_word(&memory_report_of(e, w)->cutoff);
        if (sampled_us && sampled_us + REPORT_US > e->now_us)
            highest = cutoff > highest ? cutoff : highest;
        else if (e->evictor->over_us + REPORT_US > e->now_us)
            *is_known = false;
    }
    return highest;
}

static void wake_other_workers(nd_engine *e)
{
    evictor *x = e->evictor;
    if (!e->rings || x->woke_us + RETRY_US > e->now_us)
        return;
    x->woke_us = e->now_us;
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (is_other_worker(e, w) && nd_ringset_queued_bytes(e->rings, w + 1) == 0)
            (void)nd_ringset_push(e->rings, w + 1, MSG_WAKE, 0, NULL, 0);
}

/* ---- settings ---- */

void nd_engine_set_eviction(nd_engine *e, uint32_t policy, uint64_t bytes_max)
{
    evictor *x = e->evictor;
    const uint32_t kind = policy_without_volatile_flag(policy);
    const bool uses = bytes_max && (kind == ND_EVICT_LRU || kind == ND_EVICT_LFU);
    if (x->uses &&
        (!uses || kind != policy_without_volatile_flag(x->policy))) { /* LRU and LFU encode the history differently */
        free(x->uses);
        x->uses = NULL;
        x->uses_cap = 0;
    }
    if (policy != x->policy || !bytes_max) {
        x->again_us = x->over_us = 0;
        store_if_changed(&memory_report_of(e, e->cfg.self)->sampled_us, 0);
    }
    if (!bytes_max)
        store_if_changed(&memory_report_of(e, e->cfg.self)->bytes, 0);
    x->policy = policy;
    x->bytes_max = bytes_max;
    if (uses)
        grow_access_history(e);
}

/* Whether tables are outside the limit. They cannot be evicted, so as they grew, all other keys would have to go. */
static bool exempts_tables(const nd_engine *e)
{
    return e->access->owned_tables && e->evictor->policy != ND_EVICT_NONE;
}

static nd_table_usage exempt_usage(const nd_engine *e, uint32_t vshard)
{
    return exempts_tables(e) ? nd_store_table_usage(e->store, vshard) : (nd_table_usage){0};
}

/* ---- choosing ---- */

typedef struct pass {            /* one round of deletes */
    uint64_t counts[ND_VSHARDS]; /* keys of each of this worker's vShards, from its first; 0 if it is led elsewhere */
    uint64_t keys;               /* the sum of `counts` */
    uint64_t marks[MARKS / 64];  /* the deleted keys, which stay in the store until the log has their deletes */
    uint32_t deleted;
    bool is_done; /* the pass has deleted as many keys as it may, or one of unknown size */
} pass;

typedef struct sample {
    nd_engine *e;
    const pass *pass;
    uint32_t vshard, wanted; /* the vShard being scanned; how many more keys to take from it */
    uint64_t draws;
    bool lacks_rows; /* a read was deferred */
    uint32_t n;
    evict_candidate found[SAMPLE];
} sample;

static uint64_t next_draw(sample *s) { return nd_mix64(s->e->evictor->sample_seed + ++s->draws * 0x9e3779b97f4a7c15u); }

static uint64_t eviction_score(const sample *s, uint64_t hash, int64_t expire_ms)
{
    const nd_engine *e = s->e;
    const evictor *x = e->evictor;
    const uint32_t kind = policy_without_volatile_flag(x->policy);
    if (kind == ND_EVICT_TTL)
        return UINT64_MAX - (uint64_t)expire_ms;
    if (kind == ND_EVICT_RANDOM) /* samples of larger vShards score higher, so all keys have the same chance */
        return UINT64_MAX - nd_mix64(x->sample_seed ^ hash) / 2 / (s->pass->keys > SAMPLE ? s->pass->keys : SAMPLE);
    return access_history_score(e, hash);
}

static bool is_already_chosen(const sample *s, uint64_t hash)
{
    for (uint32_t i = 0; i < s->n; i++)
        if (s->found[i].hash == hash)
            return true;
    return s->pass->marks[hash % MARKS / 64] >> hash % 64 & 1;
}

static void sample_row(void *ctx, const nd_arg *key, const nd_row *row)
{
    sample *s = ctx;
    if (s->n == SAMPLE || s->wanted == 0 || row->type == ND_TYPE_GRAPH || nd_key_is_hidden(key) ||
        is_sql_owned_key(s->e, key) || ((s->e->evictor->policy & ND_EVICT_VOLATILE) && row->expire_ms == 0))
        return;
    const uint64_t hash = nd_rowhash_key(key->ptr, key->len);
    if (is_already_chosen(s, hash) || !locks_allow_delete(s->e, s->vshard, key))
        return;
    evict_candidate *c = &s->found[s->n++];
    *c = (evict_candidate){.score = eviction_score(s, hash, row->expire_ms),
                           .hash = hash,
                           .vshard = s->vshard,
                           .bytes = key->len + row->len,
                           .has_pages = cmd_row_has_pages(row),
                           .len = key->len,
                           .key = malloc((size_t)key->len + 1)};
    ND_ASSERT(c->key);
    memcpy(c->key, key->ptr, key->len);
    s->wanted--;
}

/* Scans from a random position, and goes on at the start if that reaches the end too soon. */
static void sample_vshard(sample *s, uint32_t vshard, uint32_t wanted)
{
    nd_engine *e = s->e;
    uint64_t cursor = next_draw(s) >> 21 << 21;
    s->vshard = vshard;
    s->wanted = wanted;
    for (int part = 0; part < 2 && s->wanted && !e->fatal; part++) {
        const uint32_t rows = 4 * (wanted > SAMPLE_RUN ? wanted : SAMPLE_RUN);
        const int rc = nd_store_scan(e->store, vshard, &cursor, rows, (int64_t)(e->stamp >> 16), sample_row, s);
        if (rc == ND_STORE_DEFERRED) {
            s->lacks_rows = true;
            return;
        }
        store_failed(e, rc);
    }
}

static int compare_scores(const void *a, const void *b)
{
    const evict_candidate *x = a, *y = b;
    return (x->score < y->score) - (x->score > y->score);
}

/* Returns how many of the positions below `end` lie in a run, if a run begins at each multiple of `stride`. */
static uint64_t count_sampled_positions(uint64_t end, uint64_t stride)
{
    return end / stride * SAMPLE_RUN + (end % stride < SAMPLE_RUN ? end % stride : SAMPLE_RUN);
}

/* Gives all keys the same chance, although one vShard may have most of them: imagine them in one row, vShard after
 * vShard, with runs at equal distances. Each vShard supplies as many keys as it has in runs. */
static void take_sample(sample *s)
{
    nd_engine *e = s->e;
    const uint32_t span = e->vshard_last - e->vshard_first + 1, start = (uint32_t)(next_draw(s) % span);
    const uint64_t stride = s->pass->keys > SAMPLE ? s->pass->keys / (SAMPLE / SAMPLE_RUN) : SAMPLE_RUN;
    const uint64_t offset = (next_draw(s) >> 32) * stride >> 32; /* it hardly moves when the stride does */
    for (uint64_t round = 0; round < SAMPLE_ROUNDS && round * SAMPLE_RUN < stride; round++) {
        uint64_t at = offset + round * SAMPLE_RUN;
        for (uint32_t i = 0; i < span && s->n < SAMPLE && !e->fatal; i++) {
            const uint32_t v = start + i < span ? start + i : start + i - span;
            const uint64_t end = at + s->pass->counts[v];
            sample_vshard(s, e->vshard_first + v,
                          (uint32_t)(count_sampled_positions(end, stride) - count_sampled_positions(at, stride)));
            at = end;
        }
        if (s->lacks_rows)
            return;
    }
    /* Few keys may be evicted, and the runs may all have hit vShards that have none. */
    for (uint32_t i = 0; stride > SAMPLE_ROUNDS * SAMPLE_RUN && i < span && s->n < SAMPLE; i++)
        sample_vshard(s, e->vshard_first + (start + i) % span, s->pass->counts[(start + i) % span] ? SAMPLE_RUN : 0);
    qsort(s->found, s->n, sizeof *s->found, compare_scores);
}

static uint32_t candidate_count(const sample *s) { return (s->n + 3) / 4; }

/* Takes a sample, unless its rows or its candidates' values must first be fetched. Returns whether it did. */
static bool take_sample_or_fetch(sample *s)
{
    nd_engine *e = s->e;
    evictor *x = e->evictor;
    probe p;
    const uint64_t own = nd_engine_evict_counted_bytes(e);
    if (own < x->least_bytes || !x->least_bytes)
        x->least_bytes = own;
    const bool keeps_up = own <= x->least_bytes + x->least_bytes / EXCESS_SHARE;
    if (keeps_up && x->fetch.waits)
        return false;
    const bool probes = keeps_up && parking_begin_task_probe(e, &x->fetch, &p);
    take_sample(s);
    for (uint32_t i = 0; probes && !s->lacks_rows && i < candidate_count(s); i++) {
        const evict_candidate *c = &s->found[i];
        const nd_arg argv[2] = {command_name_arg(e->delete_row), {c->key, c->len}};
        if (nd_store_get(e->store, c->vshard, &argv[1], INT64_MIN, false, &(nd_row){0}) == 1 && c->has_pages)
            probe_command(&p, e->delete_row, c->vshard, argv, 2);
    }
    if (probes && (parking_end_task_probe(&p) || s->lacks_rows)) {
        while (s->n)
            free(s->found[--s->n].key);
        if (x->fetch.waits)
            return false;
        s->lacks_rows = false; /* no thread could be started */
        take_sample(s);
    }
    x->fetch = (fetch_progress){.waits = x->fetch.waits};
    x->sample_seed = evictor_next_random(x);
    return true;
}

/* ---- evicting ---- */

/* Submits the delete of a candidate, and takes ownership of its key. */
static void submit_eviction(nd_engine *e, pass *p, const evict_candidate *c)
{
    evictor *x = e->evictor;
    const dest nowhere = {.conn = CONN_CALL, .src = SRC_LOCAL};
    const nd_cmdrow *row = e->evict_row;
    const nd_arg argv[2] = {command_name_arg(row), {c->key, c->len}};
    submit_write(e, &(vshard_request){row, c->vshard, 2, argv, &nowhere}, NULL);
    p->marks[c->hash % MARKS / 64] |= 1ull << c->hash % 64;
    p->deleted++;
    p->is_done = c->has_pages || p->deleted == BATCH_KEYS_MAX;
    x->evicting += c->bytes;
    free(x->last);
    x->last = c->key;
    x->last_len = c->len;
    x->last_vshard = c->vshard;
    x->last_us = e->now_us;
}

/* Whether the previous eviction pass has yet to free its memory: its last delete is not applied, or pages of deleted
 * collections remain. Returns false after WAIT_US in any case. */
static bool previous_pass_is_pending(nd_engine *e)
{
    evictor *x = e->evictor;
    nd_row row;
    if (e->now_us - x->last_us >= WAIT_US)
        return false;
    const nd_arg key = {x->last, x->last_len};
    const int found = x->last ? nd_store_get(e->store, x->last_vshard, &key, INT64_MIN, false, &row) : 0;
    store_failed(e, found);
    return found == 1 || nd_store_orphans_next(e->store, 0) != ND_VSHARDS;
}

/* Reports the cutoff of a new sample, and deletes its candidates that are the node's next to go. Returns whether
 * another sample may find more. */
static bool evict_sample(nd_engine *e, pass *p)
{
    sample s = {.e = e, .pass = p};
    bool is_known;
    if (!take_sample_or_fetch(&s))
        return false;
    const uint32_t best = candidate_count(&s);
    nd_memory_report *own = memory_report_of(e, e->cfg.self);
    store_if_changed(&own->cutoff, best ? s.found[best - 1].score : 0);
    store_if_changed(&own->sampled_us, e->now_us);
    const uint64_t cutoff = other_workers_score_cutoff(e, &is_known);
    uint32_t i = 0;
    for (; is_known && i < best && s.found[i].score >= cutoff && !p->is_done && bytes_over_limit(e); i++)
        submit_eviction(e, p, &s.found[i]);
    const bool goes_on = i > 0 && s.n == SAMPLE; /* after a smaller sample, another would find the same few keys */
    for (; i < s.n; i++)
        free(s.found[i].key);
    return goes_on;
}

/* Submits deletes until the node is within its limit, or the next keys to go are those of other workers. */
static void run_eviction_pass(nd_engine *e)
{
    evictor *x = e->evictor;
    pass p = {0};
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++) {
        const uint64_t count = nd_store_count(e->store, v) - exempt_usage(e, v).keys;
        if (count && may_delete_some_keys(e, v))
            p.keys += p.counts[v - e->vshard_first] = count;
    }
    while (evict_sample(e, &p) && !p.is_done && !e->fatal && bytes_over_limit(e))
        continue;
    x->leads_keys = p.keys > 0;
    const bool has_candidates = load_shared_word(&memory_report_of(e, e->cfg.self)->cutoff) != 0;
    /* Back off, because a fruitless search is costly. */
    x->again_us = p.deleted || x->fetch.waits ? 0 : e->now_us + (has_candidates ? RETRY_US : TENTH_US);
}

/* Evicts this worker's share. Returns true if writes must be refused, because no worker has a candidate. A worker that
 * leads no keys refuses nothing: eviction is then up to the leaders. */
static bool evict_or_refuse_writes(nd_engine *e)
{
    evictor *x = e->evictor;
    bool is_known;
    if (!x->evicting && e->now_us >= x->again_us && e->gathered_bytes <= e->cfg.gather_bytes_max)
        run_eviction_pass(e);
    const uint64_t cutoff = other_workers_score_cutoff(e, &is_known);
    if ((cutoff || !is_known) && bytes_over_limit(e))
        wake_other_workers(e);
    if (x->evicting || cutoff || load_shared_word(&memory_report_of(e, e->cfg.self)->cutoff))
        return false;
    return is_known && !x->fetch.rounds ? x->leads_keys : e->refuse == ND_TEXT_OOM;
}

void nd_engine_evict_set_counted_vshards(nd_engine *e, uint32_t first, uint32_t last, bool counts)
{
    evictor *x = e->evictor;
    uint16_t n = 0;
    ND_ASSERT(first <= last && last < ND_VSHARDS);
    for (uint32_t i = 0; i < x->uncounted_n; i++)
        if (x->uncounted[i] < first || x->uncounted[i] > last)
            x->uncounted[n++] = x->uncounted[i];
    for (uint32_t v = first; !counts && v <= last; v++)
        if (v >= e->vshard_first && v <= e->vshard_last)
            x->uncounted[n++] = (uint16_t)v;
    x->uncounted_n = n;
}

uint64_t nd_engine_evict_counted_bytes(nd_engine *e)
{
    const evictor *x = e->evictor;
    uint64_t all = nd_store_data_bytes(e->store), uncounted = exempts_tables(e) ? nd_store_table_bytes(e->store) : 0;
    for (uint32_t i = 0; i < x->uncounted_n; i++)
        uncounted += nd_store_vshard_bytes(e->store, x->uncounted[i]) - exempt_usage(e, x->uncounted[i]).bytes;
    return all > uncounted ? all - uncounted : 0;
}

void evict_enforce_limit(nd_engine *e)
{
    evictor *x = e->evictor;
    if (x->evicting && !previous_pass_is_pending(e))
        x->evicting = 0;
    const bool is_over = x->bytes_max && bytes_over_limit(e);
    if (!is_over)
        x->least_bytes = 0;
    if (!is_over || !x->over_us)
        x->over_us = is_over ? e->now_us : 0;
    const bool refuses = is_over && (x->policy == ND_EVICT_NONE || evict_or_refuse_writes(e));
    if (refuses && e->refuse < 0)
        e->refuse = ND_TEXT_OOM;
    else if (!refuses && e->refuse == ND_TEXT_OOM)
        e->refuse = -1;
}

void evict_free(nd_engine *e)
{
    free(e->evictor->uses);
    free(e->evictor->last);
}
