/* journal.c: see journal.h. All shared words are sequentially consistent.
 *
 * No posted append is overlooked: a worker posts and then tries to lead, while a leader resigns and then collects.
 * Safety rests on the slots' tickets and the chunks' owners. `leader` and `writing` only time the batches, so a worker that
 * has waited too long simply resets them.
 */
#define _GNU_SOURCE
#include "wal/journal.h"

#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/timerfd.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "base/shm.h"
#include "wal/congestion.h"
#include "wal/walio_impl.h"

#define BLOCK ND_WAL_SECTOR_MAX /* the file's header takes one, and batches share none */
#define CHUNK_BYTES 262144
#define CHUNKS_PER_WORKER 4
#define WRITES_MAX 2      /* no batch begins while this many small writes are in flight */
#define GATHER_SHARE 8    /* appends come in bursts, so a leader waits for this share of a write's time */
#define PATIENCE_WRITES 8 /* an append waits for the time of this many writes, and one more for each worker */
#define PATIENCE_US_MIN 10000
#define PATIENCE_US_MAX 2000000

static_assert(ND_WORKERS_MAX <= 64, "a set of workers is one word");

/* A record in the file. A position is segment << 32 | offset. The first `stored` bytes of the append follow. */
typedef struct record {
    uint32_t crc;           /* of all that follows it */
    uint16_t stored, bytes; /* the append ends with bytes - stored zeros; both are 0 in a record without an append */
    uint64_t session;
    uint64_t position;
    uint64_t acknowledged; /* the position of the session's last append that was durable in the journal, or 0 */
} record;
static_assert(sizeof(record) == 32, "file format");

enum { EMPTY, POSTED, TAKEN, DURABLE, DECLINED, FAILED, STATES };

/* The table says who may change a slot's state: its owner, or the leader of the batch that has its append. */
enum { OWNER = 1, LEADER = 2 };
static const uint8_t TRANSITIONS[STATES][STATES] = {
    [EMPTY] = {[EMPTY] = OWNER, [POSTED] = OWNER},
    [POSTED] = {[EMPTY] = OWNER, [TAKEN] = LEADER, [DECLINED] = OWNER},
    [TAKEN] = {[EMPTY] = OWNER, [DURABLE] = LEADER, [DECLINED] = OWNER | LEADER, [FAILED] = LEADER},
    [DURABLE] = {[EMPTY] = OWNER, [POSTED] = OWNER},
    [DECLINED] = {[EMPTY] = OWNER, [POSTED] = OWNER},
    [FAILED] = {[EMPTY] = OWNER}, /* the journal stays unused */
};

typedef struct slot {
    alignas(64) _Atomic uint64_t word; /* ticket * STATES + state; the ticket rises with each post */
    _Atomic uint64_t synced, asked;    /* tickets up to which the segments are synced, and should be */
    _Atomic uint64_t session, acknowledged;
    record head;
    uint8_t append[ND_JOURNAL_APPEND_BYTES_MAX];
} slot;

typedef struct chunk {
    _Atomic uint32_t owner;                   /* worker + 1, or 0 */
    _Atomic uint64_t tickets[ND_WORKERS_MAX]; /* each worker's last append that was written here */
} chunk;

typedef struct shared {
    nd_congestion congestion;
    _Atomic uint64_t writing; /* the workers with a batch or a small append in flight */
    _Atomic uint64_t due_us;  /* no batch begins before then while another write is in flight */
    _Atomic uint32_t leader;  /* worker + 1, or 0 */
    _Atomic uint32_t next_chunk;
    _Atomic uint32_t opened; /* how many workers have replayed what the node's last run left */
    _Atomic int32_t error;   /* of a failed batch; the journal stays unused after one */
    chunk chunks[CHUNKS_PER_WORKER * ND_WORKERS_MAX];
    slot slots[];
} shared;

/* Measures how long a worker waits for a write. A busy worker notices the end late, so its CPU time does not count. */
typedef struct stopwatch {
    uint64_t began_us, cpu_us;
    uint32_t others;
    bool was_slow; /* only then is the CPU time worth its system calls */
} stopwatch;

