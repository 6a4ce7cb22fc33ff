/* forward.c: see forward.h.
 *
 * Messages (any number of items, little-endian, unaligned):
 *
 *   COMMANDS  u32 id, u16 vShard, u16 number of vShards that splits took from the group, u64 term, u16 command id,
 *             u8 RESP version, u8 flags, u64 tag if FORWARD_TAGGED is set, u32 argc, argc × {u32 length, bytes}
 *   REPLIES   see remote_reply.h
 *   MESSAGES  published messages, in the format used between the workers of one node (pubsub.c)
 */
#include "groups/queues/forward.h"

#include <sys/random.h>

#include "base/clock.h"
#include "base/slot.h"
#include "channels/pubsub.h"
#include "clients/backpressure.h"
#include "clients/progress.h"
#include "clients/turn_time.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/queues/forward_queue.h"
#include "groups/queues/questions.h"
#include "groups/requests/request.h"
#include "groups/rows/run.h"
#include "groups/upcalls.h"

#define ASK_OTHERS_MS 250 /* after this long without a known leader, commands are relayed through other members */

void forward_init(nd_engine *e)
{
    ND_ASSERT(getrandom(&e->last_tag, sizeof e->last_tag, 0) == sizeof e->last_tag);
    e->last_tag >>= 2; /* it never becomes 0, or a slice's tag */
}

const char *not_leader_error(nd_engine *e, const group *g, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                             bool tls, char text[MOVED_BYTES])
{
    uint32_t begin = 0;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &begin);
    uint32_t key = inner ? nd_cmdrow_nth_key_index(inner, argv + begin, argc - begin, 0) : 0;
    const node_address *leader = g->leader ? find_node_address(e, (g->leader - 1) / ND_WORKERS_MAX + 1) : NULL;
    if (!leader || !key)
        return e->texts[ND_TEXT_CLUSTERDOWN];
    const nd_arg *name = &argv[begin + key];
    format_moved_error(leader, (g->leader - 1) % ND_WORKERS_MAX, tls, nd_slot_of(name->ptr, name->len), text,
                       MOVED_BYTES);
    return text;
}

void split_refuse_outdated_command(nd_engine *e, const group *g, const dest *to)
{
    char text[24];
    snprintf(text, sizeof text, "SPLIT %u", g->last + 1);
    if (to->src & SRC_REMOTE)
        forward_reply_not_leader(e, to);
    else
        deliver_error(e, to, text);
}

/* ---- sending ---- */

static uint64_t tag_for_sending(const nd_engine *e, const forward_cmd *k)
{
    if (is_guest(k))
        return k->req.to.tag;
    return is_write(k) && !k->is_step && e->level >= ND_LEVEL_RECEIPTS ? e->last_tag : 0;
}

static void send_command(nd_engine *e, group *g, remote *r, forward_cmd *k)
{
    ND_ASSERT(k->state == FORWARD_QUEUED);
    origin *from = is_guest(k) ? NULL : find_client_origin(e, &k->req.to);
    if (has_batched_command(from, k->req.vshard))
        from->is_overtaken = true;
    k->id = (uint32_t)++e->last_tag;
    k->tag = tag_for_sending(e, k);
    k->sent_us = k->tag ? nd_clock_us() : 0;
    k->member = r->member;
    k->leader = g->leader;
    k->term = g->term;
    const size_t header = FORWARD_PREFIX_BYTES + (k->tag ? 8 : 0);
    uint8_t *q = outgoing_reserve(&r->commands, header + 4 + k->req.n);
    put32(q, k->id);
    put32(q + 4, k->req.vshard | g->narrowed << 16);
    put64(q + 8, g->term);
    put16(q + 16, k->req.row->id);
    q[18] = k->req.to.resp;
    q[19] = (r->member != g->leader ? FORWARD_RELAYED : 0) | (k->tag ? FORWARD_TAGGED : 0);
    if (k->tag)
        put64(q + FORWARD_PREFIX_BYTES, k->tag);
    put32(q + header, k->req.argc);
    memcpy(q + header + 4, k->req.args, k->req.n);
    forward_queue_set_state(e, &g->away, k, FORWARD_SENT);
    e->m->commands_forwarded++;
}

