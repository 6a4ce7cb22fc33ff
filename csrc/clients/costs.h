/* costs.h: times commands, and charges the time to their names, vShards, keys and clients.
 *
 * Scripts, transactions and commands with the flag TIMED are always timed. Other commands are sampled at random
 * intervals, and each sample stands for its interval. Keys and clients are charged only while somebody watches, in
 * tables of a fixed size that keep the costliest. Python empties those at each tick.
 *
 * A command may run several times: in a script that is abandoned and repeated, and when the script's writes are applied.
 * Each run costs time, but only one counts its bytes and can reach the slow log.
 */
#ifndef ND_COSTS_H
#define ND_COSTS_H
#include "clients/conn.h"

/* cffi:begin */
#define ND_COST_ROWS 256
#define ND_COST_KEYS 0
#define ND_COST_CLIENTS 1
#define ND_SAMPLE_RATIO 64 /* unless somebody needs more, one in so many runs of a fast command is timed */
typedef struct nd_cost {
    uint64_t calls, ns, bytes;
    uint64_t id;  /* a hash of the key, or the client's worker << 40 | generation */
    uint8_t *key; /* without its database prefix */
    uint32_t key_len, db;
} nd_cost;

/* Sets whether keys and clients are charged, and times one in `ratio` runs, which is 1 to ND_SAMPLE_RATIO. */
void nd_engine_sample_costs(nd_engine *e, bool is_watched, uint32_t ratio);
/* Returns a table of ND_COST_ROWS rows. A row is unused if its `calls` is 0, which the caller may set. */
nd_cost *nd_engine_cost_table(nd_engine *e, uint32_t table);
const uint64_t *nd_engine_vshard_ns(const nd_engine *e); /* by vShard, the time of its commands here */
uint64_t nd_engine_sidecar_ns(const nd_engine *e);       /* the part of all those that sidecars have spent */
void nd_engine_charge_sidecar_time(nd_engine *e, uint32_t vshard, uint64_t ns);
/* Adds to the statistics of the command with this id, for runs that C does not see. */
void nd_engine_add_command_time(nd_engine *e, uint32_t id, uint64_t calls, uint64_t runs, uint64_t ns);
/* cffi:end */

typedef struct command_costs {        /* one per worker */
    uint8_t skips[ND_COMMAND_ROWS];   /* by row: how many runs go untimed before the next timed one */
    uint8_t skipped[ND_COMMAND_ROWS]; /* the value with which that count began */
    uint32_t ratio;                   /* 0 = ND_SAMPLE_RATIO */
    bool is_watched;
    bool in_script;    /* the running commands have not crossed the network, so they count no bytes */
    bool is_repeat;    /* the running commands count at another of their runs */
    uint32_t attempts; /* how many are open */
    bytes charges;     /* the bytes that open attempts have charged, as records of costs.c */
    uint64_t draws;
    uint64_t charged_ns, sidecar_ns;
    uint64_t sidecar_idle_ns; /* when the vector process last answered */
    uint64_t vshard_ns[ND_VSHARDS];
    nd_cost tables[2][ND_COST_ROWS];
} command_costs;

typedef struct timed_run {
    const nd_cmdrow *row;
    const nd_arg *argv;
    uint32_t argc, vshard;
    size_t reply_bytes;
    uint64_t began_ns; /* on CLOCK_MONOTONIC */
} timed_run;

/* Call once for each run. If it returns true, time the run and call costs_record_command. */
static inline bool costs_should_time(nd_engine *e, const nd_cmdrow *row)
{
    uint8_t *skips = &e->costs->skips[row->number];
    if (__builtin_expect(!*skips, 0))
        return true;
    --*skips;
    return false;
}

/* These also feed the slow log, and the turn's time budget (turn_time.h). */
void costs_record_command(nd_engine *e, const timed_run *run);
void costs_record_sidecar_query(nd_engine *e, const timed_run *run); /* of a sidecar that answers in order */

/* Charges the current client, and the vShard unless it is ND_VSHARD_NONE. The keys share the cost equally. */
void costs_charge(nd_engine *e, uint32_t vshard, const nd_arg *keys, uint32_t keys_n, nd_cost cost);
uint64_t costs_argument_bytes(const nd_arg *argv, uint32_t argc);

/* An attempt encloses runs that may have to be repeated. Attempts can nest, and must end before Python runs. */
typedef struct costs_attempt {
    uint64_t slow_total;
    size_t charges_len;
} costs_attempt;
costs_attempt costs_begin_attempt(nd_engine *e);
/* Unless the attempt `counts`, takes back its bytes and its entries in the slow log. */
void costs_end_attempt(nd_engine *e, costs_attempt attempt, bool counts);

void costs_time_next_runs(nd_engine *e); /* call when more runs must be timed than before */
void costs_free(nd_engine *e);
#endif
