/* clients.h: what operators do to clients: pauses, connections without replies, slow commands; and
 * questions that the workers' Python asks each other.
 *
 * A pause holds a client's next command that it concerns, and all behind it: what others sent is done meanwhile. Commands that ran
 * longer than `slow_us` are noted for Python, the newest ones: those that may take long are timed always, the others only when
 * that is a shorter time than usual.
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
#define ND_QUIET_NEXT 2 /* none to the next command */
void nd_engine_client_quiet(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t quiet); /* 0 = replies again */

/* Live settings. */
void nd_engine_idle(nd_engine *e, uint64_t idle_us); /* silent clients are closed after that; 0 = never */
void nd_engine_query_max(nd_engine *e, uint64_t bytes);
void nd_engine_slow(nd_engine *e, int64_t slow_us); /* -1 = note none */

#define ND_SLOW_ARGS_MAX 32
#define ND_SLOW_ARG_BYTES 128
typedef struct nd_slow {
    uint32_t conn, gen, worker; /* whose it was; gen 0 = nobody's */
    uint32_t fast;              /* it is one of those that should never be slow */
    uint32_t argc, shown;       /* arguments, and how many of them are in args */
    uint64_t took_us;
    uint32_t len[32]; /* as sent */
    uint8_t args[32][128];
} nd_slow;
int nd_engine_slow_next(nd_engine *e, nd_slow *out); /* the oldest one noted; 0 = there is none */

/* A question of a worker's Python, this one's or another's: a call of an internal command with the flag PYTHON. The oldest one,
 * valid until it is answered with one whole reply; 0 = there is none. */
int nd_engine_question(nd_engine *e, const uint8_t **p, uint64_t *n);
void nd_engine_question_answer(nd_engine *e, const uint8_t *p, uint64_t n);
/* The oldest one will be answered later: by this number, once. */
uint32_t nd_engine_question_defer(nd_engine *e);
void nd_engine_question_settle(nd_engine *e, uint32_t number, const uint8_t *p, uint64_t n);
/* cffi:end */

#define SLOW_MAX 128
#define DEFERRED_NOBODY UINT16_MAX
#define SLOW_ALL_US 10000 /* for a shorter time every command is timed */

typedef struct question {
    dest to;
    uint8_t *p;
    size_t n;
} question;

typedef struct clients { /* of the engine */
    uint32_t pause;      /* ND_PAUSE_* */
    uint64_t pause_until_us;
    list paused; /* connections that wait for its end */
    uint64_t idle_us;
    int64_t slow_us;
    bool time_all;
    const dest *served; /* whose command runs; NULL = nobody's */
    nd_slow *slow;      /* a ring of SLOW_MAX, made when the first one is noted */
    uint32_t slow_head, slow_n;
    question *questions; /* from questions_at on */
    uint32_t questions_at, questions_n, questions_cap;
    dest *deferred; /* the askers of commands that are answered later; a place whose `src` is DEFERRED_NOBODY is free */
    uint32_t deferred_n;
} clients;

void clients_init(nd_engine *e);
void clients_free(nd_engine *e);
void clients_ask(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to);
void clients_expire(nd_engine *e); /* a pause may be over */
/* The connection's mode was NEXT or later: false, the command waits until the one before it is answered, as a copy. */
bool clients_speak(conn *c, const nd_arg *argv, uint32_t argc);
void clients_hush(conn *c); /* drops what a client that wants no replies is not to be sent */
/* What was added to its output since clients_hush is a pushed message, which such a client gets too. */
static inline void clients_pushed(conn *c) { c->spoken = c->out.len; }

void slow_note(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint64_t took_us);
#endif