static void submit_locally(nd_engine *e, const vshard_request *req, origin *from)
{
    const uint64_t busy_ns = e->busy_ns;
    if (req->row->flags & ND_CMD_TXN)
        dispatch_txn_request(e, req);
    else
        submit_as_leader(e, req, from);
    e->remote_ns += e->busy_ns - busy_ns;
}

static void submit_dequeued(nd_engine *e, forward_cmd *k)
{
    e->went_on = true;
    progress_renew(e, &k->req.to, &k->start_ms, progress_now_ms(e));
    vshard_request req;
    nd_arg *argv = request_load(&k->req, &req);
    submit_locally(e, &req, find_client_origin(e, &k->req.to));
    free(argv);
    free(k);
}

/* Whether the leader keeps the command queued until a checkpoint has made room. Other nodes do not know that the store
 * is full, and so go on admitting writes. */
static bool waits_for_checkpoint(const nd_engine *e, const nd_cmdrow *row, const dest *to)
{
    return e->waits.backlog.store_overflows && (row->flags & ND_CMD_WRITE) && !is_transaction_step(e, row, to);
}

/* Whether the command may leave the queue. A distributed transaction in doubt may take long to finish, and holds back
 * only this node's other ones. */
static bool is_ready(const nd_engine *e, const away *a, const forward_cmd *k)
{
    return k->state == FORWARD_QUEUED && !(a->txn_doubts && k->req.row == e->spread_row && !is_guest(k));
}

/* Submits the queued commands locally, oldest first, now that this worker leads the group. */
static void submit_queued_locally(nd_engine *e, group *g)
{
    while (holds_leader_lease(g) && !e->fatal && !turn_time_exceeds_budget(e, e->remote_ns)) {
        forward_cmd *before = NULL, *k = g->away.first;
        for (; k && !is_ready(e, &g->away, k); k = k->next)
            before = k;
        if (!k)
            return;
        if (waits_for_checkpoint(e, k->req.row, &k->req.to)) {
            g->away.moved_ms = e->waits.backlog.drained_ms;
            return;
        }
        g->away.moved_ms = progress_now_ms(e);
        submit_dequeued(e, forward_queue_remove(e, g, before, k));
    }
}

/* Rejects the unsent commands that came from other nodes, so that their senders look for the leader again. */
static void reject_forwarded(nd_engine *e, group *g)
{
    forward_cmd *before = NULL, *next;
    g->away.guests = false;
    for (forward_cmd *k = g->away.first; k; k = next) {
        next = k->next;
        if (is_guest(k) && k->state == FORWARD_QUEUED) {
            forward_queue_remove(e, g, before, k);
            forward_reply_not_leader(e, &k->req.to);
            free(k);
        } else {
            g->away.guests |= is_guest(k);
            before = k;
        }
    }
}

static bool takes_commands(const remote *r) { return r && r->up && !r->leaving; }

/* Returns the member to send the group's commands to: its leader, or a member that may be able to relay them. Returns
 * NULL if there is none at present. */
static remote *next_hop(nd_engine *e, const group *g)
{
    uint32_t now_ms = (uint32_t)(e->now_us / 1000);
    remote *leader = g->leader ? remote_find_or_add(e, g->leader) : NULL;
    if (g->term <= g->away.refused)
        return NULL;
    if (g->leader && g->leader == e->member)
        return NULL; /* it is handing over; if that fails, it must have all its commands to run them in order */
    if (leader && leader->up)
        return takes_commands(leader) ? leader : NULL;
    if (!g->leader && now_ms - g->away.first->start_ms < ASK_OTHERS_MS)
        return NULL; /* most likely no leader has been elected yet */
    for (uint32_t i = 0; i < e->remotes_n; i++) {
        remote *r = &e->remotes[(now_ms / ASK_OTHERS_MS + i) % e->remotes_n];
        if (takes_commands(r) && remote_owns_vshard(r, g->first))
            return r;
    }
    return NULL;
}

