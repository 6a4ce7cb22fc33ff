/* test_clients.c: clients of one worker that send more than its log takes, or no more at all: who waits, who does not, and what
 * each is told.
 */
/* Proves: S14, S22c, U17, U18, U20 */
#include "clients/resp.h"
#include "groups/vshard/expiry.h"
#include "worker_kit.h"

#include "turn/pipeline.h"

#include <errno.h>

#define LARGE_BYTES 8000000
#define LARGE_WRITES 7
#define GATHERED 5 /* of them: the fifth passes gather_bytes_max, and a sixth waits */

static uint8_t large[LARGE_BYTES];

/* The n-th key of a group of the first worker. */
static const char *nth_key_in(uint32_t group, uint32_t n)
{
    static char key[32];
    for (uint32_t i = 0;; i++) {
        nd_arg arg = {(uint8_t *)key, (uint32_t)sprintf(key, "k%u", i)};
        if (nd_vshard_of_key(&arg) * GROUPS / ND_VSHARDS == group && n-- == 0)
            return key;
    }
}

static const char *key_in(uint32_t group) { return nth_key_in(group, 0); }

/* Stops the log, and lets the worker take all that it can of the client's `n` large writes. */
static void gather_writes(worker *w, client *c, uint32_t n)
{
    w->stopped = true;
    while (nd_engine_pending_count(w->engine) < (n < GATHERED ? n : GATHERED))
        ND_ASSERT(client_io(c) || turn_if_called(w, 2000) || client_io(c));
    listen_only(w, c);
}

static client write_much(worker *w, uint32_t group, uint32_t n)
{
    client c = connect_to(w);
    for (uint32_t i = 0; i < n; i++)
        say(&c, "set", nth_key_in(group, i), large, sizeof large);
    gather_writes(w, &c, n);
    return c;
}

static void a_busy_group_leaves_the_others_their_turn(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client busy = write_much(&ws[0], 1, 4), other = connect_to(&ws[0]);
    say(&other, "set", key_in(2), "v", 1);
    listen_only(&ws[0], &other);
    for (int i = 0; i < 2; i++)
        ND_ASSERT(commit_some(&ws[0]) > 0);
    ND_ASSERT(nd_engine_applied_index(ws[0].engine, 1) == 1 && nd_engine_applied_index(ws[0].engine, 2) == 1);
    client_end(&busy);
    client_end(&other);
    end_both(ws);
}

static void who_writes_too_much_waits_and_who_reads_does_not(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client writer = write_much(&ws[0], 1, LARGE_WRITES);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == GATHERED && replies(&writer) == 0);
    client reader = connect_to(&ws[0]);
    say(&reader, "get", key_in(1), NULL, 0);
    serve_one(&ws[0], &reader, 1);
    ND_ASSERT(memcmp(reader.in, "$-1\r\n", 5) == 0);
    ws[0].stopped = false;
    ws[0].more = true;
    serve_one(&ws[0], &writer, LARGE_WRITES);
    for (uint32_t i = 0; i < LARGE_WRITES; i++)
        ND_ASSERT(memcmp(writer.in + 5 * i, "+OK\r\n", 5) == 0);
    client_end(&writer);
    client_end(&reader);
    end_both(ws);
}

/* Or the places that appends leave would go to whoever writes at that moment. */
/* A command of few bytes counts as what it makes of a row, so that no commit makes more than memory has. */
static void who_makes_rows_grow_waits_too(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    char at[16];
    sprintf(at, "%u", LARGE_BYTES - 1);
    for (uint32_t i = 0; i < LARGE_WRITES; i++) {
        const char *key = key_in(i % (GROUPS / 2));
        c.out_len += (size_t)sprintf((char *)c.out + c.out_len,
                                     "*4\r\n$8\r\nsetrange\r\n$%zu\r\n%s\r\n$%zu\r\n%s\r\n$1\r\nx\r\n", strlen(key),
                                     key, strlen(at), at);
    }
    gather_writes(&ws[0], &c, LARGE_WRITES);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == GATHERED);
    ws[0].stopped = false;
    ws[0].more = true;
    serve_one(&ws[0], &c, LARGE_WRITES);
    client_end(&c);
    end_both(ws);
}

static void who_comes_later_does_not_pass_who_waits(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client writer = write_much(&ws[0], 1, LARGE_WRITES), late = connect_to(&ws[0]);
    for (int i = 0; i < 2; i++) { /* less than the whole is gathered, more than half of it */
        ND_ASSERT(commit_some(&ws[0]) == 1);
        flush(&ws[0]);
    }
    say(&late, "set", key_in(2), "v", 1);
    listen_only(&ws[0], &late);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == GATHERED - 2 && replies(&late) == 0);
    ws[0].stopped = false;
    ws[0].more = true;
    serve_one(&ws[0], &writer, LARGE_WRITES);
    serve_one(&ws[0], &late, 1);
    client_end(&writer);
    client_end(&late);
    end_both(ws);
}

