/* test_window.c: a pipeline whose replies are more than a client may be owed waits for the client to read, wherever its keys
 * are and whenever the replies are made; every reply arrives.
 */
/* Proves: N15 */
#include "worker_kit.h"

#define OUTPUT_MAX (20 << 20)
#define COUNT 100
#define VALUE 1048576
#define REPLY (10 + VALUE + 2) /* "$1048576\r\n", the value, "\r\n" */

static uint8_t value[VALUE];

static void start_with_small_output(worker *ws)
{
    output_bytes_max = OUTPUT_MAX;
    start_both(ws);
}

/* The client writes and does not read, until both workers rest. */
static void write_only(worker *ws, client *c)
{
    for (int still = 0; still < 20;) {
        ssize_t n = c->sent < c->out_len ? send(c->fd, c->out + c->sent, c->out_len - c->sent, MSG_NOSIGNAL) : 0;
        c->sent += n > 0 ? (size_t)n : 0;
        still = (n > 0) + turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0) ? 0 : still + 1;
    }
}

static void store(worker *ws, client *c, uint32_t owner, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        c->in_len = c->out_len = c->sent = 0;
        say(c, "set", key_of(owner, i), value, VALUE);
        serve(ws, c, 1, 1);
    }
    c->in_len = c->out_len = c->sent = 0;
}

static void read_all(worker *ws, client *c, size_t before)
{
    serve(ws, c, 1, COUNT + (before > 0));
    ND_ASSERT(c->in_len == before + (size_t)COUNT * REPLY);
}

static void a_pipeline_of_reads(uint32_t owner)
{
    worker ws[WORKERS];
    start_with_small_output(ws);
    client c = connect_to(&ws[0]);
    store(ws, &c, owner, 1);
    for (int i = 0; i < COUNT; i++)
        say(&c, "get", key_of(owner, 0), NULL, 0);
    write_only(ws, &c);
    ND_ASSERT(nd_shm_metrics(ws[owner].shm, owner + 1)->commands_read * VALUE <= OUTPUT_MAX);
    for (int i = 0; i < 3; i++) { /* it reads a little, and rests for less than it may, but longer than a command */
        now_us += 3000000;
        nd_engine_check_timeouts(ws[0].engine, now_us);
        client_io(&c);
        write_only(ws, &c);
    }
    read_all(ws, &c, 0);
    client_end(&c);
    end_both(ws);
}

/* These cannot wait once the log has them: the values would be gone, and nobody had them. */
static void a_pipeline_of_writes_that_answer_values(uint32_t owner)
{
    worker ws[WORKERS];
    start_with_small_output(ws);
    client c = connect_to(&ws[0]);
    store(ws, &c, owner, COUNT);
    for (uint32_t i = 0; i < COUNT; i++)
        say(&c, "getdel", key_of(owner, i), NULL, 0);
    write_only(ws, &c);
    read_all(ws, &c, 0);
    client_end(&c);
    end_both(ws);
}

static void reads_behind_the_write_of_a_large_value(uint32_t owner)
{
    worker ws[WORKERS];
    start_with_small_output(ws);
    client c = connect_to(&ws[0]);
    say(&c, "set", key_of(owner, 0), value, VALUE);
    for (int i = 0; i < COUNT; i++)
        say(&c, "get", key_of(owner, 0), NULL, 0);
    write_only(ws, &c);
    read_all(ws, &c, 5);
    client_end(&c);
    end_both(ws);
}

/* Each key's commands form a run, whose replies are too large for one. */
static void runs_with_large_replies(uint32_t owner, const char *between)
{
    worker ws[WORKERS];
    start_with_small_output(ws);
    client c = connect_to(&ws[0]);
    store(ws, &c, owner, COUNT);
    for (uint32_t i = 0; i < COUNT; i++) {
        say(&c, "append", key_of(owner, i), "", 0);
        say(&c, between, key_of(owner, i), NULL, 0);
        say(&c, "del", key_of(owner, i), NULL, 0);
    }
    write_only(ws, &c);
    serve(ws, &c, 1, 3 * COUNT);
    ND_ASSERT(c.in_len == (size_t)COUNT * (strlen(":1048576\r\n") + REPLY + strlen(":1\r\n")));
    client_end(&c);
    end_both(ws);
}