static void refuse_command_outdated_by_split(nd_engine *e, group *g, forward_cmd *k)
{
    forward_cmd *before = NULL;
    for (forward_cmd *x = g->away.first; x != k; x = x->next)
        before = x;
    forward_queue_remove(e, g, before, k);
    split_refuse_outdated_command(e, g, &k->req.to);
    free(k);
}

/* Whether new commands must wait for the replies to those sent before a split, a refusal or a change of leader. They
 * need not wait for transactions that the same coordinator has reported as progressing, which may take minutes. */
static bool awaits_earlier_replies(const nd_engine *e, const group *g)
{
    const away *a = &g->away;
    if (!a->sent || (a->term == g->term && a->leader == g->leader))
        return false;
    if (a->term != 0 || a->leader != g->leader || g != e->groups)
        return true;
    for (const forward_cmd *k = a->first; k; k = k->next)
        if (k->state == FORWARD_SENT && !k->is_step && !(k->is_slow && k->req.row == e->spread_row))
            return true;
    return false;
}

static void send_steps_ahead(nd_engine *e, group *g)
{
    remote *r = g->away.unsent ? next_hop(e, g) : NULL;
    if (!r)
        return;
    g->away.has_no_steps = true;
    for (forward_cmd *k = g->away.unsent; k; k = k->next)
        if (k->state == FORWARD_QUEUED && k->is_step)
            send_command(e, g, r, k);
}

static bool is_queued_step(const forward_cmd *k) { return k->state == FORWARD_QUEUED && k->is_step; }
static bool is_queued_in_vain(const forward_cmd *k) { return k->state == FORWARD_QUEUED && k->is_refused; }

/* Removes the chosen commands, and returns them as a list. Answering or submitting one may change the group's queue. */
static forward_cmd *take_commands(nd_engine *e, group *g, bool (*is_chosen)(const forward_cmd *))
{
    away taken = {0};
    for (forward_cmd *k = g->away.first, *before = NULL, *next; k; k = next) {
        next = k->next;
        if (is_chosen(k))
            forward_queue_append(&taken, forward_queue_remove(e, g, before, k));
        else
            before = k;
    }
    return taken.first;
}

static void submit_steps_ahead(nd_engine *e, group *g)
{
    if (g->away.declined || !holds_leader_lease(g))
        return;
    g->away.has_no_steps = true;
    for (forward_cmd *k = take_commands(e, g, is_queued_step), *next; k; k = next) {
        next = k->next;
        submit_dequeued(e, k);
    }
}

static void fail_refused_commands(nd_engine *e, group *g)
{
    g->away.has_refused = false;
    for (forward_cmd *k = take_commands(e, g, is_queued_in_vain), *next; k; k = next) {
        next = k->next;
        deliver_error(e, &k->req.to, e->texts[ND_TEXT_DEPOSED]);
        free(k);
    }
}

/* ---- commands whose replies will not come ---- */

/* Whether the command's reply is no longer awaited from its receiver: the connection to that `member` has broken or, if
 * that is 0, the group has another leader. Without a receipt, only the old leader knows what became of a write. */
static bool is_abandoned(const group *g, const forward_cmd *k, uint32_t member)
{
    if (k->state != FORWARD_SENT)
        return false;
    if (member)
        return k->member == member;
    return k->term != g->term && k->leader != g->leader && (k->tag || k->is_step || !is_write(k));
}

/* A write with a tag is then in doubt, and any other gets UNKNOWN. A read is sent again. A relayed command goes back to
 * its sender, because only that node knows the client's later commands. */
