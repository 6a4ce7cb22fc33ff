/* costs.c: see costs.h. */
#include "clients/costs.h"

#include "base/clock.h"
#include "clients/clients.h"
#include "clients/turn_time.h"
#include "store/rowhash.h"

#define WAYS 4 /* the rows of a table that one id may take */
/* A fast command that took longer was probably preempted, which says nothing about the runs that it stands for. */
#define TYPICAL_NS_MAX 50000

void costs_time_next_runs(nd_engine *e)
{
    memset(e->costs->skips, 0, sizeof e->costs->skips);
    memset(e->costs->skipped, 0, sizeof e->costs->skipped);
}

void nd_engine_sample_costs(nd_engine *e, bool is_watched, uint32_t ratio)
{
    ND_ASSERT(ratio >= 1 && ratio <= ND_SAMPLE_RATIO);
    e->costs->is_watched = is_watched;
    e->costs->ratio = ratio;
    costs_time_next_runs(e);
}

nd_cost *nd_engine_cost_table(nd_engine *e, uint32_t table) { return e->costs->tables[table]; }

const uint64_t *nd_engine_vshard_ns(const nd_engine *e) { return e->costs->vshard_ns; }

uint64_t nd_engine_sidecar_ns(const nd_engine *e) { return e->costs->sidecar_ns; }

void nd_engine_charge_sidecar_time(nd_engine *e, uint32_t vshard, uint64_t ns)
{
    ND_ASSERT(vshard < ND_VSHARDS);
    e->costs->vshard_ns[vshard] += ns;
    e->costs->sidecar_ns += ns;
}

void costs_free(nd_engine *e)
{
    for (uint32_t i = 0; i < ND_COST_ROWS; i++)
        free(e->costs->tables[ND_COST_KEYS][i].key);
    free(e->costs->charges.p);
    free(e->costs);
}

/* ---- attempts ---- */

typedef struct charge {
    nd_cost *row;
    uint64_t id, bytes;
} charge;

costs_attempt costs_begin_attempt(nd_engine *e)
{
    e->costs->attempts++;
    return (costs_attempt){e->clients->slow_total, e->costs->charges.len};
}

static void note_charge(command_costs *all, nd_cost *row, const nd_cost *cost)
{
    if (all->attempts && cost->bytes)
        bytes_add(&all->charges, &(charge){row, cost->id, cost->bytes}, sizeof(charge));
}

void costs_end_attempt(nd_engine *e, costs_attempt attempt, bool counts)
{
    command_costs *all = e->costs;
    ND_ASSERT(all->attempts);
    while (!counts && all->charges.len > attempt.charges_len) {
        charge last;
        all->charges.len -= sizeof last;
        memcpy(&last, all->charges.p + all->charges.len, sizeof last);
        if (last.row->id == last.id && last.row->bytes >= last.bytes) /* the row may have been replaced */
            last.row->bytes -= last.bytes;
    }
    if (!counts) {
        clients *k = e->clients;
        const uint64_t logged = k->slow_total - attempt.slow_total;
        k->slow_n -= logged < k->slow_n ? (uint32_t)logged : k->slow_n;
        k->slow_total = attempt.slow_total;
    }
    if (--all->attempts == 0)
        all->charges.len = 0;
}

/* ---- keys and clients ---- */

static uint64_t weight_of(const nd_cost *row) { return row->calls ? 1 + row->ns + row->bytes : 0; }

/* Adds to the row with cost->id, which replaces the lightest of its set if it is new. Returns the row only then. */
static nd_cost *add_to_table(command_costs *all, uint32_t table, const nd_cost *cost)
{
    nd_cost *set = all->tables[table] + nd_mix64(cost->id) % (ND_COST_ROWS / WAYS) * WAYS, *lightest = set;
    for (nd_cost *row = set; row < set + WAYS; row++) {
        if (row->calls && row->id == cost->id) {
            row->calls += cost->calls;
            row->ns += cost->ns;
            row->bytes += cost->bytes;
            note_charge(all, row, cost);
            return NULL;
        }
        lightest = weight_of(row) < weight_of(lightest) ? row : lightest;
    }
    uint8_t *buffer = lightest->key;
    *lightest = *cost;
    lightest->key = buffer;
    note_charge(all, lightest, cost);
    return lightest;
}

static void charge_key(nd_engine *e, const nd_arg *key, uint32_t keys_n, nd_cost cost)
{
    if (nd_key_is_hidden(key))
        return;
    const nd_arg name = nd_db_strip_prefix(key);
    cost.db = cost.db ? cost.db : nd_db_of_key(key);
    cost.id = nd_rowhash_key(name.ptr, name.len) + cost.db;
    cost.ns /= keys_n;
    cost.bytes /= keys_n;
    nd_cost *row = add_to_table(e->costs, ND_COST_KEYS, &cost);
    if (!row)
        return;
    row->key = realloc(row->key, name.len + 1);
    ND_ASSERT(row->key);
    memcpy(row->key, name.ptr, row->key_len = name.len);
}

