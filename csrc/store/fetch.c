/* fetch.c: see fetch.h.
 *
 * A request belongs to the loop thread until it is queued, and again once its last job has ended. In between, the
 * threads change it only under the lock. The one exception is a job's `loads`, which its own thread writes.
 */
#define _GNU_SOURCE
#include "store/fetch.h"

#include <signal.h>
#include <sys/eventfd.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/clock.h"
#include "store/page_cache.h"
#include "store/store_impl.h"

#define MARKS 65536u             /* slots in the table of recent fetches; a power of two */
#define MARK_SECONDS 0xffu       /* the bits of a slot that hold the time of the fetch; the others are a hash tag */
#define MARK_LASTS_S 2           /* the page cache is trusted to keep a fetched row for so long */
#define FAST_READ_NS 40000       /* a read that takes longer may have waited for the disk */
#define FAST_ROW_NS 1000         /* allowance for each row of a range; each byte of a value gets 1 ns */
#define FAST_READS_TRUSTED 256   /* after so many fast reads in a row, the loop thread reads by itself */
#define OUTSTANDING_MAX 262144u  /* jobs of all requests; further reads are not deferred */
#define KEY_BYTES_MAX (8u << 20) /* key bytes of one request; further reads are not deferred */
#define LOAD_BYTES_MAX 65536     /* a larger row is left for its command to load */
#define RANGE_ROWS_BEYOND 8      /* a scan looks at a few rows after its last */
#define VSHARDS_AHEAD 64
#define LONG_RANGE_ROWS 256 /* such a scan is probably a step of a walk over all keys */
#define RANGES_AHEAD 24     /* requested after every AHEAD_EVERY such steps */
#define AHEAD_EVERY 6
#define SLEEP_US_MAX 50000 /* a simulated delay ends this soon after a stop */
#define STACK_BYTES 262144
#define THREAD_NICE 10 /* the threads share their core with the loop thread, which must not queue behind all of them */

typedef struct job {
    uint64_t place;
    uint32_t vshard, slice;
    uint32_t key_at, key_len; /* in request.keys */
    uint32_t rows;            /* length of a range; 0 for one row */
    bool loads;               /* the row exists, and is small */
} job;

typedef struct request {
    struct request *next;
    struct request *older, **newer; /* links in the loop thread's list of queued requests */
    void *owner;
    job *jobs;
    uint32_t n, cap;
    uint32_t begun, ended, loaded;
    uint32_t fast; /* how many of the last jobs to end did not wait for the disk */
    uint8_t *keys;
    uint32_t keys_len, keys_cap;
} request;

typedef struct queue {
    request *first, *last;
} queue;

typedef struct nd_fetcher {
    nd_lmdb *io;
    uint32_t threads_max, delay_us;
    int event_fd; /* readable while `done` is not empty */

    pthread_mutex_t lock; /* guards the next four fields */
    pthread_cond_t wake;
    queue waiting, done;
    uint64_t draws; /* counts the jobs begun, and seeds the simulated delays */
    _Atomic bool stop;

    /* The remaining fields belong to the loop thread. */
    pthread_t threads[ND_FETCH_THREADS_MAX];
    uint32_t threads_n;
    bool began, defers;
    request *noted; /* the request being collected; NULL until a read is deferred */
    request *newest;
    uint32_t fast_reads; /* consecutive fast reads, up to FAST_READS_TRUSTED */
    uint32_t reads_ahead_until_s, long_ranges;
    nd_fetch_stats stats;
    long disk_reads; /* for nd_store_has_read_disk */
    uint16_t pages_read[ND_VSHARDS];
    uint32_t marks[MARKS]; /* what was fetched lately, by hash; a collision costs a fetch or a wait */
} nd_fetcher;

static void queue_push(queue *q, request *r)
{
    r->next = NULL;
    *(q->first ? &q->last->next : &q->first) = r;
    q->last = r;
}

static request *queue_pop(queue *q)
{
    request *r = q->first;
    q->first = r->next;
    return r;
}