static void abandon_commands(nd_engine *e, group *g, uint32_t member)
{
    away lost = {0};
    for (forward_cmd *k = g->away.first, *before = NULL, *next; k; k = next) {
        next = k->next;
        const bool is_lost = is_abandoned(g, k, member);
        if (is_lost) /* the failover gets a whole deadline, even if the old leader was slow before it failed */
            progress_renew(e, &k->req.to, &k->start_ms, progress_now_ms(e));
        if (is_lost && (is_guest(k) || (is_write(k) && !k->tag))) {
            forward_queue_append(&lost, forward_queue_remove_as_run(e, g, before, k));
            continue;
        }
        if (is_lost)
            (k->tag ? forward_queue_begin_doubt : forward_queue_return)(e, &g->away, k);
        before = k;
    }
    for (forward_cmd *k = lost.first, *next; k; k = next) {
        next = k->next;
        if (is_write(k))
            deliver_error(e, &k->req.to, e->texts[ND_TEXT_UNKNOWN]);
        else
            forward_reply_leadership_lost(e, &k->req.to);
        free(k);
    }
}

/* An election is progress for all commands, and ends the wait for another leader's replies. */
static void review_for_new_leader(nd_engine *e, group *g)
{
    g->away.reviewed = g->term;
    for (forward_cmd *k = g->away.first; k; k = k->next)
        progress_renew(e, &k->req.to, &k->start_ms, progress_now_ms(e));
    if (e->level >= ND_LEVEL_RECEIPTS)
        abandon_commands(e, g, 0);
}

/* Returns the question about a write in doubt. The write's id is the token of that call, and its top bit the part. */
static forward_cmd *new_question(nd_engine *e, const forward_cmd *k)
{
    uint8_t about[QUESTION_BYTES];
    put64(about, k->tag);
    put32(about + 8, (uint32_t)k->term);
    const nd_arg argv[2] = {command_name_arg(e->question_row), {about, sizeof about}};
    const dest to = {.conn = CONN_CALL | k->id,
                     .gen = e->life,
                     .seq = call_seq(k->req.vshard, ASK_RECEIPT, k->id >> 31),
                     .src = SRC_LOCAL,
                     .resp = 2,
                     .patient = true};
    return forward_queue_copy(e, &(vshard_request){e->question_row, k->req.vshard, 2, argv, &to});
}

static void queue_questions(nd_engine *e, away *a)
{
    for (forward_cmd *k = a->first, *before = NULL; k; before = k, k = k->next)
        if (k->state == FORWARD_IN_DOUBT && !k->has_question) {
            k->has_question = true;
            forward_queue_insert(a, before, new_question(e, k));
        }
    a->has_unasked = a->has_no_steps = false;
    a->unsent = a->first;
}

/* ---- dispatching ---- */

static void send_in_order(nd_engine *e, group *g, remote *r)
{
    away *a = &g->away;
    a->term = g->term;
    a->leader = g->leader;
    a->member = r->member;
    for (forward_cmd *k = a->unsent, *next; k; k = next) {
        next = k->next;
        if (!is_ready(e, a, k))
            continue;
        if (split_outdates_command(g, k->req.row, &k->req.to))
            refuse_command_outdated_by_split(e, g, k);
        else
            send_command(e, g, r, k);
    }
    a->unsent = NULL;
}

void forward_dispatch(nd_engine *e, group *g)
{
    away *a = &g->away;
    if (a->guests && !g->leads)
        reject_forwarded(e, g);
    if (!a->first)
        return;
    if (g->leader && a->reviewed != g->term)
        review_for_new_leader(e, g);
    if (a->has_refused)
        fail_refused_commands(e, g);
    if (a->has_unasked)
        queue_questions(e, a);
    remote *r = a->unsent && !g->leads ? next_hop(e, g) : NULL;
    if (a->doubts || awaits_earlier_replies(e, g) || (r && a->sent && a->member != r->member)) {
        if (!a->has_no_steps)
            (g->leads ? submit_steps_ahead : send_steps_ahead)(e, g);
        return;
    }
    if (g->open || g->sealed)
        return; /* unproposed writes may be older than the queued commands, so they must go to the log first */
    if (g->leads && !a->declined)
        submit_queued_locally(e, g);
    else if (r)
        send_in_order(e, g, r);
}

