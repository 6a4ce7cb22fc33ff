/* forward_replies.c: ends forwarded commands (forward.h) with their replies, their receipts or their deadlines. */
#include "base/clock.h"
#include "clients/progress.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/log/receipts.h"
#include "groups/queues/forward_queue.h"
#include "groups/rows/disk_damage.h"
#include "groups/upcalls.h"

#define CLOCK_SLACK 32 /* two hosts' clocks differ in rate by less than one part in so many */
#define REPLY_LOST "UNKNOWN this write was applied, but its reply was lost in a failover"

/* ---- replies ---- */

static void deliver_forwarded_reply(nd_engine *e, const forward_cmd *k, remote *from, const uint8_t *p, size_t n)
{
    if (from->begun.len) {
        bytes_add(&from->begun, p, n);
        deliver_reply(e, &k->req.to, from->begun.p, from->begun.len);
    } else {
        deliver_reply(e, &k->req.to, p, n);
    }
}

static void redirect_to_coordinator(nd_engine *e, forward_cmd *k, const nd_arg *found)
{
    vshard_request req;
    nd_arg *argv = request_load(&k->req, &req);
    deadline_renew(e, &k->req.to, progress_now_ms(e));
    if (deadline_is_overdue(e, &k->req.to))
        deliver_error(e, &k->req.to, e->texts[ND_TEXT_DEADLINE]);
    else
        coordinator_submit_returned(e, &req, found);
    free(argv);
    free(k);
}

static bool is_unknown_error(const nd_engine *e, const nd_arg *reply)
{
    const char *text = e->texts[ND_TEXT_UNKNOWN];
    return reply->len && reply->ptr[0] == '-' && reply->len == strlen(text) + 3 &&
           !memcmp(reply->ptr + 1, text, reply->len - 3);
}

/* Takes the reply to the command behind the queue's cursor. One in doubt may still get it from the old leader. */
static void take_reply(nd_engine *e, group *g, remote *from, forward_cmd *k, uint32_t outcome, const nd_arg *reply)
{
    away *a = &g->away;
    if (is_guest(k) && outcome != ANSWERED) { /* this worker only relayed the command */
        forward_queue_remove(e, g, a->cursor, k);
        forward_reply_with_outcome(e, &k->req.to, outcome, reply->ptr, reply->len);
        free(k);
    } else if (outcome == NOT_LEADER || outcome == LEADS_NO_MORE) {
        a->refused = k->term > a->refused ? k->term : a->refused;
        if (!k->refused_ms || outcome == LEADS_NO_MORE)
            k->refused_ms = progress_now_ms(e);
        forward_queue_return(e, g, k);
    } else if (outcome == NEEDS_COORDINATOR) {
        redirect_to_coordinator(e, forward_queue_remove(e, g, a->cursor, k), reply);
    } else if (k->tag && !is_guest(k) && !from->begun.len && is_unknown_error(e, reply)) {
        if (k->state == FORWARD_SENT)
            forward_queue_begin_doubt(a, k);
    } else {
        if (reply->len && reply->ptr[0] != '-') {
            from->answered_id = k->id;
            from->answered_ms = progress_now_ms(e);
        }
        deliver_forwarded_reply(e, forward_queue_remove(e, g, a->cursor, k), from, reply->ptr, reply->len);
        free(k);
    }
}

bool forward_handle_reply(nd_engine *e, remote *from, const uint8_t *p, size_t n, size_t *at)
{
    const uint8_t *q = p + *at;
    if (n - *at < REPLY_PREFIX || n - *at - REPLY_PREFIX < get32(q + 12) || get32(q + 4) >= ND_VSHARDS)
        return false;
    const nd_arg reply = {q + REPLY_PREFIX, get32(q + 12)};
    const uint32_t outcome = get32(q + 8);
    *at += REPLY_PREFIX + reply.len;
    if (outcome == TO_BE_CONTINUED) {
        bytes_add(&from->begun, reply.ptr, reply.len);
        return true;
    }
    group *g = vshard_group(e, get32(q + 4));
    away *a = &g->away;
    forward_cmd *k = forward_queue_find_sent(a, get32(q)); /* NULL if its client has had an error, as at its deadline */
    if (k && outcome == ANSWERED && !from->begun.len && is_progress_notice(reply.ptr, reply.len)) {
        k->refused_ms = 0;
        progress_send(e, &k->req.to, reply.ptr[0]);
    } else if (k) {
        take_reply(e, g, from, k, outcome, &reply);
    }
    remote_drop_partial_reply(from);
    if (k && (a->unsent || a->has_unasked))
        forward_dispatch(e, g);
    return true;
}

/* Whether the receipts that an answer speaks of began before the write was sent. The age counts until now, as the answer
 * may have been under way for long. */
static bool proves_not_applied(const forward_cmd *k, const nd_arg *answer)
{
    const uint64_t age_us = nd_clock_us() - k->sent_us;
    return answer->len == 9 && answer->ptr[0] == RECEIPT_NONE && age_us + age_us / CLOCK_SLACK < get64(answer->ptr + 1);
}