static void request_free(request *r)
{
    if (r->newer)
        *r->newer = r->older;
    if (r->older)
        r->older->newer = r->newer;
    free(r->jobs);
    free(r->keys);
    free(r);
}

/* Returns true if the read did not wait for the disk. A read is also slow when its thread is preempted, so a slow one
 * counts only if the thread has read from disk since its last slow read. */
static bool was_page_cache_hit(uint64_t began_ns, uint32_t rows, uint32_t bytes)
{
    static thread_local long disk_reads;
    return nd_clock_ns(CLOCK_MONOTONIC) - began_ns < FAST_READ_NS + (uint64_t)rows * FAST_ROW_NS + bytes ||
           !nd_thread_has_read_disk(&disk_reads);
}

/* A large page would otherwise be read in several parts, one after the other. */
static void request_large_leaf(nd_lmdb *io, MDB_txn *txn, uint32_t slice, uint64_t place, const nd_arg *key)
{
    if (io->page_bytes <= ND_SMALL_PAGE_BYTES)
        return;
    nd_table_view rows = nd_table_view_of(txn, "rows");
    nd_lmdb_request_row(io, &rows, slice, place, key);
}

/* ---- the threads ---- */

static void prefetch_range(nd_lmdb *io, MDB_txn *txn, const job *j)
{
    nd_walk walk;
    int rc = nd_walk_open_ahead(&walk, io, txn, j->slice, j->place, false);
    for (uint32_t i = 0; rc == 0 && walk.more && i < j->rows + RANGE_ROWS_BEYOND; i++)
        rc = nd_walk_next(&walk);
    nd_walk_close(&walk);
}

/* Returns true if the job did not wait for the disk. Failures are ignored: the loop thread's read reports them. */
static bool run_job(nd_lmdb *io, const request *r, job *j)
{
    MDB_txn *txn;
    nd_disk_row row = {0};
    if (nd_lmdb_shared_read_begin(io, &txn) < 0)
        return false;
    const uint64_t began_ns = nd_clock_ns(CLOCK_MONOTONIC);
    if (j->rows) {
        prefetch_range(io, txn, j);
    } else {
        const nd_arg key = {r->keys + j->key_at, j->key_len};
        request_large_leaf(io, txn, j->slice, j->place, &key);
        j->loads = nd_lmdb_row_get(io, txn, j->slice, j->place, &key, &row) == 1 && row.len <= LOAD_BYTES_MAX;
    }
    const bool fast = was_page_cache_hit(began_ns, j->rows, row.len);
    nd_lmdb_shared_read_end(io, txn);
    return fast;
}

static void simulate_disk(const nd_fetcher *f, uint64_t draw)
{
    uint64_t left_us = f->delay_us / 2 + nd_mix64(draw) % ((uint64_t)f->delay_us + 1);
    for (uint64_t us; left_us && !f->stop; left_us -= us) {
        us = left_us < SLEEP_US_MAX ? left_us : SLEEP_US_MAX;
        nanosleep(&(struct timespec){0, (long)us * 1000}, NULL);
    }
}

/* Runs one job of the first waiting request. The caller holds the lock, which is released meanwhile. */
static void run_next_job(nd_fetcher *f)
{
    request *r = queue_pop(&f->waiting);
    job *j = &r->jobs[r->begun++];
    if (r->begun < r->n)
        queue_push(&f->waiting, r);
    const bool more = f->waiting.first != NULL;
    const uint64_t draw = ++f->draws;
    pthread_mutex_unlock(&f->lock);
    if (more) /* each thread wakes the next, so that the loop thread wakes only one */
        pthread_cond_signal(&f->wake);
    simulate_disk(f, draw);
    const bool fast = run_job(f->io, r, j) && !f->delay_us;
    pthread_mutex_lock(&f->lock);
    r->fast = fast ? r->fast + 1 : 0;
    if (++r->ended < r->n)
        return;
    if (!f->done.first)
        (void)eventfd_write(f->event_fd, 1);
    queue_push(&f->done, r);
}

