/* talk_kit.h: C tests in which clients of two workers say lines and expect exact replies. */
#ifndef ND_TALK_KIT_H
#define ND_TALK_KIT_H
#include <stdarg.h>

#include "clients/resp.h"
#include "worker_kit.h"

static char keys[2][4][32]; /* of each worker, in different groups */

static inline void choose_keys(void)
{
    for (uint32_t w = 0; w < WORKERS; w++)
        for (uint32_t g = 0, i = 0; g < 4; i++) {
            nd_arg arg = {(uint8_t *)keys[w][g], (uint32_t)sprintf(keys[w][g], "k%u", i)};
            g += nd_vshard_of_key(&arg) * GROUPS / ND_VSHARDS == w * 4 + g;
        }
}

/* As inline commands: a line each. */
static inline void lines(client *c, const char *format, ...) __attribute__((format(printf, 2, 3)));
static inline void lines(client *c, const char *format, ...)
{
    char text[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    say_raw(c, text);
}

/* Serve both workers until the client has exactly this. */
static inline void expect(worker *ws, client *c, const char *reply)
{
    size_t len = strlen(reply);
    while (c->in_len < len) {
        int moved = client_io(c);
        for (uint32_t i = 0; i < WORKERS; i++)
            moved += turn_if_called(&ws[i], 0);
        if (!moved)
            ND_ASSERT(somebody_is_called(ws, c, 1));
    }
    if (c->in_len != len || memcmp(c->in, reply, len) != 0)
        fprintf(stderr, "got %.*s\nnot %s\n", (int)c->in_len, (const char *)c->in, reply);
    ND_ASSERT(c->in_len == len && memcmp(c->in, reply, len) == 0);
    c->in_len = 0;
}

/* One append that is not committed yet; returns how many entries it has, and the first one's group. */
static inline int propose(worker *w, uint32_t *group)
{
    nd_wal_rec *recs = nd_engine_sealed_records(w->engine);
    int n = nd_engine_seal_batches(w->engine, now_us / 1000 << 16, now_us, now_us, 0);
    for (int i = 0; i < n; i++) {
        recs[i].term = 1;
        recs[i].index = ++w->index[recs[i].group];
        *group = recs[0].group;
    }
    nd_engine_on_batches_proposed(w->engine, (uint32_t)n);
    return n;
}

#endif