/* What the other worker's clients ask of this one: reads go on, and writes are refused when the log is late. */
static void other_workers_clients_fare_no_worse(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client writer = write_much(&ws[1], 5, LARGE_WRITES), other = connect_to(&ws[0]), waits = connect_to(&ws[0]);
    say(&other, "get", key_in(5), NULL, 0);
    serve(ws, &other, 1, 1);
    say(&waits, "set", key_in(6), "v", 1);
    say(&waits, "get", key_in(6), NULL, 0); /* not before its own write */
    for (int still = 0; still < 20;)
        still = client_io(&waits) + turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0) ? 0 : still + 1;
    ND_ASSERT(replies(&waits) == 0);
    now_us += 5000000;
    ND_ASSERT(nd_engine_check_timeouts(ws[1].engine, now_us) & ND_TURN_MORE);
    ws[1].more = true;
    say(&other, "set", key_in(5), "v", 1);
    serve(ws, &other, 1, 2);
    ND_ASSERT(memcmp(other.in, "$-1\r\n-OVERLOAD\r\n", 16) == 0);
    client_end(&writer);
    client_end(&other);
    client_end(&waits);
    end_both(ws);
}

/* They cannot be read again, so that one is taken and the next waits. */
static void inline_commands_wait_too(void)
{
    worker ws[WORKERS];
    char line[64];
    start_both(ws);
    client writer = write_much(&ws[0], 1, LARGE_WRITES), typist = connect_to(&ws[0]);
    sprintf(line, "set %s v\r\n", key_in(2));
    for (int i = 0; i < 100; i++)
        say_raw(&typist, line);
    listen_only(&ws[0], &typist);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == GATHERED + 1);
    ws[0].stopped = false;
    ws[0].more = true;
    serve_one(&ws[0], &typist, 100);
    client_end(&writer);
    client_end(&typist);
    end_both(ws);
}

/* Nobody waits for a disk longer than the deadline, and what it cannot take is refused at once from then on. */
static void writes_are_refused_while_the_log_is_late(void)
{
    static const char told[] = "-UNKNOWN\r\n-UNKNOWN\r\n-UNKNOWN\r\n-UNKNOWN\r\n-UNKNOWN\r\n-OVERLOAD\r\n-OVERLOAD\r\n";
    worker ws[WORKERS];
    start_both(ws);
    client c = write_much(&ws[0], 1, LARGE_WRITES);
    now_us += 5000000;
    ND_ASSERT(nd_engine_check_timeouts(ws[0].engine, now_us) & ND_TURN_MORE);
    ws[0].more = true;
    serve_one(&ws[0], &c, LARGE_WRITES);
    ND_ASSERT(c.in_len == strlen(told) && memcmp(c.in, told, strlen(told)) == 0);
    ws[0].stopped = false;
    ws[0].more = true;
    while (turn_if_called(&ws[0], 0)) {
    }
    say(&c, "set", key_in(1), "v", 1);
    serve_one(&ws[0], &c, LARGE_WRITES + 1);
    ND_ASSERT(memcmp(c.in + strlen(told), "+OK\r\n", 5) == 0);
    client_end(&c);
    end_both(ws);
}

static void strict_order_ends_a_pipeline_at_overload(void)
{
    static const char refused[] = "-OVERLOAD retry\r\n";
    worker ws[WORKERS];
    start_both(ws);
    client filler = write_much(&ws[0], 1, LARGE_WRITES);
    ws[0].engine->cfg.slot_order = false;
    nd_engine_set_error_text(ws[0].engine, ND_TEXT_OVERLOAD, "OVERLOAD retry");
    ND_ASSERT(nd_engine_check_timeouts(ws[0].engine, now_us += 5000000) & ND_TURN_MORE);
    client c = connect_to(&ws[0]);
    for (uint32_t i = 1; i <= 2; i++) { /* a client that waits for each reply keeps its connection */
        say(&c, "set", key_in(1), "v", 1);
        serve_one(&ws[0], &c, i);
    }
    c.may_be_closed = true;
    say(&c, "set", key_in(1), "v", 1);
    say(&c, "del", key_in(2), NULL, 0);
    serve_one(&ws[0], &c, 3);
    listen_only(&ws[0], &c);
    ND_ASSERT(c.is_closed && c.in_len == 3 * strlen(refused));
    ND_ASSERT(memcmp(c.in + 2 * strlen(refused), refused, strlen(refused)) == 0);
    client_end(&c);
    client_end(&filler);
    end_both(ws);
}