void costs_charge(nd_engine *e, uint32_t vshard, const nd_arg *keys, uint32_t keys_n, nd_cost cost)
{
    command_costs *all = e->costs;
    const dest *by = e->clients->served;
    all->charged_ns += cost.ns;
    if (vshard < ND_VSHARDS)
        all->vshard_ns[vshard] += cost.ns;
    if (!all->is_watched)
        return;
    for (uint32_t i = 0; i < keys_n; i++)
        charge_key(e, &keys[i], keys_n, cost);
    if (by && !(by->src & SRC_REMOTE) && !(by->conn & CONN_CALL)) {
        cost.id = (uint64_t)(by->src == SRC_LOCAL ? e->cfg.self : by->src - 1u) << 40 | by->gen;
        add_to_table(all, ND_COST_CLIENTS, &cost);
    }
}

uint64_t costs_argument_bytes(const nd_arg *argv, uint32_t argc)
{
    uint64_t size = 0;
    for (uint32_t i = 0; i < argc; i++)
        size += argv[i].len;
    return size;
}

static void charge_run(nd_engine *e, const timed_run *run, uint32_t calls, uint64_t ns)
{
    const nd_cmdrow *row = run->row;
    nd_cost cost = {.calls = calls, .ns = ns};
    if (e->costs->is_watched && !(row->flags & ND_CMD_INTERNAL)) {
        uint32_t keys_n = 0;
        if (!e->costs->in_script && !e->costs->is_repeat)
            cost.bytes = calls * (costs_argument_bytes(run->argv, run->argc) + run->reply_bytes);
        while (nd_cmdrow_has_keys(row) && nd_cmdrow_nth_key_index(row, run->argv, run->argc, keys_n))
            keys_n++;
        for (uint32_t i = 0; i < keys_n; i++)
            charge_key(e, &run->argv[nd_cmdrow_nth_key_index(row, run->argv, run->argc, i)], keys_n, cost);
    }
    costs_charge(e, nd_cmdrow_has_keys(row) ? run->vshard : ND_VSHARD_NONE, NULL, 0, cost);
}

/* ---- commands ---- */

static nd_command_row *add_time(nd_engine *e, const nd_cmdrow *row, uint64_t runs, uint64_t ns)
{
    nd_command_row *seen = &e->m->by_command[row->number];
    if (!seen->timed && !(row->flags & ND_CMD_INTERNAL)) /* its clients may all be other workers' */
        memcpy(seen->name, row->name, sizeof seen->name);
    seen->timed += runs;
    seen->timed_ns += ns;
    return seen;
}

void nd_engine_add_command_time(nd_engine *e, uint32_t id, uint64_t calls, uint64_t runs, uint64_t ns)
{
    nd_command_row *seen = add_time(e, nd_cmdtab_by_id(e->tab, (uint16_t)id), runs, ns);
    seen->calls += calls;
    seen->runs += runs;
}

void costs_record_command(nd_engine *e, const timed_run *run)
{
    command_costs *all = e->costs;
    const nd_cmdrow *row = run->row;
    const uint64_t took_ns = nd_clock_ns(CLOCK_MONOTONIC) - run->began_ns;
    const uint32_t skipped = all->skipped[row->number], ratio = all->ratio ? all->ratio : ND_SAMPLE_RATIO;
    const uint64_t ns = took_ns + skipped * (took_ns < TYPICAL_NS_MAX ? took_ns : TYPICAL_NS_MAX);
    add_time(e, row, 1 + skipped, ns);
    charge_run(e, run, 1 + skipped, ns);
    if (row->flags & ND_CMD_TIMED)
        turn_time_record(e, row, took_ns);
    else if (!e->clients->time_all) /* a fixed interval could meet the same key of a repeating pattern each time */
        all->skips[row->number] = all->skipped[row->number] = (uint8_t)(nd_mix64(++all->draws) % (2 * ratio - 1));
    if (slowlog_wants(e, took_ns / 1000) && !all->is_repeat)
        slowlog_record(e, row, run->argv, run->argc, took_ns / 1000);
}

void costs_record_sidecar_query(nd_engine *e, const timed_run *run)
{
    command_costs *all = e->costs;
    const uint64_t now_ns = nd_clock_ns(CLOCK_MONOTONIC), took_ns = now_ns - run->began_ns;
    const uint64_t served_ns = all->sidecar_idle_ns > run->began_ns ? now_ns - all->sidecar_idle_ns : took_ns;
    all->sidecar_idle_ns = now_ns;
    all->sidecar_ns += served_ns;
    add_time(e, run->row, 1, served_ns)->runs++;
    charge_run(e, run, 1, served_ns);
    turn_time_record(e, run->row, took_ns);
    slowlog_record(e, run->row, run->argv, run->argc, took_ns / 1000);
}