/* The first read waits for its slot, while the replies to the later ones fill the window. */
static void a_read_that_was_passed_is_not_parked_for_ever(void)
{
    worker ws[WORKERS];
    start_with_small_output(ws);
    client c = connect_to(&ws[0]);
    store(ws, &c, 1, COUNT);
    ws[1].stopped = true;
    say(&c, "set", key_of(1, 0), value, VALUE);
    for (uint32_t i = 0; i < COUNT; i++)
        say(&c, "get", key_of(1, i), NULL, 0);
    write_only(ws, &c);
    ws[1].stopped = false;
    ws[1].more = true;
    serve(ws, &c, 1, COUNT + 1);
    ND_ASSERT(c.in_len == strlen("+OK\r\n") + (size_t)COUNT * REPLY);
    client_end(&c);
    end_both(ws);
}

/* PUBLISH waits for the write, and the reads wait for it. */
static void commands_behind_the_ordered_queue_do_not_fill_the_window(void)
{
    worker ws[WORKERS];
    start_with_small_output(ws);
    ws[0].engine->window = ws[1].engine->window = 64;
    client c = connect_to(&ws[0]);
    say(&c, "set", key_of(1, 0), "v", 1);
    say(&c, "publish", "news", "v", 1);
    for (uint32_t i = 1; i <= COUNT; i++)
        say(&c, "scard", key_of(1, i), NULL, 0);
    serve(ws, &c, 1, 2 + COUNT);
    ND_ASSERT(!memchr(c.in, '-', c.in_len));
    client_end(&c);
    end_both(ws);
}

/* What waited for it is forgotten, and who gets its place is served. */
static void a_client_leaves_with_commands_waiting(void)
{
    worker ws[WORKERS];
    start_with_small_output(ws);
    for (int life = 0; life < 3; life++) {
        client c = connect_to(&ws[0]);
        store(ws, &c, 1, 1);
        for (int i = 0; i < COUNT; i++)
            say(&c, "get", key_of(1, 0), NULL, 0);
        write_only(ws, &c);
        if (life == 2)
            read_all(ws, &c, 0);
        client_end(&c);
        while (turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0)) {
        }
    }
    end_both(ws);
}

/* ---- any pipelines, any pauses ---- */

#define READERS 4
#define KEYS 6 /* of each reader alone, half of them in each worker */
#define OWED 4096
#define OPERATIONS 4000

typedef struct owed {
    uint32_t len, from; /* the value is pattern[from..from + len) */
    char head[16];
} owed;

typedef struct reader {
    client c;
    owed row[KEYS]; /* head "" = absent */
    char key[KEYS][32];
    owed queue[OWED]; /* replies that are to come */
    uint32_t first, n;
    size_t at; /* of the first one's head and value */
} reader;

static uint64_t dice;
static uint8_t pattern[2 * VALUE];

static uint32_t roll(uint32_t sides)
{
    dice = kit_mix(dice + 0x9e3779b97f4a7c15ull);
    return (uint32_t)(dice >> 20) % sides;
}

static void expect(reader *r, owed what)
{
    ND_ASSERT(r->n < OWED);
    r->queue[(r->first + r->n++) % OWED] = what;
}

static void ask_something(reader *r)
{
    const owed nil = {.head = "$-1\r\n"}, ok = {.head = "+OK\r\n"};
    uint32_t k = roll(KEYS), what = roll(10);
    if (r->n + 1 == OWED || r->c.out_len + 2 * VALUE > 1 << 26)
        return;
    if (what < 3) {
        uint32_t len = roll(4) ? roll(300) : roll(VALUE), from = roll(VALUE);
        say(&r->c, "set", r->key[k], pattern + from, len);
        expect(r, ok);
        r->row[k] = (owed){.len = len, .from = from};
        sprintf(r->row[k].head, "$%u\r\n", len);
        return;
    }
    say(&r->c, what == 3 ? "getdel" : "get", r->key[k], NULL, 0);
    expect(r, r->row[k].head[0] ? r->row[k] : nil);
    if (what == 3)
        r->row[k] = (owed){0};
}

