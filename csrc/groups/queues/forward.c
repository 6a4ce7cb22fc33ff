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
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/queues/deferred.h"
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
    return is_write(k) && !k->is_step ? e->last_tag : 0;
}

static void send_command(nd_engine *e, group *g, remote *r, forward_cmd *k)
{
    ND_ASSERT(k->state == FORWARD_QUEUED);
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
    forward_queue_set_state(&g->away, k, FORWARD_SENT);
    e->m->commands_forwarded++;
}

static void submit_locally(nd_engine *e, const vshard_request *req, origin *from)
{
    const uint64_t busy_ns = e->busy_ns;
    if (DELAYS(e, "leader-delays", req))
        return;
    if (req->row->flags & ND_CMD_TXN)
        dispatch_txn_request(e, req);
    else
        submit_as_leader(e, req, from);
    e->remote_ns += e->busy_ns - busy_ns;
}

static void submit_dequeued(nd_engine *e, forward_cmd *k)
{
    e->went_on = true;
    vshard_request req;
    nd_arg *argv = request_load(&k->req, &req);
    if (request_may_leave_queue(e, req.row, req.to))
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

/* Submits the queued commands locally, oldest first, now that this worker leads the group. */
static void submit_queued_locally(nd_engine *e, group *g)
{
    while (holds_leader_lease(g) && !e->fatal && !turn_time_exceeds_budget(e, e->remote_ns)) {
        forward_cmd *before = NULL, *k = g->away.first;
        for (; k && k->state != FORWARD_QUEUED; k = k->next)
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
        return NULL; /* it is handing over, and may keep the group */
    if (leader && leader->up)
        return takes_commands(leader) ? leader : NULL;
    if (!g->leader && !deadline_has_elapsed(e, &g->away.first->req.to, ASK_OTHERS_MS))
        return NULL; /* most likely no leader has been elected yet */
    for (uint32_t i = 0; i < e->remotes_n; i++) {
        remote *r = &e->remotes[(now_ms / ASK_OTHERS_MS + i) % e->remotes_n];
        if (takes_commands(r) && remote_owns_vshard(r, g->first))
            return r;
    }
    return NULL;
}

static forward_cmd *remove_command(nd_engine *e, group *g, forward_cmd *k)
{
    forward_cmd *before = NULL;
    for (forward_cmd *x = g->away.first; x != k; x = x->next)
        before = x;
    return forward_queue_remove(e, g, before, k);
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
 * its sender, because only that node knows whether the client still waits. */
static void abandon_commands(nd_engine *e, group *g, uint32_t member)
{
    away lost = {0};
    for (forward_cmd *k = g->away.first, *before = NULL, *next; k; k = next) {
        next = k->next;
        if (!is_abandoned(g, k, member)) {
            before = k;
            continue;
        }
        /* The failover gets a whole deadline, even if the old leader was slow before it failed. */
        deadline_renew(e, &k->req.to, progress_now_ms(e));
        if (is_guest(k) || (!k->tag && (is_write(k) || deadline_is_overdue(e, &k->req.to)))) {
            forward_queue_append(&lost, forward_queue_remove(e, g, before, k));
            continue;
        }
        if (k->tag)
            forward_queue_begin_doubt(&g->away, k);
        else
            forward_queue_return(e, g, k);
        before = k;
    }
    for (forward_cmd *k = lost.first, *next; k; k = next) {
        next = k->next;
        if (is_write(k) || !is_guest(k))
            deliver_error(e, &k->req.to, e->texts[is_write(k) ? ND_TEXT_UNKNOWN : ND_TEXT_DEPOSED]);
        else
            forward_reply_leadership_lost(e, &k->req.to);
        free(k);
    }
}

/* An election is progress for all commands, and ends the wait for another leader's replies. */
static void review_for_new_leader(nd_engine *e, group *g)
{
    g->away.reviewed = g->term;
    for (forward_cmd *k = g->away.first; k; k = k->next) {
        k->refused_ms = 0;
        deadline_renew(e, &k->req.to, progress_now_ms(e));
    }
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
    a->has_unasked = false;
    a->unsent = a->first;
}

/* ---- dispatching ---- */

static void send_queued_commands(nd_engine *e, group *g, remote *r)
{
    away *a = &g->away;
    for (forward_cmd *k = a->unsent, *next; k; k = next) {
        next = k->next;
        if (k->state != FORWARD_QUEUED)
            continue;
        if (split_outdates_command(g, k->req.row, &k->req.to)) {
            split_refuse_outdated_command(e, g, &remove_command(e, g, k)->req.to);
            free(k);
        } else if (is_write(k) && !k->is_step && deadline_is_overdue(e, &k->req.to)) {
            deliver_error(e, &remove_command(e, g, k)->req.to,
                          e->texts[ND_TEXT_TRYAGAIN]); /* this worker was stalled */
            free(k);
        } else {
            if (is_write(k) && !k->is_step) /* its leader gives it a whole deadline */
                deadline_renew(e, &k->req.to, progress_now_ms(e));
            send_command(e, g, r, k);
        }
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
    if (a->has_unasked)
        queue_questions(e, a);
    remote *r = a->unsent && !g->leads ? next_hop(e, g) : NULL;
    if (g->leads && !a->declined)
        submit_queued_locally(e, g);
    else if (r)
        send_queued_commands(e, g, r);
}

void forward_dispatch_all(nd_engine *e)
{
    for (group *g = e->groups; g < e->groups + e->groups_n; g++)
        if (g->away.unsent)
            forward_dispatch(e, g);
}

void forward_reset_time_budget(nd_engine *e)
{
    const bool was_spent = turn_time_exceeds_budget(e, e->remote_ns);
    e->remote_ns = 0;
    for (uint32_t i = 0; was_spent && i < e->groups_n; i++)
        forward_dispatch(e, &e->groups[(e->m->turns + i) % e->groups_n]);
}

static void append_unsent(away *a, forward_cmd *k)
{
    forward_queue_append(a, k);
    a->unsent = a->unsent ? a->unsent : k;
    a->guests |= is_guest(k);
}

void forward_enqueue(nd_engine *e, group *g, const vshard_request *req)
{
    forward_cmd *k = forward_queue_copy(e, req);
    if (!k)
        return;
    if (DISTURBS("forwarding-reorders")) {
        forward_queue_insert(&g->away, NULL, k);
        g->away.unsent = k;
        g->away.guests |= is_guest(k);
    } else {
        append_unsent(&g->away, k);
    }
    forward_dispatch(e, g);
}

void forward_enqueue_in_doubt(nd_engine *e, group *g, const vshard_request *req, const doubtful_write *write)
{
    if (backlog_refuses(e, args_bytes(req->argv, req->argc))) { /* OVERLOAD would say that it was not applied */
        deliver_error(e, req->to, e->texts[ND_TEXT_UNKNOWN]);
        return;
    }
    forward_cmd *k = forward_queue_copy(e, req);
    k->id = (uint32_t)write->tag;
    k->tag = write->tag;
    k->sent_us = write->sent_us;
    forward_queue_append(&g->away, k);
    forward_queue_begin_doubt(&g->away, k);
    forward_dispatch(e, g);
}

void forward_on_group_split(nd_engine *e, group *parent, group *child)
{
    reject_forwarded(e, parent);
    forward_cmd *k = parent->away.first, *next;
    parent->away = child->away = (away){.has_unasked = true};
    for (; k; k = next) {
        away *a = &vshard_group(e, k->req.vshard)->away;
        next = k->next;
        append_unsent(a, k);
        a->doubts += k->state == FORWARD_IN_DOUBT;
    }
}

void forward_to_new_leader(nd_engine *e, group *g, const vshard_request *req)
{
    if (req->to->src & SRC_REMOTE)
        forward_reply_leadership_lost(e, req->to);
    else if (req->to->patient)
        forward_enqueue(e, g, req);
    else
        deliver_error(e, req->to, e->texts[ND_TEXT_DEPOSED]);
}

static void requeue_command(nd_engine *e, const batch *b, const op *o)
{
    const vshard_request req = batch_request_of(e, b, o);
    forward_cmd *k = forward_queue_copy(e, &req);
    if (!k)
        return;
    MARK("batch-requeued");
    append_unsent(&vshard_group(e, o->vshard)->away, k); /* a split may have moved the vShard */
}

void forward_requeue_batch(nd_engine *e, const batch *b, enum forward_outcome outcome)
{
    for (const op *o = b->ops; o < b->ops + b->n_ops; o++) {
        release_pending_op(e, b, o);
        if (o->to.src & SRC_REMOTE)
            (outcome == NOT_LEADER ? forward_reply_not_leader : forward_reply_leadership_lost)(e, &o->to);
        else if (o->to.patient && !deadline_is_overdue(e, &o->to))
            requeue_command(e, b, o);
        else
            deliver_error(e, &o->to, e->texts[ND_TEXT_DEPOSED]);
    }
}

/* ---- the receiving worker: the leader or a relay ---- */

/* Relays a command to the leader, which the sender cannot reach. Returns false if this worker cannot reach the leader
 * either. */
static bool relay_to_leader(nd_engine *e, group *g, const remote *from, const vshard_request *req)
{
    away *a = &g->away;
    remote *leader = g->leader ? remote_find_or_add(e, g->leader) : NULL;
    if (!takes_commands(leader) || leader == from)
        return false;
    forward_cmd *k = forward_queue_copy(e, req);
    if (!k)
        return true;
    forward_queue_append(a, k);
    a->guests = true;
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
    if (!same_term || !g->leads || DISTURBS("leader-returns"))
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
