/* rounds_kit.h: C tests in which the two workers' logs commit only when the test says so. A round is one append of
 * each worker, so a test can count the syncs that a client waits for. */
#ifndef ND_ROUNDS_KIT_H
#define ND_ROUNDS_KIT_H
#include <linux/sockios.h>
#include <sys/ioctl.h>

#include "base/nd.h"
#include "talk_kit.h"

/* Runs both workers until they have nothing to do but commit. */
static inline void settle_both(worker *ws)
{
    for (int still = 0; still < 3;)
        still = turn_if_called(&ws[1], 0) + turn_if_called(&ws[0], 0) ? 0 : still + 1;
}

static inline void start_stopped(worker *ws)
{
    start_both(ws);
    ws[0].stopped = ws[1].stopped = true;
}

/* Sends what the client has to say, and lets the workers read it. */
static inline void send_all(worker *ws, client *c)
{
    for (int unacknowledged = 1; c->sent < c->out_len || unacknowledged;) {
        client_io(c);
        settle_both(ws);
        ND_ASSERT(ioctl(c->fd, SIOCOUTQ, &unacknowledged) == 0);
    }
    settle_both(ws);
}

static inline void commit_once(worker *ws, uint32_t number)
{
    commit_some(&ws[number]);
    ws[number].more = true;
}

static inline void one_round(worker *ws)
{
    commit_once(ws, 0);
    commit_once(ws, 1);
    settle_both(ws);
}

/* Runs rounds until no worker has a command pending, and returns their number. */
static inline uint32_t rounds_to_finish(worker *ws)
{
    uint32_t n = 0;
    for (; nd_engine_pending_count(ws[0].engine) + nd_engine_pending_count(ws[1].engine); n++) {
        ND_ASSERT(n < 1000);
        one_round(ws);
    }
    return n;
}

static inline bool key_exists(worker *ws, const char *key)
{
    nd_row row;
    const nd_arg name = {(const uint8_t *)key, (uint32_t)strlen(key)};
    const uint32_t vshard = nd_vshard_of_key(&name);
    return nd_store_get(ws[vshard / 512].store, vshard, &name, (int64_t)(now_us / 1000), false, &row) == 1;
}

/* Runs rounds until the key exists, and returns their number. */
static inline uint32_t rounds_to_write(worker *ws, const char *key)
{
    uint32_t n = 0;
    for (; !key_exists(ws, key) && n < 1000; n++)
        one_round(ws);
    return n;
}

static inline void connect_all(worker *ws, client *cs, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++)
        cs[i] = connect_to(&ws[0]);
}

static inline void end_all(worker *ws, client *cs, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++)
        client_end(&cs[i]);
    end_both(ws);
}
#endif