void forward_reset_time_budget(nd_engine *e)
{
    const bool was_spent = turn_time_exceeds_budget(e, e->remote_ns);
    e->remote_ns = 0;
    for (uint32_t i = 0; was_spent && i < e->groups_n; i++)
        forward_dispatch(e, &e->groups[(e->m->turns + i) % e->groups_n]);
}

void forward_enqueue(nd_engine *e, group *g, const vshard_request *req)
{
    forward_cmd *k = forward_queue_copy(e, req);
    if (!k)
        return;
    forward_queue_append(&g->away, k);
    if (!g->away.unsent)
        g->away.unsent = k;
    g->away.guests |= is_guest(k);
    g->away.has_no_steps &= !k->is_step;
    forward_dispatch(e, g);
}

void forward_enqueue_in_doubt(nd_engine *e, group *g, const vshard_request *req, const doubtful_write *write)
{
    if (backlog_refuses(e, args_bytes(req->argv, req->argc))) { /* OVERLOAD would say that it was not applied */
        deliver_error(e, req->to, e->texts[ND_TEXT_UNKNOWN]);
        return;
    }
    forward_cmd *k = forward_queue_copy(e, req);
    k->start_ms = write->start_ms;
    k->id = (uint32_t)write->tag;
    k->tag = write->tag;
    k->sent_us = write->sent_us;
    forward_queue_append(&g->away, k);
    forward_queue_begin_doubt(e, &g->away, k);
    forward_dispatch(e, g);
}

forward_cmd *forward_set_scripts_aside(nd_engine *e)
{
    away *a = &e->groups[0].away, aside = {0};
    forward_cmd *before = NULL;
    for (forward_cmd *k = a->first; k; k = k->next) /* none may pass a script that has been sent */
        before = k->script_client && k->state != FORWARD_QUEUED ? k : before;
    for (forward_cmd *k; (k = before ? before->next : a->first);) {
        if (!k->script_client) {
            before = k;
            continue;
        }
        forward_queue_unlink(e, a, before, k);
        forward_queue_append(&aside, k);
    }
    return aside.first;
}

void forward_restore_scripts(nd_engine *e, forward_cmd *first)
{
    away *a = &e->groups[0].away;
    if (!first)
        return;
    for (forward_cmd *k = first, *next; k; k = next) {
        next = k->next;
        forward_queue_append(a, k);
        a->has_refused |= k->is_refused;
    }
    a->unsent = a->first;
    forward_dispatch(e, e->groups);
}

away forward_set_newer_aside(group *g)
{
    away *a = &g->away;
    forward_cmd *before = a->returned;
    if (a->sent || a->steps_sent || a->doubts || a->txn_doubts)
        for (forward_cmd *k = before ? before : a->first; k; k = k->next)
            before = k->state == FORWARD_QUEUED ? before : k;
    forward_cmd **link = before ? &before->next : &a->first;
    away aside = *a;
    aside.first = *link;
    *link = a->cursor = NULL;
    a->last = before;
    a->unsent = a->unsent ? a->first : NULL;
    return aside;
}

void forward_restore_newer(group *g, const away *aside)
{
    away *a = &g->away;
    if (!aside->first)
        return;
    *(a->last ? &a->last->next : &a->first) = aside->first;
    a->last = aside->last;
    a->unsent = a->first;
    a->reviewed = aside->reviewed;
    a->guests |= aside->guests;
    a->has_refused |= aside->has_refused;
    a->has_no_steps &= aside->has_no_steps;
}