struct nd_journal {
    nd_journal_cfg cfg;
    shared *node;
    slot *own;
    const nd_walio_ops *ops;
    void *backend;
    uint8_t *batch; /* CHUNK_BYTES */
    bool needs_sync, in_flight;
    chunk *chunk; /* owned, or NULL */
    uint32_t chunk_used;
    uint32_t appends;               /* in the batch */
    uint64_t taken[ND_WORKERS_MAX]; /* their tickets, or 0 */
    uint64_t deadline_us;           /* of the posted append; 0 = none waits */
    uint64_t gathered_us;           /* when this leader has waited long enough for other appends; 0 = not begun */
    uint64_t posted_us, timer_us;
    stopwatch own_watch, batch_watch;
};

uint64_t nd_journal_shared_bytes(uint32_t workers) { return sizeof(shared) + workers * sizeof(slot); }
uint64_t nd_journal_file_bytes(uint32_t workers) { return BLOCK + (uint64_t)workers * CHUNKS_PER_WORKER * CHUNK_BYTES; }

int nd_journal_create_timer(void)
{
    const int fd = timerfd_create(CLOCK_BOOTTIME, TFD_NONBLOCK | TFD_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static uint64_t ticket_of(const slot *s) { return s->word / STATES; }
static uint32_t state_of(const slot *s) { return (uint32_t)(s->word % STATES); }
static uint64_t lone_write_us(const nd_journal *j) { return j->node->congestion.lone_ns / 1000; }
static void wake(const nd_journal *j, uint32_t worker) { nd_eventfd_signal(j->cfg.bells[worker]); }

/* Only the owner sets a state unconditionally, since a leader's ticket may be outdated. */
static void set_own_state(slot *s, uint64_t ticket, uint32_t to)
{
    const uint64_t before = atomic_exchange(&s->word, ticket * STATES + to);
    ND_ASSERT(TRANSITIONS[before % STATES][to] & OWNER);
}

static bool change_state(slot *s, uint64_t ticket, uint32_t from, uint32_t to, uint32_t by)
{
    ND_ASSERT(TRANSITIONS[from][to] & by);
    uint64_t word = ticket * STATES + from;
    return atomic_compare_exchange_strong(&s->word, &word, ticket * STATES + to);
}

static bool replace(_Atomic uint32_t *word, uint32_t from, uint32_t to)
{
    return atomic_compare_exchange_strong(word, &from, to);
}

static void set_checksum(record *r, const uint8_t *append)
{
    const uint32_t head = nd_crc32c(0, (const uint8_t *)r + sizeof r->crc, sizeof *r - sizeof r->crc);
    r->crc = nd_crc32c(head, append, r->stored);
}

/* ---- writes in flight ---- */

static uint64_t thread_cpu_us(void) { return nd_clock_ns(CLOCK_THREAD_CPUTIME_ID) / 1000; }

static void begin_write(nd_journal *j, stopwatch *watch)
{
    watch->others = (uint32_t)__builtin_popcountll(atomic_fetch_or(&j->node->writing, 1ull << j->cfg.worker));
    watch->began_us = nd_clock_us();
    watch->cpu_us = watch->was_slow ? thread_cpu_us() : 0;
}

/* Returns the time waited. */
static uint64_t end_write(nd_journal *j, stopwatch *watch)
{
    const uint64_t us = nd_clock_us() - watch->began_us,
                   busy_us = watch->was_slow ? thread_cpu_us() - watch->cpu_us : 0;
    const int writes = __builtin_popcountll(atomic_fetch_and(&j->node->writing, ~(1ull << j->cfg.worker)));
    const uint32_t leader = j->node->leader;
    if (leader && writes <= WRITES_MAX)
        wake(j, leader - 1);
    watch->was_slow = us >= ND_CONGESTION_SLOW_US;
    watch->began_us = 0;
    return us > busy_us ? us - busy_us : 0;
}

void nd_journal_on_own_write(nd_journal *j) { begin_write(j, &j->own_watch); }

void nd_journal_on_own_write_done(nd_journal *j)
{
    if (!j->own_watch.began_us)
        return;
    nd_congestion_on_durable(&j->node->congestion, nd_clock_us() - j->own_watch.began_us, false);
    nd_congestion_on_append(&j->node->congestion, end_write(j, &j->own_watch), j->own_watch.others);
}

/* ---- chunks ---- */

/* Asks the workers whose appends still depend on the chunk to sync. Returns whether there are any. */
static bool request_syncs(const nd_journal *j, const chunk *c)
{
    bool needed = false;
    for (uint32_t w = 0; w < j->cfg.workers; w++) {
        slot *s = &j->node->slots[w];
        const uint64_t ticket = c->tickets[w];
        if (ticket > s->synced) {
            needed = true;
            s->asked = ticket;
            wake(j, w);
        }
    }
    return needed;
}

/* Makes this worker own a chunk with that much room. Syncs are requested half a round before a chunk's reuse. */
static bool find_room(nd_journal *j, uint32_t bytes)
{
    const uint32_t n = CHUNKS_PER_WORKER * j->cfg.workers;
    if (j->chunk && j->chunk_used + bytes <= CHUNK_BYTES)
        return true;
    if (j->chunk)
        j->chunk->owner = 0;
    j->chunk = NULL;
    j->chunk_used = 0;
    for (uint32_t tries = 0; tries < n && !j->chunk; tries++) {
        const uint32_t at = j->node->next_chunk++ % n;
        chunk *c = &j->node->chunks[at], *later = &j->node->chunks[(at + n / 2) % n];
        if (!later->owner)
            request_syncs(j, later);
        if (!replace(&c->owner, 0, j->cfg.worker + 1))
            continue;
        if (request_syncs(j, c))
            c->owner = 0;
        else
            j->chunk = c;
    }
    return j->chunk != NULL;
}

/* ---- a batch ---- */

/* Copies the worker's posted append, and returns the bytes added. If the owner gives up and posts again meanwhile, the
 * copy fails its checksum, and its ticket no longer counts. */
static uint32_t take_append(nd_journal *j, uint32_t worker, uint32_t at)
{
    slot *s = &j->node->slots[worker];
    const uint64_t ticket = ticket_of(s);
    if (state_of(s) != POSTED)
        return 0;
    if (at + ND_JOURNAL_APPEND_BYTES_MAX + ND_WORKERS_MAX * sizeof(record) > CHUNK_BYTES) {
        wake(j, worker); /* to lead the next batch */
        return 0;
    }
    if (!change_state(s, ticket, POSTED, TAKEN, LEADER))
        return 0;
    const uint32_t stored = __atomic_load_n(&s->head.stored, __ATOMIC_RELAXED);
    memcpy(j->batch + at, &s->head, sizeof(record));
    memcpy(j->batch + at + sizeof(record), s->append, stored);
    j->taken[worker] = ticket;
    j->appends++;
    return sizeof(record) + stored;
}

/* Repeats how far a worker without an append in this batch was acknowledged, so that damage to earlier batches shows. */
static uint32_t repeat_acknowledgement(nd_journal *j, uint32_t worker, uint32_t at)
{
    const slot *s = &j->node->slots[worker];
    record r = {.session = s->session};
    r.acknowledged = s->acknowledged;
    if (!r.acknowledged || r.session != s->session)
        return 0;
    set_checksum(&r, s->append);
    memcpy(j->batch + at, &r, sizeof r);
    return sizeof r;
}

static uint32_t collect_batch(nd_journal *j)
{
    uint32_t bytes = 0;
    memset(j->taken, 0, sizeof j->taken);
    j->appends = 0;
    for (uint32_t i = 0; i < j->cfg.workers; i++) {
        const uint32_t worker = (j->cfg.worker + i) % j->cfg.workers, added = take_append(j, worker, bytes);
        bytes += added ? added : repeat_acknowledgement(j, worker, bytes);
    }
    memset(j->batch + bytes, 0, -bytes % BLOCK);
    return bytes + -bytes % BLOCK;
}

static void answer_batch(nd_journal *j, uint32_t state)
{
    for (uint32_t w = 0; w < j->cfg.workers; w++)
        if (j->taken[w] && change_state(&j->node->slots[w], j->taken[w], TAKEN, state, LEADER) && w != j->cfg.worker)
            wake(j, w);
}

static void finish_batch(nd_journal *j, int result)
{
    shared *node = j->node;
    if (result < 0)
        node->error = result;
    j->in_flight = false;
    nd_congestion_on_batch(&node->congestion, end_write(j, &j->batch_watch), j->batch_watch.others, j->appends);
    answer_batch(j, result < 0 ? FAILED : DURABLE);
}

static void start_batch(nd_journal *j, uint64_t now_us)
{
    shared *node = j->node;
    node->due_us = now_us + lone_write_us(j) / WRITES_MAX;
    replace(&node->leader, j->cfg.worker + 1, 0);
    const uint32_t bytes = collect_batch(j);
    if (!j->appends || node->error || !find_room(j, bytes)) {
        answer_batch(j, DECLINED);
        return;
    }
    for (uint32_t w = 0; w < j->cfg.workers; w++)
        if (j->taken[w])
            j->chunk->tickets[w] = j->taken[w];
    const nd_walio_write write = {.fd = j->cfg.fd,
                                  .buf = j->batch,
                                  .len = bytes,
                                  .off = BLOCK + (uint64_t)(j->chunk - node->chunks) * CHUNK_BYTES + j->chunk_used,
                                  .registered = true,
                                  .sync = j->needs_sync};
    j->chunk_used += bytes;
    j->in_flight = true;
    j->cfg.metrics->journal_writes++;
    begin_write(j, &j->batch_watch);
    const int rc = j->ops->submit(j->backend, &write);
    if (rc < 0)
        finish_batch(j, rc);
}

/* ---- a worker's append ---- */

bool nd_journal_takes_appends(const nd_journal *j)
{
    const shared *node = j->node;
    return (j->cfg.always || nd_congestion_wants_journal(&node->congestion)) && node->opened == j->cfg.workers &&
           !node->error && !nd_journal_wants_sync(j);
}

void nd_journal_post(nd_journal *j, uint64_t segment, uint64_t off, const uint8_t *append, uint32_t bytes)
{
    static const uint8_t zeros[32];
    slot *s = j->own;
    uint32_t stored = bytes;
    ND_ASSERT(bytes <= sizeof s->append && bytes % sizeof zeros == 0);
    while (stored && memcmp(append + stored - sizeof zeros, zeros, sizeof zeros) == 0)
        stored -= sizeof zeros;
    __atomic_store_n(&s->head.stored, (uint16_t)stored, __ATOMIC_RELAXED);
    s->head.bytes = (uint16_t)bytes;
    s->head.session = j->cfg.session;
    s->head.position = segment << 32 | off;
    s->head.acknowledged = s->acknowledged;
    set_checksum(&s->head, append);
    memcpy(s->append, append, stored);
    set_own_state(s, ticket_of(s) + 1, POSTED);
    const uint64_t us = PATIENCE_US_MIN + (PATIENCE_WRITES + j->cfg.workers) * lone_write_us(j);
    j->posted_us = nd_clock_us();
    j->deadline_us = j->posted_us + (us < PATIENCE_US_MAX ? us : PATIENCE_US_MAX);
}

static void give_up_waiting(nd_journal *j)
{
    const uint64_t ticket = ticket_of(j->own);
    j->deadline_us = 0;
    if (!change_state(j->own, ticket, POSTED, DECLINED, OWNER) && !change_state(j->own, ticket, TAKEN, DECLINED, OWNER))
        return;
    j->node->writing = 0;
    j->node->leader = j->cfg.worker + 1; /* for those who posted later */
}

/* A timer that is set to an earlier time stays, since waking once in a while is cheaper than setting it each time. */
static void wake_at(nd_journal *j, uint64_t at_us, uint64_t now_us)
{
    if (j->timer_us > now_us && j->timer_us <= at_us)
        return;
    const struct itimerspec at = {.it_value = {(time_t)(at_us / 1000000), (long)(at_us % 1000000) * 1000}};
    ND_ASSERT(timerfd_settime(j->cfg.timer, TFD_TIMER_ABSTIME, &at, NULL) == 0);
    j->timer_us = at_us;
}

/* Starts the next batch if it is due. A worker that writes alone does not wait for others. */
static void lead(nd_journal *j, uint64_t now_us)
{
    const shared *node = j->node;
    const int writes = __builtin_popcountll(node->writing);
    if (j->in_flight || writes >= WRITES_MAX)
        return;
    if (!j->gathered_us)
        j->gathered_us = now_us + (node->congestion.sharing ? lone_write_us(j) / GATHER_SHARE : 0);
    const uint64_t spaced_us = writes ? node->due_us : 0;
    const uint64_t due_us = spaced_us > j->gathered_us ? spaced_us : j->gathered_us;
    if (due_us > now_us) {
        wake_at(j, due_us, now_us);
        return;
    }
    j->gathered_us = 0;
    start_batch(j, now_us);
}

void nd_journal_run(nd_journal *j)
{
    shared *node = j->node;
    const int result = j->in_flight ? j->ops->poll(j->backend) : 0;
    if (result != 0)
        finish_batch(j, result);
    const uint64_t now_us = nd_clock_us();
    if (j->deadline_us && now_us >= j->deadline_us)
        give_up_waiting(j);
    if (state_of(j->own) == POSTED)
        replace(&node->leader, 0, j->cfg.worker + 1);
    if (node->leader == j->cfg.worker + 1)
        lead(j, now_us);
    if (j->deadline_us && state_of(j->own) < DURABLE)
        wake_at(j, j->deadline_us, now_us);
}

int nd_journal_take_outcome(nd_journal *j)
{
    const uint32_t state = state_of(j->own);
    if (state < DURABLE)
        return ND_JOURNAL_PENDING;
    j->deadline_us = 0;
    if (state != DURABLE)
        return state == FAILED ? j->node->error : ND_JOURNAL_DECLINED;
    j->own->acknowledged = j->own->head.position;
    j->cfg.metrics->journal_appends++;
    nd_congestion_on_durable(&j->node->congestion, nd_clock_us() - j->posted_us, true);
    return ND_JOURNAL_DURABLE;
}

bool nd_journal_has_news(const nd_journal *j) { return state_of(j->own) >= DURABLE || nd_clock_us() >= j->timer_us; }
bool nd_journal_wants_sync(const nd_journal *j) { return j->own->asked > j->own->synced; }

void nd_journal_on_synced(nd_journal *j)
{
    j->own->acknowledged = 0;
    j->own->synced = ticket_of(j->own);
}

/* ---- opening and closing ---- */

/* Gives up what this worker, or its predecessor, has in the shared state. */
static void withdraw(nd_journal *j)
{
    shared *node = j->node;
    set_own_state(j->own, ticket_of(j->own), EMPTY);
    node->writing &= ~(1ull << j->cfg.worker);
    replace(&node->leader, j->cfg.worker + 1, 0);
    for (uint32_t i = 0; i < CHUNKS_PER_WORKER * j->cfg.workers; i++)
        replace(&node->chunks[i].owner, j->cfg.worker + 1, 0);
}

int nd_journal_open(const nd_journal_cfg *cfg, const nd_walio_ops *ops, int eventfd, nd_journal **out)
{
    ND_ASSERT(cfg->worker < cfg->workers && cfg->workers <= ND_WORKERS_MAX && cfg->session != 0);
    nd_journal *j = malloc(sizeof *j);
    if (j == NULL)
        return -ENOMEM;
    shared *node = cfg->shared;
    *j = (nd_journal){.cfg = *cfg, .node = node, .own = &node->slots[cfg->worker], .ops = ops};
    j->needs_sync = !(fcntl(cfg->fd, F_GETFL) & O_DSYNC);
    j->batch = mmap(NULL, CHUNK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    const int rc = j->batch == MAP_FAILED ? -ENOMEM : ops->open(&j->backend, eventfd, j->batch, CHUNK_BYTES);
    if (rc < 0) {
        if (j->batch != MAP_FAILED)
            munmap(j->batch, CHUNK_BYTES);
        free(j);
        return rc;
    }
    withdraw(j);
    nd_journal_on_synced(j);
    if (atomic_exchange(&j->own->session, cfg->session) == 0)
        node->opened++;
    *out = j;
    return 0;
}

void nd_journal_close(nd_journal *j)
{
    j->ops->close(j->backend);
    if (j->in_flight)
        answer_batch(j, DECLINED);
    withdraw(j);
    munmap(j->batch, CHUNK_BYTES);
    free(j);
}
