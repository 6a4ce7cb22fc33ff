/* A blocked command and a pause of clients end exactly when the worker's clock reaches their time. */
#include "talk_kit.h"

#define TIMEOUT_US 200000

/* The simulated clock is behind the machine's, so the worker's timer has always expired and every turn checks it. */
static void advance(worker *w, client *c, uint64_t us)
{
    now_us += us;
    for (int i = 0; i < 4; i++) {
        client_io(c);
        nd_engine_check_timeouts(w->engine, now_us);
        w->more = true;
        turn_if_called(w, 0);
    }
    client_io(c);
}

static void ends_on_time(worker *ws, client *c, const char *reply)
{
    advance(&ws[0], c, TIMEOUT_US - 1);
    ND_ASSERT(c->in_len == 0);
    advance(&ws[0], c, 1);
    expect(ws, c, reply);
}

/* The stop has its own time limit. A reset before that would cost a slow reader its replies. */
static void a_connection_lingers_as_long_as_the_stop_lasts(nd_engine *e)
{
    nd_engine_begin_drain(e);
    ND_ASSERT(nd_engine_dismiss(e, ND_DISMISS_CLIENTS, now_us) == 1);
    nd_engine_flush(e, now_us);
    now_us += 2000ull * e->cfg.deadline_ms;
    nd_engine_check_timeouts(e, now_us);
    ND_ASSERT(e->conns_open == 1);
}

int main(void)
{
    worker ws[WORKERS];
    choose_keys();
    start_both(ws);
    client c = connect_to(&ws[0]);

    lines(&c, "GET %s\r\nXREAD BLOCK %d STREAMS %s 0\r\n", keys[0][1], TIMEOUT_US / 1000, keys[0][0]);
    expect(ws, &c, "$-1\r\n"); /* so the command behind it has been read */
    ends_on_time(ws, &c, "*-1\r\n");

    nd_engine_pause(ws[0].engine, ND_PAUSE_ALL, now_us + TIMEOUT_US);
    lines(&c, "SET %s v\r\n", keys[0][0]);
    ends_on_time(ws, &c, "+OK\r\n");

    a_connection_lingers_as_long_as_the_stop_lasts(ws[0].engine);
    client_end(&c);
    end_both(ws);
    return 0;
}