void forward_on_group_split(nd_engine *e, group *parent, group *child)
{
    reject_forwarded(e, parent);
    forward_cmd *k = parent->away.first, *next;
    /* Reset both forwarding queues. Their term becomes 0, which no leader has, so neither queue sends more commands
     * until those in flight have their replies. */
    parent->away = child->away =
        (away){.member = parent->away.member, .leader = parent->away.leader, .has_unasked = true, .has_refused = true};
    for (; k; k = next) {
        away *a = &vshard_group(e, k->req.vshard)->away;
        uint32_t *count = forward_queue_counter(e, a, k);
        next = k->next;
        forward_queue_append(a, k);
        a->unsent = a->first;
        a->guests |= is_guest(k);
        if (count)
            ++*count;
    }
}

void forward_to_new_leader(nd_engine *e, group *g, const vshard_request *req)
{
    const origin *from = find_client_origin(e, req->to);
    if (req->to->src & SRC_REMOTE)
        forward_reply_leadership_lost(e, req->to);
    else if (req->to->patient && !(from && from->pending))
        forward_enqueue(e, g, req);
    else
        deliver_error(e, req->to, e->texts[ND_TEXT_DEPOSED]);
}

void forward_requeue_batch(nd_engine *e, group *g, const batch *b, const char *text)
{
    forward_cmd *before = g->away.returned;
    bool in_order = g->away.sent == 0;
    for (uint32_t i = 0; i < b->n_ops; i++) {
        const op *o = &b->ops[i];
        const vshard_request req = batch_request_of(e, b, o);
        release_pending_op(e, o);
        if (o->to.src & SRC_REMOTE) {
            forward_reply_not_leader(e, &o->to);
            continue;
        }
        forward_cmd *k = NULL;
        if (in_order && o->to.patient && !progress_is_overdue(e, &o->to, b->start_ms))
            k = forward_queue_copy(e, &req);
        else
            deliver_error(e, &o->to, text);
        if (!k)
            continue;
        k->start_ms = b->start_ms;
        g->away.has_no_steps &= !k->is_step;
        forward_queue_insert(&g->away, before, k);
        before = k;
    }
    g->away.returned = before;
    g->away.unsent = g->away.first;
}

/* Returns a copy of an overwritten command for the queue, or answers it and returns NULL. */
static forward_cmd *copy_overwritten_command(nd_engine *e, const batch *b, const op *o)
{
    if (o->to.src & SRC_REMOTE) {
        forward_reply_leadership_lost(e, &o->to);
        return NULL;
    }
    const origin *from = find_client_origin(e, &o->to);
    const bool may_be_overtaken = from ? from->is_overtaken : o->is_counted; /* a closed connection leaves no record */
    if (may_be_overtaken || !o->to.patient || progress_is_overdue(e, &o->to, b->start_ms)) {
        deliver_error(e, &o->to, e->texts[ND_TEXT_DEPOSED]);
        return NULL;
    }
    const vshard_request req = batch_request_of(e, b, o);
    forward_cmd *k = forward_queue_copy(e, &req);
    if (k) {
        k->start_ms = b->start_ms;
        progress_renew(e, &o->to, &k->start_ms, progress_now_ms(e));
    }
    return k;
}

void forward_requeue_overwritten(nd_engine *e, const batch *first)
{
    away newest_first = {0};
    for (const batch *b = first; b; b = b->next)
        for (const op *o = b->ops; o < b->ops + b->n_ops; o++) {
            forward_cmd *k = copy_overwritten_command(e, b, o);
            release_pending_op(e, o);
            if (k)
                forward_queue_insert(&newest_first, NULL, k);
        }
    for (forward_cmd *k = newest_first.first, *next; k; k = next) {
        away *a = &vshard_group(e, k->req.vshard)->away; /* a split may have moved the vShard */
        next = k->next;
        forward_queue_insert(a, NULL, k);
        a->returned = a->returned ? a->returned : k;
        a->unsent = k;
        a->has_no_steps &= !k->is_step;
    }
    for (group *g = e->groups; g < e->groups + e->groups_n; g++)
        if (g->away.returned)
            forward_dispatch(e, g);
}

/* ---- the receiving worker: the leader or a relay ---- */

/* Relays a command to the leader, which the sender cannot reach. Returns false if this worker cannot reach the leader
 * either, or if it is no step and could overtake others in this worker's forwarding queue. */
