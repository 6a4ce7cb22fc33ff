/* reads.c: see reads.h. */
#include "groups/txn/reads.h"

#include "base/clock.h"
#include "engine/entry.h"
#include "groups/queues/lock_table.h"
#include "groups/txn/locks.h"
#include "groups/txn/txn_progress.h"
#include "groups/upcalls.h"

#define GROUPED_ARGS_MAX 256 /* bounds the rows that one request reads, or waits for */

bool reads_may_group_by_worker(nd_engine *e, const txn_request *ask)
{
    command c;
    size_t at = 0;
    return !e->shared_n && ask->single && next_command(e, ask, &at, &c) && is_split_across_vshards(&c) &&
           c.argc <= GROUPED_ARGS_MAX;
}

void send_optimistic_reads(nd_engine *e, dist_txn *s, uint32_t what)
{
    ND_ASSERT(!s->writes && !s->ask.watches.len && !dist_txn_is_sequenced(s));
    ND_ASSERT(s->left == 0 && s->tries < OPTIMISTIC_TRIES);
    const nd_cmdrow *row = s->by_worker ? e->worker_read_row : e->optimistic_read_row;
    uint8_t buffer[HOW_BYTES];
    const uint32_t id = s->id, n = s->n;
    if (what == ASK_OPTIMISTIC_READ)
        validation_begin(&s->validation, !e->shared_n,
                         e->shared_n ? s->began_ms + s->id : nd_clock_ns(CLOCK_MONOTONIC));
    const nd_arg how = validation_encode(&s->validation, what == ASK_CHECK ? HOW_CHECKS : 0, 0, buffer);
    txn_progress_renew(e, &s->to, &s->began_ms, dist_txn_now(e));
    s->left = n;
    for (participant *p = s->parts; p < s->parts + n; p++) {
        p->awaited = true;
        if (what == ASK_OPTIMISTIC_READ)
            p->changes = e->locks->changes[p->vshard];
    }
    for (uint32_t i = 0; i < n && dist_txn_find(e, id) == s; i++) /* an error reply frees the transaction */
        participants_send_request(e, s, what, i, row, s->parts[i].vshard,
                                  (nd_arg[]){command_name_arg(row), how, bytes_view(&s->parts[i].reads)}, 3);
}

/* Submits an optimistic read again as a transaction that takes locks. */
static void read_under_locks(nd_engine *e, dist_txn *s)
{
    coordinator_submit_with_locks(e, &s->ask, false, &s->to);
    dist_txn_forget(e, s);
}

static void finish_read(nd_engine *e, dist_txn *s)
{
    if (s->kind != KIND_WORKSPACE) {
        participants_merge_replies(e, s);
        dist_txn_forget(e, s);
    } else if (dist_txn_read_fetched_values(e, s)) {
        dist_txn_forget(e, s);
    } else {
        read_under_locks(e, s);
    }
}

/* Stores the results of a read, or compares a check with them. Returns false if the attempt has failed. */
static bool take_reply(dist_txn *s, participant *p, uint32_t what, const uint8_t *answer, size_t n)
{
    if (n == 1 && answer[0] == LOCK_BUSY)
        return false;
    ND_ASSERT(n >= OPTIMISTIC_READ_BYTES);
    if (what == ASK_CHECK)
        return validation_check_agrees(&p->seen, answer);
    p->seen = validation_record_read(&s->validation, answer);
    participant_results(p, answer + OPTIMISTIC_READ_BYTES, n - OPTIMISTIC_READ_BYTES);
    return true;
}

void on_optimistic_read(nd_engine *e, dist_txn *s, uint32_t what, participant *p, const uint8_t *answer, size_t n)
{
    if (!take_reply(s, p, what, answer, n))
        s->conflict = CONFLICT_READ;
    if (s->left)
        return;
    if (what == ASK_OPTIMISTIC_READ && s->conflict == CONFLICT_NONE && s->n > 1 &&
        validation_needs_checks(&s->validation)) {
        send_optimistic_reads(e, s, ASK_CHECK);
    } else if (s->conflict == CONFLICT_NONE) {
        finish_read(e, s);
    } else {
        s->conflict = CONFLICT_NONE;
        if (s->by_worker)
            participants_regroup_by_vshard(e, s);
        if (++s->tries < OPTIMISTIC_TRIES)
            send_optimistic_reads(e, s, ASK_OPTIMISTIC_READ);
        else
            read_under_locks(e, s);
    }
}