static void *fetch_thread_main(void *fetcher)
{
    nd_fetcher *f = fetcher;
    pthread_setname_np(pthread_self(), "nd-fetch");
    (void)setpriority(PRIO_PROCESS, (id_t)gettid(), THREAD_NICE);
    pthread_mutex_lock(&f->lock);
    while (!f->stop) {
        if (f->waiting.first)
            run_next_job(f);
        else
            pthread_cond_wait(&f->wake, &f->lock);
    }
    pthread_mutex_unlock(&f->lock);
    return NULL;
}

void nd_store_fetch_without_threads(nd_store *s)
{
    s->fetcher->threads_max = 0;
    s->filters.is_disabled = true; /* a thread builds them */
}

void nd_store_run_fetches(nd_store *s, uint32_t count)
{
    nd_fetcher *f = s->fetcher;
    pthread_mutex_lock(&f->lock);
    for (; count && f->waiting.first; count--)
        run_next_job(f);
    pthread_mutex_unlock(&f->lock);
}

/* Starts threads until there is one for each outstanding job. If the system refuses one, the others have to do. */
static void add_threads(nd_fetcher *f, uint64_t jobs)
{
    pthread_attr_t attr;
    sigset_t all, before;
    if (f->threads_n >= jobs || f->threads_n >= f->threads_max || pthread_attr_init(&attr) != 0)
        return;
    (void)pthread_attr_setstacksize(&attr, STACK_BYTES);
    sigfillset(&all);
    sigdelset(&all, SIGBUS); /* a disk that fails a read is reported as on the loop thread */
    sigdelset(&all, SIGSEGV);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    while (f->threads_n < jobs && f->threads_n < f->threads_max &&
           pthread_create(&f->threads[f->threads_n], &attr, fetch_thread_main, f) == 0)
        f->threads_n++;
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    pthread_attr_destroy(&attr);
}

/* ---- life ---- */

int nd_store_fetch_start(nd_store *s, uint32_t threads, uint32_t delay_us)
{
    if (s->fetcher || threads > ND_FETCH_THREADS_MAX)
        return -EINVAL;
    if (threads == 0)
        return 0;
    nd_fetcher *f = calloc(1, sizeof *f);
    if (!f)
        return -ENOMEM;
    f->event_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (f->event_fd < 0) {
        const int rc = -errno;
        free(f);
        return rc;
    }
    f->io = &s->io;
    f->threads_max = threads;
    f->delay_us = delay_us;
    pthread_mutex_init(&f->lock, NULL);
    pthread_cond_init(&f->wake, NULL);
    s->fetcher = f;
    return 0;
}

void nd_fetch_stop(nd_store *s)
{
    nd_fetcher *f = s->fetcher;
    if (!f)
        return;
    pthread_mutex_lock(&f->lock);
    f->stop = true;
    pthread_cond_broadcast(&f->wake);
    pthread_mutex_unlock(&f->lock);
    for (uint32_t i = 0; i < f->threads_n; i++)
        pthread_join(f->threads[i], NULL);
    for (request *r = f->newest, *older; r; r = older) {
        older = r->older;
        request_free(r);
    }
    close(f->event_fd);
    pthread_mutex_destroy(&f->lock);
    pthread_cond_destroy(&f->wake);
    free(f);
    s->fetcher = NULL;
}

int nd_store_fetch_fd(const nd_store *s) { return s->fetcher ? s->fetcher->event_fd : -1; }

void nd_store_fetch_stats(const nd_store *s, nd_fetch_stats *out)
{
    *out = s->fetcher ? s->fetcher->stats : (nd_fetch_stats){0};
}

uint64_t nd_store_fetches_begun(const nd_store *s)
{
    nd_fetcher *f = s->fetcher;
    if (!f)
        return 0;
    pthread_mutex_lock(&f->lock);
    const uint64_t begun = f->draws;
    pthread_mutex_unlock(&f->lock);
    return begun;
}

/* ---- where rows are ---- */