static bool relay_to_leader(nd_engine *e, group *g, const remote *from, const vshard_request *req)
{
    away *a = &g->away;
    remote *leader = g->leader ? remote_find_or_add(e, g->leader) : NULL;
    const bool waits = a->unsent || (a->sent && (a->term != g->term || a->member != g->leader));
    if (!takes_commands(leader) || leader == from || (waits && !is_step(e, req)))
        return false;
    forward_cmd *k = forward_queue_copy(e, req);
    if (!k)
        return true;
    forward_queue_append(a, k);
    a->guests = true;
    if (!k->is_step) {
        a->term = g->term;
        a->leader = a->member = g->leader;
    }
    send_command(e, g, leader, k);
    return true;
}

void forward_serve_command(nd_engine *e, const vshard_request *received, const uint8_t *prefix)
{
    dest to = *received->to;
    vshard_request req = *received;
    req.to = &to;
    ND_ASSERT(to.src & SRC_REMOTE);
    remote *r = &e->remotes[to.src & ~SRC_REMOTE];
    if (r->origin.gen != to.gen)
        return; /* the connection broke during a wait for the disk, so the sender has failed or retried the command */
    group *g = replicated_group_of(e, req.vshard);
    bool same_term = g && g->term == get64(prefix + 8) && g->narrowed == get16(prefix + 6);
    if (same_term && req.row->flags & ND_CMD_GROUP_ALL)
        to.end = (uint16_t)(g->last + 1);
    if (same_term && !g->leads && prefix[19] & FORWARD_RELAYED && relay_to_leader(e, g, r, &req))
        return;
    if (!same_term || !g->leads)
        forward_reply_not_leader(e, &to);
    else if (g->away.first || g->away.declined || !g->lease_us || turn_time_exceeds_budget(e, e->remote_ns) ||
             waits_for_checkpoint(e, req.row, &to))
        forward_enqueue(e, g, &req);
    else
        submit_locally(e, &req, &r->origin);
}

/* ---- connections ---- */

int nd_engine_forwarding_resumed(nd_engine *e)
{
    bool did = e->went_on;
    e->went_on = false;
    return did;
}

void nd_engine_set_remote_vshards(nd_engine *e, uint32_t member, uint32_t first, uint32_t end)
{
    remote *r = remote_find_or_add(e, member);
    if (!r || (r->first == first && r->end == end))
        return;
    r->first = first;
    r->end = end;
    if (r->up)
        nd_engine_pubsub_link_changed(e, member, 1);
}

void nd_engine_set_remote_connected(nd_engine *e, uint32_t member, uint32_t up)
{
    remote *r = remote_find_or_add(e, member);
    if (!r)
        return;
    r->up = up != 0;
    r->leaving = false;
    if (!up) {
        remote_drop_partial_reply(r);
        outgoing_clear(&r->commands);
        outgoing_clear(&r->replies);
        outgoing_clear(&r->messages);
    }
    for (uint32_t i = 0; i < e->groups_n; i++) {
        group *g = &e->groups[i];
        if (!up)
            abandon_commands(e, g, member);
        forward_dispatch(e, g);
    }
}

void nd_engine_set_remote_leaving(nd_engine *e, uint32_t member)
{
    remote *r = remote_find_or_add(e, member);
    if (r)
        r->leaving = true;
}

int nd_engine_awaits_remote(nd_engine *e, uint32_t member)
{
    for (uint32_t i = 0; i < e->groups_n; i++)
        for (const forward_cmd *k = e->groups[i].away.first; k; k = k->next)
            if (k->state != FORWARD_QUEUED && k->member == member)
                return 1;
    return 0;
}

void forward_free(nd_engine *e)
{
    for (uint32_t i = 0; i < e->groups_n; i++)
        while (e->groups[i].away.first)
            free(forward_queue_remove(e, &e->groups[i], NULL, e->groups[i].away.first));
}