/* Rows found expired are found again until their deletes are applied. */
static void expiry_waits_for_the_log_too(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *key = key_in(2);
    nd_arg argv[] = {{(const uint8_t *)"set", 3},
                     {(const uint8_t *)key, (uint32_t)strlen(key)},
                     {(const uint8_t *)"v", 1},
                     {(const uint8_t *)"px", 2},
                     {(const uint8_t *)"1", 1}};
    ND_ASSERT(nd_engine_call(ws[0].engine, 1, 0, nd_vshard_of_key(&argv[1]), argv, 5, 2, now_us) == 0);
    commit(&ws[0]);
    client c = write_much(&ws[0], 1, LARGE_WRITES);
    uint64_t later = now_us + 1000000;
    ND_ASSERT(nd_engine_sweep_expired(ws[0].engine, later / 1000 << 16, later, 100, 100) == 0);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == GATHERED);
    commit(&ws[0]);
    ND_ASSERT(nd_engine_sweep_expired(ws[0].engine, later / 1000 << 16, later, 100, 100) > 0);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == 1);
    client_end(&c);
    end_both(ws);
}

/* A read waits for the writes before it, and beyond so many bytes of them, the connection is not read. */
static void reads_that_wait_have_a_bound_too(void)
{
    enum { READS = 600, KEY = 60000 };
    static char key[KEY + 1];
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    memset(key, 'x', KEY);
    memcpy(key, "{k}", 3); /* of the same vShard as the write */
    ws[0].stopped = true;
    say(&c, "set", "k", "v", 1);
    for (int i = 0; i < READS; i++)
        say(&c, "get", key, NULL, 0);
    while (ws[0].engine->m->bytes_in < PIPELINE_BYTES_MAX)
        ND_ASSERT(client_io(&c) || turn_if_called(&ws[0], 2000) || client_io(&c));
    while (turn_if_called(&ws[0], 0))
        client_io(&c);
    ND_ASSERT(ws[0].engine->m->bytes_in < 2 * PIPELINE_BYTES_MAX);
    ws[0].stopped = false;
    ws[0].more = true;
    serve_one(&ws[0], &c, READS + 1);
    const size_t told = 5 + READS * 5;
    ND_ASSERT(c.in_len == told);
    say(&c, "get", "k", NULL, 0);
    serve_one(&ws[0], &c, READS + 2);
    ND_ASSERT(memcmp(c.in + told, "$1\r\nv\r\n", 7) == 0);
    client_end(&c);
    end_both(ws);
}

/* Says it all, then that it is all, before the worker has answered any of it; returns when the worker has closed. */
static void say_and_end(worker *ws, client *c)
{
    while (c->sent < c->out_len)
        client_io(c);
    ND_ASSERT(shutdown(c->fd, SHUT_WR) == 0);
    while (turn_if_called(&ws[0], 50)) {
    }
    ws[0].stopped = false;
    ws[0].more = true;
    for (;;) {
        char more[4096];
        ssize_t n = recv(c->fd, more, sizeof more, MSG_PEEK);
        if (n == 0)
            return;
        if (n > 0)
            client_io(c);
        else if (!turn_if_called(&ws[0], 0) + !turn_if_called(&ws[1], 0) == 2)
            ND_ASSERT(somebody_is_called(ws, c, 1));
    }
}

static void who_ends_its_input_gets_every_answer(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]), many = connect_to(&ws[0]), partial = connect_to(&ws[0]);
    ws[0].stopped = true;
    say(&c, "set", key_in(1), "v", 1);
    say(&c, "get", key_in(1), NULL, 0);
    say_and_end(ws, &c);
    ND_ASSERT(c.in_len == 12 && memcmp(c.in, "+OK\r\n$1\r\nv\r\n", 12) == 0);
    for (int i = 0; i < 8400; i++) /* more than a connection may have in flight */
        say(&many, "get", key_of(1, 1), NULL, 0);
    say_and_end(ws, &many);
    ND_ASSERT(replies(&many) == 8400);
    say(&partial, "get", key_in(1), NULL, 0);
    partial.out_len -= 3;
    say_and_end(ws, &partial);
    ND_ASSERT(partial.in_len == 0);
    ND_ASSERT(nd_shm_metrics(ws[0].shm, 1)->connections == 0);
    client_end(&c);
    client_end(&many);
    client_end(&partial);
    end_both(ws);
}

/* Its answer, and then the end. */
static void is_turned_away(worker *ws, const char *first, const char *second, const char *answer)
{
    client c = connect_to(&ws[0]);
    say_raw(&c, first);
    listen_only(&ws[0], &c);
    say_raw(&c, second);
    say_and_end(ws, &c);
    ND_ASSERT(c.in_len == strlen(answer) && memcmp(c.in, answer, c.in_len) == 0);
    client_end(&c);
}