bool nd_store_vshard_has_cold_data(const nd_store *s, uint32_t vshard)
{
    if (vshard >= ND_VSHARDS)
        return false;
    const nd_vs *v = &s->vs[vshard];
    return v->owned && (nd_space_disk_only_rows(&v->keys) || nd_space_disk_only_rows(&v->pages));
}

bool nd_store_has_cold_pages(const nd_store *s, uint32_t vshard)
{
    return nd_space_disk_only_rows(&s->vs[vshard].pages) != 0;
}

bool nd_store_has_cold_rows(const nd_store *s)
{
    for (uint32_t vshard = 0; s->fetcher && vshard < ND_VSHARDS; vshard++)
        if (nd_store_vshard_has_cold_data(s, vshard))
            return true;
    return false;
}

uint16_t nd_store_pages_read(const nd_store *s, uint32_t vshard) { return s->fetcher->pages_read[vshard]; }

enum nd_residence nd_store_locate_row(nd_store *s, uint32_t vshard, const nd_arg *key, uint64_t place)
{
    const nd_vs *v = nd_vshard_state(s, vshard);
    nd_pos pos;
    if (!nd_table_find(&v->keys.table, place, key, &pos)) {
        const bool cold = nd_space_disk_only_rows(&v->keys) && (!v->filter || nd_filter_may_have(v->filter, place));
        return cold ? ND_ROW_COLD : ND_ROW_WHOLE;
    }
    return pos.rec->type >= ND_TYPE_HASH && nd_rec_owns_pages(pos.rec) ? ND_ROW_PAGED : ND_ROW_WHOLE;
}

/* ---- recent fetches ---- */

static uint64_t recent_fetch_hash(uint32_t slice, uint64_t place, uint32_t rows)
{
    return nd_mix64(place ^ nd_mix64((uint64_t)slice << 32 | (rows > 0)));
}

static uint32_t recent_fetch_tag(uint64_t hash)
{
    return ((uint32_t)(hash >> 32) | (MARK_SECONDS + 1)) & ~MARK_SECONDS;
}

static bool was_fetched_recently(const nd_store *s, uint64_t hash)
{
    const uint32_t mark = s->fetcher->marks[hash % MARKS];
    return (mark & ~MARK_SECONDS) == recent_fetch_tag(hash) && ((s->clock_s - mark) & MARK_SECONDS) <= MARK_LASTS_S;
}

/* ---- deferring ---- */

bool nd_store_begin_deferring_reads(nd_store *s)
{
    nd_fetcher *f = s->fetcher;
    if (!f || f->began || f->fast_reads >= FAST_READS_TRUSTED || s->held || s->barred || nd_store_has_savepoint(s))
        return false;
    return f->began = f->defers = true;
}

void nd_store_set_defer_reads(nd_store *s, bool on) { s->fetcher->defers = on; }

uint32_t nd_store_deferred_read_count(const nd_store *s) { return s->fetcher->noted ? s->fetcher->noted->n : 0; }

/* Adds the read to the open request. Returns false if there is no room for it. */
static bool add_deferred_read(nd_fetcher *f, const nd_fetch_read *read)
{
    const uint32_t key_len = read->key ? read->key->len : 0;
    request *r = f->noted;
    if (f->stats.outstanding + (r ? r->n : 0) >= OUTSTANDING_MAX || (r && r->keys_len + key_len > KEY_BYTES_MAX))
        return false;
    if (!r)
        r = f->noted = calloc(1, sizeof *r);
    ND_ASSERT(r);
    if (r->n == r->cap)
        r->jobs = realloc(r->jobs, (r->cap = 2 * r->cap + 1) * sizeof *r->jobs);
    if (r->keys_len + key_len >= r->keys_cap)
        r->keys = realloc(r->keys, r->keys_cap = 2 * r->keys_cap + key_len + 1);
    ND_ASSERT(r->jobs && r->keys);
    r->jobs[r->n++] = (job){read->place, read->vshard, read->slice, r->keys_len, key_len, read->rows, false};
    if (key_len)
        memcpy(r->keys + r->keys_len, read->key->ptr, key_len);
    r->keys_len += key_len;
    return true;
}

