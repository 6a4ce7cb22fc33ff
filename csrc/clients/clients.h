/* clients.h: CLIENT PAUSE, CLIENT REPLY, the slow log, and requests between the workers' Python code.
 *
 * A pause holds a connection at its first affected command. Commands that run longer than `slow_us` are recorded for
 * Python. Those with the flag TIMED are always timed, and the others only if the threshold is below the default.
 */
#ifndef ND_CLIENTS_H
#define ND_CLIENTS_H
#include "base/database.h"
#include "clients/conn.h"

/* cffi:begin */
#define ND_PAUSE_NONE 0
#define ND_PAUSE_WRITES 1
#define ND_PAUSE_ALL 2
void nd_engine_pause(nd_engine *e, uint32_t what, uint64_t until_us);

#define ND_QUIET_OFF 1  /* no replies until further notice */
#define ND_QUIET_NEXT 2 /* no reply to the next command */
/* ND_QUIET_*; 0 turns replies on. */
void nd_engine_set_reply_mode(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t quiet);

/* Live settings. */
void nd_engine_set_idle_timeout(nd_engine *e, uint64_t idle_us); /* idle clients are closed after that; 0 = never */
void nd_engine_set_query_limit(nd_engine *e, uint64_t bytes);
void nd_engine_set_slowlog_threshold(nd_engine *e, int64_t slow_us); /* -1 turns the slow log off */

#define ND_SLOW_ARGS_MAX 32
#define ND_SLOW_ARG_BYTES 128
typedef struct nd_slow {
    uint32_t conn, gen, worker; /* the client; gen is 0 if there is none */
    uint32_t fast;              /* the command counts as fast */
    uint32_t argc, shown;       /* arguments, and how many of them are in args */
    uint64_t took_us;
    uint32_t len[32]; /* the arguments' full lengths */
    uint8_t args[32][128];
} nd_slow;
int nd_engine_slowlog_next(nd_engine *e, nd_slow *out); /* takes the oldest record; returns 0 if there is none */

/* Gets the oldest request for this worker's Python: an internal command with the flag PYTHON. It is valid until it
 * is answered. Returns 0 if there is none. */
int nd_engine_peek_request(nd_engine *e, const uint8_t **p, uint64_t *n);
void nd_engine_answer_request(nd_engine *e, const uint8_t *p, uint64_t n);
/* Defers the oldest request, and returns the number by which to answer it later. */
uint32_t nd_engine_defer_request(nd_engine *e);
void nd_engine_answer_deferred(nd_engine *e, uint32_t number, const uint8_t *p, uint64_t n);
/* cffi:end */

#define SLOW_MAX 128
#define DEFERRED_NOBODY UINT16_MAX
#define SLOW_ALL_US 10000 /* below this threshold, every command is timed */

typedef struct python_request {
    dest to;
    uint8_t *p;
    size_t n;
} python_request;

typedef struct clients { /* one per worker */
    uint32_t pause;      /* ND_PAUSE_* */
    uint64_t pause_until_us;
    list paused; /* connections that wait for the pause to end */
    uint64_t idle_us;
    int64_t slow_us;
    bool time_all;
    const dest *served; /* the client whose command is running, or NULL */
    nd_slow *slow;      /* a ring of SLOW_MAX slow log records, allocated on first use */
    uint32_t slow_head, slow_n;
    uint64_t slow_total;
    python_request *requests; /* queued requests for Python, from requests_at on */
    uint32_t requests_at, requests_n, requests_cap;
    dest *deferred; /* senders of deferred requests; an entry whose `src` is DEFERRED_NOBODY is free */
    uint32_t deferred_n;
} clients;

void clients_init(nd_engine *e);
void clients_free(nd_engine *e);
void clients_queue_request(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to);
void clients_expire_pause(nd_engine *e); /* ends a pause whose time is up */
/* Advances CLIENT REPLY SKIP by one command. Returns false if the command was kept until the skipped one is
 * answered. */
bool clients_advance_reply_skip(conn *c, const nd_arg *argv, uint32_t argc);
void clients_drop_replies(conn *c); /* drops the replies that CLIENT REPLY suppresses */
/* Marks the output added since clients_drop_replies as a pushed message, which is never suppressed. */
static inline void clients_mark_output_as_push(conn *c) { c->unsuppressed = c->out.len; }

static inline bool slowlog_wants(const nd_engine *e, uint64_t took_us)
{
    return took_us >= (uint64_t)e->clients->slow_us;
}
/* Reads only the first ND_SLOW_ARGS_MAX of the arguments. */
void slowlog_record(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint64_t took_us);
#endif