static void who_speaks_something_else_is_turned_away(void)
{
    worker ws[WORKERS];
    start_both(ws);
    is_turned_away(ws, "*1\r\n", ":5\r\n", "-ERR Protocol error: expected '$', got ':'\r\n");
    is_turned_away(ws, "", "POST / HTTP/1.1\r\nHost: x\r\n\r\nset k v\r\n", "-ERR an HTTP request\r\n");
    is_turned_away(ws, "set ", "k v\r\nhost: x\r\nset k w\r\n", "+OK\r\n-ERR an HTTP request\r\n");
    end_both(ws);
}

/* Nothing of the command is kept, and the connection goes on. */
static void a_command_that_is_too_long_gets_an_error(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    say_raw(&c, "*5\r\n$3\r\nset\r\n$1\r\nk\r\n");
    for (int i = 0; i < 3; i++) {
        c.out_len += (size_t)sprintf((char *)c.out + c.out_len, "$%d\r\n", LARGE_BYTES);
        memcpy(c.out + c.out_len, large, LARGE_BYTES);
        c.out_len += LARGE_BYTES;
        say_raw(&c, "\r\n");
    }
    say(&c, "get", key_in(1), NULL, 0);
    serve_one(&ws[0], &c, 2);
    const size_t n = strlen("-" ND_RESP_LONG_COMMAND "\r\n");
    ND_ASSERT(memcmp(c.in, "-" ND_RESP_LONG_COMMAND "\r\n$-1\r\n", n + 5) == 0);
    client_end(&c);
    end_both(ws);
}

/* It is still writing when it is answered: closed at once, its next write would fail and it would never read why. */
static void who_is_turned_away_while_it_writes_reads_why(void)
{
    static const char told[] = "-ERR Protocol error: expected '$', got ':'\r\n";
    worker ws[WORKERS];
    char answer[128];
    size_t got = 0;
    start_both(ws);
    client c = connect_to(&ws[0]);
    say_raw(&c, "*1\r\n:5\r\n");
    memcpy(c.out + c.out_len, large, LARGE_BYTES);
    c.out_len += LARGE_BYTES;
    while (c.sent < c.out_len) {
        ssize_t n = send(c.fd, c.out + c.sent, c.out_len - c.sent, MSG_NOSIGNAL);
        ND_ASSERT(n > 0 || errno == EAGAIN);
        c.sent += n > 0 ? (size_t)n : 0;
        turn_if_called(&ws[0], 0);
    }
    for (ssize_t n = -1; n != 0; got += n > 0 ? (size_t)n : 0) {
        n = recv(c.fd, answer + got, sizeof answer - got, 0);
        ND_ASSERT(n >= 0 || errno == EAGAIN);
        turn_if_called(&ws[0], 0);
    }
    ND_ASSERT(got == strlen(told) && memcmp(answer, told, got) == 0);
    ND_ASSERT(nd_shm_metrics(ws[0].shm, 1)->connections == 1);
    now_us += 5000000; /* it does not leave by itself */
    nd_engine_check_timeouts(ws[0].engine, now_us);
    ND_ASSERT(nd_shm_metrics(ws[0].shm, 1)->connections == 0);
    client_end(&c);
    end_both(ws);
}

/* A read that waited for a write does not run at a time before it. */
static void time_does_not_go_back_within_a_pipeline(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    ws[0].stopped = true;
    say_raw(&c, "set k v px 1000\r\npttl k\r\n");
    listen_only(&ws[0], &c);
    now_us += 50000;
    commit(&ws[0]);
    flush(&ws[0]);
    serve_one(&ws[0], &c, 2);
    ND_ASSERT(c.in_len == 12 && memcmp(c.in, "+OK\r\n:1000\r\n", 12) == 0);
    client_end(&c);
    end_both(ws);
}

int main(void)
{
    slot_order = true;
    a_busy_group_leaves_the_others_their_turn();
    who_writes_too_much_waits_and_who_reads_does_not();
    who_makes_rows_grow_waits_too();
    who_comes_later_does_not_pass_who_waits();
    other_workers_clients_fare_no_worse();
    inline_commands_wait_too();
    writes_are_refused_while_the_log_is_late();
    strict_order_ends_a_pipeline_at_overload();
    expiry_waits_for_the_log_too();
    reads_that_wait_have_a_bound_too();
    who_ends_its_input_gets_every_answer();
    who_speaks_something_else_is_turned_away();
    a_command_that_is_too_long_gets_an_error();
    who_is_turned_away_while_it_writes_reads_why();
    time_does_not_go_back_within_a_pipeline();
    return 0;
}