/* Also fetches the start of the next vShards if the scan wants more rows than its own vShard has left. */
static void prefetch_next_vshards(nd_store *s, const nd_fetch_read *scan)
{
    uint64_t rows = s->vs[scan->vshard].keys.count * ((~scan->place >> 48) + 1) >> 16; /* hashes are uniform */
    for (uint32_t i = scan->vshard + 1; i < ND_VSHARDS && i <= scan->vshard + VSHARDS_AHEAD && rows < scan->rows; i++) {
        const nd_vs *v = &s->vs[i];
        if (v->owned && nd_space_disk_only_rows(&v->keys) &&
            !was_fetched_recently(s, recent_fetch_hash(v->slice, 0, scan->rows)))
            (void)add_deferred_read(s->fetcher, &(nd_fetch_read){.vshard = i, .slice = v->slice, .rows = scan->rows});
        rows += v->keys.count;
    }
}

bool nd_fetch_try_defer_read(nd_store *s, nd_fetch_read *read)
{
    nd_fetcher *f = s->fetcher;
    read->began_ns = 0;
    if (!f || was_fetched_recently(s, recent_fetch_hash(read->slice, read->place, read->rows)))
        return false;
    if (f->defers && add_deferred_read(f, read)) {
        if (read->rows)
            prefetch_next_vshards(s, read);
        return true;
    }
    read->began_ns = nd_clock_ns(CLOCK_MONOTONIC);
    return false;
}

/* Whether a scan's pages are in the page cache. While scans miss it, this also requests the pages of their next steps,
 * which then need no thread. */
static bool is_range_cached(nd_store *s, const nd_fetch_read *scan)
{
    nd_fetcher *f = s->fetcher;
    const uint64_t rows = (uint64_t)scan->rows + RANGE_ROWS_BEYOND;
    if (nd_lmdb_read_begin(&s->io) < 0)
        return false;
    const bool cached = !nd_lmdb_request_rows(s->io.reader, scan->slice, scan->place, rows, UINT64_MAX);
    if (!cached)
        f->reads_ahead_until_s = s->clock_s + MARK_LASTS_S;
    else if (s->clock_s < f->reads_ahead_until_s && scan->rows >= LONG_RANGE_ROWS &&
             ++f->long_ranges % AHEAD_EVERY == 0)
        (void)nd_lmdb_request_rows(s->io.reader, scan->slice, scan->place, RANGES_AHEAD * LONG_RANGE_ROWS, UINT64_MAX);
    nd_lmdb_read_end(&s->io);
    return cached;
}

bool nd_fetch_try_defer_scan(nd_store *s, nd_fetch_read *scan)
{
    const nd_fetcher *f = s->fetcher;
    return !(f && f->defers && !f->delay_us && is_range_cached(s, scan)) && nd_fetch_try_defer_read(s, scan);
}

void nd_fetch_read_ended(nd_store *s, const nd_fetch_read *read, uint32_t bytes)
{
    nd_fetcher *f = s->fetcher;
    if (f && (read->slice & ND_SLICE_PAGES))
        f->pages_read[read->vshard]++;
    if (!f || !read->began_ns)
        return;
    const bool fast = was_page_cache_hit(read->began_ns, read->rows, bytes) && !f->delay_us;
    f->fast_reads = fast ? f->fast_reads : 0;
    f->stats.blocking_reads += !fast;
}

bool nd_store_fetch_deferred_reads(nd_store *s, void *owner)
{
    nd_fetcher *f = s->fetcher;
    request *r = f->noted;
    f->began = f->defers = false;
    f->noted = NULL;
    if (!r)
        return false;
    add_threads(f, f->stats.outstanding + r->n);
    if (f->threads_n == 0 && f->threads_max) {
        request_free(r);
        return false;
    }
    r->owner = owner;
    r->older = f->newest;
    r->newer = &f->newest;
    if (r->older)
        r->older->newer = &r->older;
    f->newest = r;
    f->stats.outstanding += r->n;
    pthread_mutex_lock(&f->lock);
    queue_push(&f->waiting, r);
    pthread_mutex_unlock(&f->lock);
    pthread_cond_signal(&f->wake);
    return true;
}

