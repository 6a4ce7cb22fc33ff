/* test_budget.c: what all clients together make a worker hold has a bound: large commands and replies wait, then are refused. */
#include "clients/budget.h"
#include "worker_kit.h"

#define VALUE (8u << 20)
#define MAX (3 * (size_t)VALUE)
#define CLIENTS 8

static uint8_t value[VALUE];

static void start(worker *ws)
{
    clients_bytes_max = MAX;
    output_bytes_max = 64 << 20;
    start_both(ws);
    for (worker *w = ws; w < ws + WORKERS; w++)
        nd_engine_share_connection_limit(w->engine, w->shm, CLIENTS);
}

/* Until nothing moves: what is sent goes out, nothing is read. */
static void send_only(worker *ws, client *cs, uint32_t n)
{
    for (int still = 0; still < 20;) {
        int moved = turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0);
        for (uint32_t i = 0; i < n; i++) {
            client *c = &cs[i];
            ssize_t sent = c->sent < c->out_len ? send(c->fd, c->out + c->sent, c->out_len - c->sent, MSG_NOSIGNAL) : 0;
            c->sent += sent > 0 ? (size_t)sent : 0;
            moved += sent > 0;
        }
        still = moved ? 0 : still + 1;
    }
}

static void expire(worker *ws, uint64_t after_us)
{
    now_us += after_us;
    for (uint32_t i = 0; i < WORKERS; i++)
        ws[i].more |= (nd_engine_check_timeouts(ws[i].engine, now_us) & ND_TURN_MORE) != 0;
}

static uint64_t refusals(const worker *w) { return nd_shm_metrics(w->shm, w->number + 1)->overload_refusals; }

static bool says(const client *c, const char *text)
{
    return c->in_len == strlen(text) && memcmp(c->in, text, c->in_len) == 0;
}

/* Clients that each send half of a large value and rest: the worker holds a few, refuses the others, and serves on. */
static void half_commands(void)
{
    worker ws[WORKERS];
    client cs[CLIENTS];
    start(ws);
    for (uint32_t i = 0; i < CLIENTS; i++) {
        cs[i] = connect_to(&ws[0]);
        say(&cs[i], "set", key_of(0, i), value, VALUE);
        cs[i].out_len -= VALUE / 2;
    }
    send_only(ws, cs, CLIENTS);
    ND_ASSERT(refusals(&ws[0]) == 0); /* they wait */
    for (int i = 0; i < 3; i++) {
        expire(ws, 4100000);
        send_only(ws, cs, CLIENTS);
    }
    ND_ASSERT(refusals(&ws[0]) >= CLIENTS - 3);
    uint32_t ok = 0, overload = 0;
    for (uint32_t i = 0; i < CLIENTS; i++) { /* each sends the rest and is told; its connection lives on */
        cs[i].out_len += VALUE / 2;
        serve(ws, &cs[i], 1, 1);
        ok += says(&cs[i], "+OK\r\n");
        overload += says(&cs[i], "-OVERLOAD\r\n");
        cs[i].out_len = cs[i].sent = cs[i].in_len = 0;
        say(&cs[i], "set", key_of(0, i), "v", 1);
        serve(ws, &cs[i], 1, 1);
        ND_ASSERT(says(&cs[i], "+OK\r\n"));
        client_end(&cs[i]);
    }
    ND_ASSERT(ok + overload == CLIENTS && overload >= CLIENTS - 3);
    end_both(ws);
}

