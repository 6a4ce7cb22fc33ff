/* seal.c: see seal.h. */
#include "groups/seal.h"

#include "clients/progress.h"
#include "engine/disturb.h"
#include "groups/log/batch.h"
#include "groups/queues/forward.h"
#include "groups/log/log_tail.h"
#include "groups/refusal.h"
#include "groups/local/txn.h"

#define PROPOSED_BYTES_MAX 33554432 /* with one more append, this stays below what Raft accepts uncommitted */

/* Whether the group's log ends with a split entry that is not yet applied. No entry may be appended until it is. */
static bool awaits_split(const group *g) { return g->splitting && g->flying && g->flying_last->splits; }

/* Whether the group has proposed so much that further batches must wait. All nodes together may admit more. */
static bool awaits_commits(const nd_engine *e, const group *g)
{
    size_t size = 0;
    for (const batch *b = g->flying; b && e->gathered_bytes > PROPOSED_BYTES_MAX; b = b->next)
        size += b->entry.len;
    return size > PROPOSED_BYTES_MAX;
}

nd_wal_rec *nd_engine_sealed_records(nd_engine *e) { return e->recs; }

/* Rotates the list of groups with pending writes, if `first` is still at its head. This keeps the other groups from
 * starving, because only the head is sure to get an entry into the next log append. */
static void rotate_pending_groups(list *groups, uint32_t first)
{
    if (groups->n < 2 || groups->v[0] != first)
        return;
    memmove(groups->v, groups->v + 1, (groups->n - 1) * sizeof first);
    groups->v[groups->n - 1] = first;
}

/* Requeues the commands of batches from an earlier term, so that they are checked again: another leader may have let a
 * transaction lock their keys in the meantime. */
static void requeue_old_term_batches(nd_engine *e, group *g)
{
    if (!g->sealed || !g->sealed->term || (g->sealed->term == g->term && !DISTURBS("batch-returns")))
        return;
    batches_requeue_for_leader(e, batches_detach_unproposed(g));
    e->went_on = true;
}

/* Takes batches from every group that has pending writes, until the log append reaches its size limit. */
int nd_engine_seal_batches(nd_engine *e, uint64_t stamp, uint64_t seed, uint64_t now_us, uint32_t alone)
{
    size_t total = 0;
    e->waits.backlog.sealed_ms = progress_now_ms(e);
    uint32_t n = txns_are_queued(e) ? txns_add_to_log_append(e, stamp, seed, alone, &total) : 0, kept = 0;
    uint32_t first = e->open_groups.n ? e->open_groups.v[0] : 0;
    for (uint32_t i = 0; i < e->open_groups.n; i++) {
        uint32_t number = e->open_groups.v[i];
        group *g = &e->groups[number];
        if (__builtin_expect(txns_block_group(e, number) || awaits_split(g) || awaits_commits(e, g), 0)) {
            e->open_groups.v[kept++] = number;
            continue;
        }
        if (g->open && g->open->commands > 0 && !g->sealed)
            seal_open_batch(g);
        if (g->shared)
            requeue_old_term_batches(e, g);
        batch *b = g->sealed;
        while (b && n < ND_GROUPS_MAX && (n == 0 || total + b->entry.len <= 2 * ND_BATCH_BYTES_MAX)) {
            e->rec_batches[n] = b;
            batch_build_log_record(e, n, stamp, seed + n);
            n++;
            total += b->entry.len;
            b = b->splits ? NULL : b->next;
        }
        if (b || g->open || g->splitting)
            e->open_groups.v[kept++] = number;
        else
            g->listed = false;
    }
    e->open_groups.n = kept;
    rotate_pending_groups(&e->open_groups, first);
    e->recs_n = n;
    if (e->went_on)
        forward_dispatch_all(e);
    if (n) {
        e->m->batches += n;
        e->m->batch_bytes += total;
    }
    return (int)n;
}

int nd_engine_sealed_needs_space(nd_engine *e)
{
    for (uint32_t i = 0; i < e->recs_n; i++)
        if (e->rec_batches[i]->needs_space)
            return 1;
    return 0;
}

/* Removes a batch from the front of its group's queue of batches that wait to be proposed. */
static void dequeue_sealed(nd_engine *e, batch *b)
{
    group *g = &e->groups[b->group];
    if (b->is_part)
        return; /* a batch that holds transactions is never in that queue */
    ND_ASSERT(g->sealed == b);
    g->sealed = b->next;
    b->next = NULL;
}

uint32_t nd_engine_on_batches_proposed(nd_engine *e, uint32_t n)
{
    ND_ASSERT(n == e->recs_n);
    uint32_t refused = 0;
    for (uint32_t i = 0; i < n; i++) {
        batch *b = e->rec_batches[i];
        group *g = &e->groups[b->group];
        dequeue_sealed(e, b);
        if (e->recs[i].index == 0) {
            uint64_t text = e->recs[i].term;
            ND_ASSERT(text < ND_TEXTS && !b->joined);
            if (text == ND_TEXT_HALTED)
                e->m->halted_refusals += b->commands;
            else
                e->m->overload_refusals += b->commands;
            refused++;
            if (text != ND_TEXT_DEPOSED || !g->shared) {
                refuse_batch(e, b, text == ND_TEXT_HALTED && g->halted ? g->halted : e->texts[text]);
                continue;
            }
            g->away.declined = true;
            if (b->is_part)
                txns_forward_to_new_leader(e, b);
            else
                forward_requeue_batch(e, b, NOT_LEADER);
            batch_recycle(e, b);
            continue;
        }
        b->index = e->recs[i].index;
        b->term = e->recs[i].term;
        g->moved_ms = g->flying ? g->moved_ms : progress_now_ms(e);
        if (g->flying)
            g->flying_last->next = b;
        else
            g->flying = b;
        g->flying_last = b;
        if (g->shared)
            log_tail_add_proposed(e, g, b);
        nd_hist_add(&e->m->batch_commands, b->commands);
    }
    e->recs_n = 0;
    for (uint32_t i = 0; i < n && e->shared_n; i++) {
        group *g = &e->groups[e->recs[i].group];
        if (g->away.declined) /* the later batches would be declined too */
            batches_requeue_for_leader(e, batches_detach_unproposed(g));
        forward_dispatch(e, g);
    }
    return refused;
}

void nd_engine_refuse_sealed(nd_engine *e, uint32_t text)
{
    for (uint32_t i = 0; i < e->recs_n; i++) {
        batch *b = e->rec_batches[i];
        dequeue_sealed(e, b);
        e->m->overload_refusals += b->commands;
        refuse_batch(e, b, e->texts[text]);
    }
    e->recs_n = 0;
}

/* ---- progress ---- */

static void renew_batches(nd_engine *e, batch *b, uint64_t moved_ms)
{
    for (; b; b = b->next) {
        b->has_stalled = batch_is_stalled(e, b);
        if (!progress_restart_wait(e, &b->start_ms, moved_ms))
            continue;
        txns_send_progress(e, b->txns);
        for (uint32_t i = 0; i < b->n_ops; i++)
            progress_send(e, &b->ops[i].to, PROGRESS_MADE);
    }
}

void batches_report_progress(nd_engine *e)
{
    for (const group *g = e->groups; g < e->groups + e->groups_n; g++) {
        const uint64_t moved_ms = batches_moved_ms(e, g);
        renew_batches(e, g->flying, moved_ms);
        renew_batches(e, g->sealed, moved_ms);
        renew_batches(e, g->open, moved_ms);
    }
}