bool nd_store_has_read_disk(nd_store *s) { return s->fetcher && nd_thread_has_read_disk(&s->fetcher->disk_reads); }

void nd_store_request_deferred_reads(nd_store *s)
{
    nd_fetcher *f = s->fetcher;
    request *r = f->noted;
    f->began = f->defers = false;
    f->noted = NULL;
    if (!r)
        return;
    if (nd_lmdb_read_begin(&s->io) == 0) {
        nd_table_view rows = nd_table_view_of(s->io.reader, "rows");
        const uint32_t depth = rows.depth;
        for (rows.depth = depth > 1 ? depth - 1 : 1; rows.depth <= depth; rows.depth++) /* the lowest branches first */
            for (const job *j = r->jobs; j < r->jobs + r->n; j++)
                nd_lmdb_request_row(&s->io, &rows, j->slice, j->place, &(nd_arg){r->keys + j->key_at, j->key_len});
        nd_lmdb_read_end(&s->io);
    }
    request_free(r);
}

void nd_store_defer_scan(nd_store *s, uint32_t vshard, uint64_t cursor, uint32_t rows)
{
    const nd_vs *v = &s->vs[vshard];
    nd_fetch_read read = {.vshard = vshard, .slice = v->slice, .place = cursor & ~ND_SCAN_FREE_BITS, .rows = rows};
    if (v->owned)
        (void)nd_fetch_try_defer_read(s, &read);
}

/* ---- finished requests ---- */

static void load_fetched_row(nd_store *s, const request *r, const job *j)
{
    nd_vs *v = &s->vs[j->vshard];
    nd_pos pos;
    const uint64_t hash = recent_fetch_hash(j->slice, j->place, j->rows);
    s->fetcher->marks[hash % MARKS] = recent_fetch_tag(hash) | (s->clock_s & MARK_SECONDS);
    s->fetcher->stats.fetches++;
    s->fetcher->stats.outstanding--;
    if (!j->loads || !v->owned || v->slice != (j->slice & ~ND_SLICE_PAGES))
        return;
    const nd_arg key = {r->keys + j->key_at, j->key_len};
    /* A failure happens again when the command reads the row, and is reported then. */
    (void)nd_row_find(s, v, j->slice & ND_SLICE_PAGES ? &v->pages : &v->keys, &key, j->place, &pos);
}

/* Takes the first finished request off the queue. One that has rows left to load goes to the end, behind the others. */
static void rotate_done_queue(nd_fetcher *f)
{
    eventfd_t events;
    pthread_mutex_lock(&f->lock);
    request *r = queue_pop(&f->done);
    if (r->loaded < r->n)
        queue_push(&f->done, r);
    if (!f->done.first)
        (void)eventfd_read(f->event_fd, &events);
    pthread_mutex_unlock(&f->lock);
}

void *nd_store_next_completed_fetch(nd_store *s, uint32_t *rows_left)
{
    nd_fetcher *f = s->fetcher;
    void *owner = NULL;
    while (!owner && *rows_left && f && f->newest) {
        pthread_mutex_lock(&f->lock);
        request *r = f->done.first;
        pthread_mutex_unlock(&f->lock);
        if (!r)
            break;
        for (; r->loaded < r->n && *rows_left; --*rows_left)
            load_fetched_row(s, r, &r->jobs[r->loaded++]);
        rotate_done_queue(f);
        if (r->loaded < r->n)
            break;
        const uint32_t fast = r->fast + (r->fast == r->n ? f->fast_reads : 0);
        f->fast_reads = fast < FAST_READS_TRUSTED ? fast : FAST_READS_TRUSTED;
        owner = r->owner;
        request_free(r);
    }
    return owner;
}

void nd_store_detach_fetch_requests(nd_store *s)
{
    for (request *r = s->fetcher ? s->fetcher->newest : NULL; r; r = r->older)
        r->owner = NULL;
}