/* Bytes [at, at + n) of the replies are these. */
static void take(reader *r, const uint8_t *p, size_t n)
{
    while (n > 0) {
        ND_ASSERT(r->n > 0);
        const owed *o = &r->queue[r->first];
        const size_t head = strlen(o->head), all = head + (o->head[0] == '$' && o->head[1] != '-' ? o->len + 2 : 0);
        for (; n > 0 && r->at < all;) {
            const uint8_t *want = r->at < head            ? (const uint8_t *)o->head + r->at
                                  : r->at < head + o->len ? pattern + o->from + r->at - head
                                                          : (const uint8_t *)"\r\n" + (r->at - head - o->len);
            size_t end = r->at < head            ? head
                         : r->at < head + o->len ? head + o->len
                                                 : all,
                   part = end - r->at < n ? end - r->at : n;
            ND_ASSERT(memcmp(p, want, part) == 0);
            p += part, n -= part, r->at += part;
        }
        if (r->at < all)
            return;
        r->at = 0;
        r->first = (r->first + 1) % OWED;
        r->n--;
    }
}

static int talk(reader *r, bool reads)
{
    static uint8_t got[200000];
    client *c = &r->c;
    ssize_t sent = c->sent < c->out_len ? send(c->fd, c->out + c->sent, c->out_len - c->sent, MSG_NOSIGNAL) : 0;
    ssize_t n = reads ? recv(c->fd, got, sizeof got, 0) : -1;
    ND_ASSERT(n != 0);
    c->sent += sent > 0 ? (size_t)sent : 0;
    if (c->sent == c->out_len)
        c->sent = c->out_len = 0;
    if (n > 0)
        take(r, got, (size_t)n);
    return (sent > 0) + (n > 0);
}

static void every_reply_comes_whatever_is_asked_and_when_it_is_read(uint64_t seed)
{
    static reader all[READERS];
    worker ws[WORKERS];
    printf("seed %llu\n", (unsigned long long)seed);
    dice = seed;
    kit_fill(pattern, sizeof pattern, seed);
    start_with_small_output(ws);
    for (uint32_t i = 0; i < READERS; i++) {
        all[i] = (reader){.c = connect_to(&ws[i % WORKERS])};
        for (uint32_t k = 0; k < KEYS; k++)
            strcpy(all[i].key[k], key_of(k % 2, i * KEYS + k));
    }
    for (uint32_t step = 0; step < OPERATIONS; step++) {
        reader *r = &all[roll(READERS)];
        for (uint32_t n = roll(20) ? 0 : roll(300); n > 0; n--)
            ask_something(r);
        talk(r, roll(8) == 0);
        for (uint32_t w = 0; w < WORKERS; w++)
            turn_if_called(&ws[w], 0);
        if (roll(50) == 0)
            now_us += 100000;
        if (roll(50) == 0)
            nd_engine_check_timeouts(ws[roll(WORKERS)].engine, now_us);
    }
    for (uint32_t i = 0; i < READERS; i++)
        while (all[i].n > 0 || all[i].c.sent < all[i].c.out_len)
            if (talk(&all[i], true) + turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0) == 0)
                ND_ASSERT(somebody_is_called(ws, &all[i].c, 1));
    for (uint32_t i = 0; i < READERS; i++)
        client_end(&all[i].c);
    end_both(ws);
}

int main(void)
{
    every_reply_comes_whatever_is_asked_and_when_it_is_read(kit_seed());
    a_pipeline_of_reads(0);
    a_pipeline_of_reads(1);
    a_pipeline_of_writes_that_answer_values(1);
    reads_behind_the_write_of_a_large_value(0);
    for (uint32_t owner = 0; owner < WORKERS; owner++) {
        runs_with_large_replies(owner, "get");
        runs_with_large_replies(owner, "getdel");
    }
    a_read_that_was_passed_is_not_parked_for_ever();
    commands_behind_the_ordered_queue_do_not_fill_the_window();
    a_client_leaves_with_commands_waiting();
    slot_order = true;
    a_pipeline_of_writes_that_answer_values(1);
    runs_with_large_replies(1, "getdel");
    return 0;
}
