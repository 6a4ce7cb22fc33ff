/* series_rules.c: see series_rules.h. */
#include "groups/txn/series_rules.h"

#include <string.h>

#include "base/slot.h"
#include "commands/series/outbox.h"
#include "engine/entry.h"
#include "groups/engines/cold_fetch.h"
#include "groups/queues/lock_table.h"
#include "groups/rows/run.h"

/* ---- creating and deleting rules ---- */

bool series_rule_parse(const command *c, element_move *m)
{
    const bool makes = c->row->traits & ND_TRAIT_CREATES_RULE;
    if ((!makes && !(c->row->traits & ND_TRAIT_DELETES_RULE)) ||
        (makes && !series_rule_args_are_valid(c->argv, c->argc)))
        return false;
    *m = (element_move){.from = c->argv[1], .to = c->argv[2], .rule = c->row, .n_rest = c->argc - 3};
    memcpy(m->rest, c->argv + 3, m->n_rest * sizeof *m->rest);
    return true;
}

static void append_command(const nd_engine *e, bytes *to, const char *name, const nd_arg *key, const nd_arg *other)
{
    const nd_arg argv[3] = {{(const uint8_t *)name, (uint32_t)strlen(name)}, *key, *other};
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, 1);
    ND_ASSERT(row);
    log_encode(to, row->id, (uint16_t)nd_vshard_of_key(key), argv, 3);
}

/* Appends a write that gives the target series the aggregated samples that the deleted rule has not delivered yet, if
 * the source's replies `from` include them. Returns false if reading them failed, with the error in e->reply. */
static bool flush_buckets_to_target(nd_engine *e, const element_move *m, const bytes *from, bytes *target)
{
    const size_t at = 4 + get32(from->p);
    if (at == from->len)
        return true;
    const nd_arg reply = {from->p + at + 4, get32(from->p + at)};
    if (reply.ptr[0] == '-') {
        nd_reply_raw(&e->reply, reply.ptr, reply.len);
        return false;
    }
    const uint8_t *buckets = (const uint8_t *)memchr(reply.ptr, '\n', reply.len) + 1;
    const nd_arg argv[4] = {{(const uint8_t *)"nd.ts.fill", 10},
                            m->to,
                            m->from,
                            {buckets, (uint32_t)(reply.ptr + reply.len - 2 - buckets)}};
    log_encode(target, nd_cmdtab_find(e->tab, argv, 1)->id, (uint16_t)nd_vshard_of_key(&m->to), argv, 4);
    return true;
}

void series_rule_add_reads(const nd_engine *e, const element_move *m, bytes *from, bytes *to)
{
    append_command(e, from, "nd.ts.ends", &m->from, &m->to);
    if (m->n_rest == 0) /* the rule is deleted, so its target gets the buckets that it has not received yet */
        append_command(e, from, "nd.ts.unsent", &m->from, &m->to);
    append_command(e, to, "nd.ts.ends", &m->to, &m->from);
}

/* Returns the error for creating this rule, or NULL. The checks are in the same order as in TS.CREATERULE. */
static const char *create_rule_error(int64_t source, int64_t target)
{
    if (!(source & SERIES_THERE) || !(target & SERIES_THERE))
        return ERR_NO_SERIES;
    if (source & SERIES_FILLED)
        return "ERR TSDB: the source key already has a source rule";
    if ((target & SERIES_FILLED) || ((source & SERIES_FILLS) && (target & SERIES_TAKES)))
        return "ERR TSDB: the destination key already has a src rule";
    if (target & SERIES_RULES)
        return "ERR TSDB: the destination key already has a dst rule";
    return source & SERIES_FULL ? "ERR TSDB: a series has at most 255 rules here" : NULL;
}

bool series_rule_compute_writes(nd_engine *e, const element_move *m, const bytes *from, const bytes *to, bytes *source,
                                bytes *target)
{
    const nd_arg answers[2] = {{from->p + 4, get32(from->p)}, {to->p + 4, get32(to->p)}};
    int64_t ends[2];
    e->reply.len = 0;
    for (uint32_t i = 0; i < 2; i++) {
        if (answers[i].ptr[0] == '-') {
            nd_reply_raw(&e->reply, answers[i].ptr, answers[i].len);
            return false;
        }
        ends[i] = strtoll((const char *)answers[i].ptr + 1, NULL, 10);
    }
    const bool makes = m->n_rest != 0, known = (ends[0] & SERIES_FILLS) || (ends[1] & SERIES_TAKES);
    const char *error = makes ? create_rule_error(ends[0], ends[1]) : NULL;
    if (!makes && !known) /* neither series knows the rule; one suffices, as the source may have been deleted */
        error = ends[0] & SERIES_THERE ? "ERR TSDB: compaction rule does not exist" : ERR_NO_SERIES;
    if (error) {
        nd_reply_error(&e->reply, error);
        return false;
    }
    if (!flush_buckets_to_target(e, m, from, target))
        return false;
    nd_arg argv[7] = {command_name_arg(m->rule), m->from, m->to};
    memcpy(argv + 3, m->rest, m->n_rest * sizeof *argv);
    if (makes || (ends[0] & SERIES_FILLS))
        log_encode(source, m->rule->id, (uint16_t)nd_vshard_of_key(&m->from), argv, 3 + m->n_rest);
    if (makes || (ends[1] & SERIES_TAKES))
        append_command(e, target, "nd.ts.fed", &m->to, makes ? &m->from : &(nd_arg){(const uint8_t *)"", 0});
    nd_reply_simple(&e->reply, "OK");
    return true;
}

/* ---- updates that the target series of compaction rules have yet to receive ---- */

int nd_engine_has_series_updates(nd_engine *e)
{
    const bool owes = e->owes;
    e->owes = false;
    return owes;
}

uint32_t nd_engine_series_updates(nd_engine *e, const uint8_t **p, uint64_t *n)
{
    const entry_time when = time_for_read(e);
    uint32_t notes = 0;
    e->reply.len = 0;
    for (uint32_t v = e->vshard_first; v <= e->vshard_last && notes < SERIES_OUTBOX_MAX && !e->fatal; v++) {
        if (!may_propose_deletes(e, v))
            continue;
        nd_cmd c = {.store = e->store,
                    .tab = e->tab,
                    .vshard = v,
                    .stamp = when.stamp,
                    .now_ms = when.now_ms,
                    .reply = &e->reply,
                    .max_reply_size = SIZE_MAX,
                    .reads = true,
                    .cold = &e->colds->cold};
        const size_t before = e->reply.len;
        const uint32_t found = series_outbox_collect(&c);
        if (c.lacks) /* some samples are only in object storage; a later call reports these updates */
            e->reply.len = before;
        else
            notes += found;
        store_failed(e, c.fatal);
    }
    *p = e->reply.buf;
    *n = e->reply.len;
    return notes;
}