/* Clients that ask for a large value at once: all get it, one after the other, as those before them read. */
static void large_replies_take_turns(uint32_t owner)
{
    worker ws[WORKERS];
    client cs[CLIENTS];
    start(ws);
    for (uint32_t i = 0; i < CLIENTS; i++)
        cs[i] = connect_to(&ws[0]);
    say(&cs[0], "set", key_of(owner, 0), value, VALUE);
    serve(ws, cs, 1, 1);
    cs[0].out_len = cs[0].sent = cs[0].in_len = 0;
    for (uint32_t i = 0; i < CLIENTS; i++)
        say(&cs[i], "get", key_of(owner, 0), NULL, 0);
    send_only(ws, cs, CLIENTS);
    ND_ASSERT(nd_engine_client_memory(ws[0].engine) < CLIENTS * VALUE);
    serve(ws, cs, CLIENTS, 1);
    for (uint32_t i = 0; i < CLIENTS; i++) {
        ND_ASSERT(cs[i].in_len == VALUE + 12);
        client_end(&cs[i]);
    }
    end_both(ws);
}

/* The next large reply needs no new pages, and an idle client holds none. */
static void a_large_buffer_stays_only_for_a_moment(void)
{
    worker ws[WORKERS];
    start(ws);
    const size_t size = VALUE / 8;
    client c = connect_to(&ws[0]);
    say(&c, "set", key_of(0, 0), value, size);
    say(&c, "get", key_of(0, 0), NULL, 0);
    serve(ws, &c, 1, 2);
    ND_ASSERT(nd_engine_client_memory(ws[0].engine) >= size);
    expire(ws, 200000);
    ND_ASSERT(nd_engine_client_memory(ws[0].engine) < size);
    client_end(&c);
    end_both(ws);
}

/* Later replies fill the budget, and a later write must not pass the read that waits. */
static void withheld_replies_keep_their_order(void)
{
    worker ws[WORKERS];
    client cs[CLIENTS];
    start(ws);
    for (uint32_t i = 0; i < CLIENTS; i++) {
        cs[i] = connect_to(&ws[0]);
        say(&cs[i], "set", key_of(0, 0), value, VALUE);
        say(&cs[i], "set", key_of(1, i), value, VALUE / 8);
        serve(ws, &cs[i], 1, 2);
        cs[i].out_len = cs[i].sent = cs[i].in_len = 0;
        say(&cs[i], "get", key_of(1, i), NULL, 0);
        say(&cs[i], "get", key_of(0, 0), NULL, 0);
        say(&cs[i], "set", key_of(1, i), "v", 1);
    }
    send_only(ws, cs, CLIENTS);
    serve(ws, cs, CLIENTS, 3);
    for (uint32_t i = 0; i < CLIENTS; i++) {
        ND_ASSERT(cs[i].in_len == VALUE / 8 + 12 + VALUE + 12 + 5);
        client_end(&cs[i]);
    }
    end_both(ws);
}

/* Those who do not read make room for one who does. */
static void who_does_not_read_gives_way(void)
{
    worker ws[WORKERS];
    client cs[3];
    start(ws);
    for (uint32_t i = 0; i < 3; i++)
        cs[i] = connect_to(&ws[0]);
    say(&cs[0], "set", key_of(0, 0), value, VALUE);
    serve(ws, cs, 1, 1);
    for (uint32_t i = 0; i < 3; i++) {
        cs[i].out_len = cs[i].sent = cs[i].in_len = 0;
        say(&cs[i], "get", key_of(0, 0), NULL, 0);
    }
    send_only(ws, cs, 2);
    for (int i = 0; i < 12; i++) { /* what the sockets take late counts as read */
        expire(ws, 1000000);
        turn_if_called(&ws[0], 10);
    }
    ND_ASSERT(nd_shm_metrics(ws[0].shm, 1)->connections == 3); /* nobody needs their room */
    send_only(ws, cs, 3);
    ND_ASSERT(client_io(&cs[2]) == 0);
    expire(ws, 1000);
    serve(ws, &cs[2], 1, 1);
    ND_ASSERT(cs[2].in_len == VALUE + 12);
    for (uint32_t i = 0; i < 3; i++)
        client_end(&cs[i]);
    end_both(ws);
}

int main(void)
{
    half_commands();
    a_large_buffer_stays_only_for_a_moment();
    large_replies_take_turns(0);
    large_replies_take_turns(1);
    withheld_replies_keep_their_order();
    who_does_not_read_gives_way();
    return 0;
}