static void reply_from_receipt(nd_engine *e, forward_cmd *k, const nd_arg *answer)
{
    const uint8_t form = answer->ptr[0];
    const nd_arg kept = {answer->ptr + 1, answer->len - 1};
    if (form == RECEIPT_REPLY) {
        e->m->doubts_applied++;
        deliver_reply(e, &k->req.to, kept.ptr, kept.len);
    } else if (form == RECEIPT_RESULTS && (k->req.row == e->exec_row || k->req.row == e->spread_row)) {
        vshard_request req;
        nd_arg *argv = request_load(&k->req, &req);
        e->m->doubts_applied++;
        shares_reply_from_results(e, &req, answer);
        free(argv);
    } else {
        e->m->doubts_unknown++;
        deliver_error(e, &k->req.to, form == RECEIPT_NONE ? e->texts[ND_TEXT_UNKNOWN] : REPLY_LOST);
    }
    free(k);
}

void forward_take_answer(nd_engine *e, const dest *to, const uint8_t *p, size_t n)
{
    group *g = vshard_group(e, call_attempt(to));
    away *a = &g->away;
    forward_cmd *k = forward_queue_find_sent(a, (to->conn & ~CONN_CALL) | call_participant_index(to) << 31);
    const nd_arg answer = {p, (uint32_t)n};
    if (!k || k->state != FORWARD_IN_DOUBT)
        return;
    if (is_progress_notice(p, n)) {
        progress_send(e, &k->req.to, p[0]);
        return;
    }
    if (!n || p[0] == '-') { /* the next tick asks again */
        k->has_question = false;
        return;
    }
    if (proves_not_applied(k, &answer)) {
        e->m->doubts_resent++;
        forward_queue_return(e, g, k);
    } else {
        reply_from_receipt(e, forward_queue_remove(e, g, a->cursor, k), &answer);
    }
    e->went_on = true;
    forward_dispatch(e, g);
}

/* ---- deadlines ---- */

static void fail_command(nd_engine *e, group *g, forward_cmd *before, forward_cmd *k, const char *text)
{
    forward_queue_remove(e, g, before, k);
    deliver_error(e, &k->req.to, text);
    free(k);
}

/* Sending a write restarts its deadline, so that alone would never end the search for a leader. */
static bool has_been_refused_for(const nd_engine *e, const group *g, const forward_cmd *k, uint32_t ms)
{
    if (k->state != FORWARD_QUEUED || !k->refused_ms)
        return false;
    const uint64_t since_ms = k->refused_ms > g->away.moved_ms ? k->refused_ms : g->away.moved_ms;
    return remotes_moved_ms(e, g->first, since_ms) + ms <= progress_now_ms(e);
}

/* Returns the first command that has waited for wait_ms, or NULL, and sets *before to its predecessor. */
static forward_cmd *first_overdue_command(const nd_engine *e, const group *g, uint32_t wait_ms, forward_cmd **before)
{
    forward_cmd *k = g->away.first;
    for (*before = NULL; k; *before = k, k = k->next)
        if (deadline_has_elapsed(e, &k->req.to, wait_ms) || has_been_refused_for(e, g, k, wait_ms))
            break;
    return k;
}

/* Returns when the command last came closer to its reply. */
static uint64_t command_moved_ms(nd_engine *e, const group *g, const forward_cmd *k)
{
    const remote *r = k->state == FORWARD_SENT ? remote_find_or_add(e, k->member) : NULL;
    if (r) { /* the lane delivers in order, so the answer to an earlier command counts, but not that to a later one */
        const bool follows = (int32_t)(k->id - r->answered_id) > 0;
        return follows && r->answered_ms > r->moved_ms ? r->answered_ms : r->moved_ms;
    }
    return remotes_moved_ms(e, g->first, g->away.moved_ms);
}

static void report_progress(nd_engine *e, const group *g, uint32_t now_ms)
{
    for (forward_cmd *k = g->away.first; k; k = k->next) {
        /* A grace period ends with the term, as its leader may be gone. */
        if (k->term != g->term && !deadline_has_elapsed(e, &k->req.to, 0))
            renewals_record(&e->renewals, &k->req.to, now_ms);
        deadline_renew(e, &k->req.to, command_moved_ms(e, g, k));
    }
}

void forward_time_out_commands(nd_engine *e, uint32_t now_ms)
{
    /* Fail waiting commands a little before the client's own worker would time them out. */
    uint32_t wait_ms = e->waits.timeouts.forward_ms;
    for (uint32_t i = 0; i < e->groups_n && e->shared_n; i++) {
        group *g = &e->groups[i];
        report_progress(e, g, now_ms);
        for (forward_cmd *before, *k; (k = first_overdue_command(e, g, wait_ms, &before));) {
            const uint32_t kind = k->state == FORWARD_QUEUED ? ND_TEXT_CLUSTERDOWN
                                  : is_write(k)              ? ND_TEXT_UNKNOWN
                                                             : ND_TEXT_DEADLINE;
            fail_command(e, g, before, k, kind == ND_TEXT_CLUSTERDOWN ? group_down_text(e, g) : e->texts[kind]);
        }
        g->away.refused = 0; /* retry a leader that refused: after a failed handover it keeps its term */
        g->away.declined = false;
        g->away.has_unasked = g->away.doubts != 0;
        forward_dispatch(e, g);
    }
}
