/* forward.c: see forward.h.
 *
 * Messages (any number of items, little-endian, unaligned):
 *
 *   COMMANDS  u32 id, u16 vShard, u16 number of vShards that splits took from the group, u64 term, u16 command id,
 *             u8 RESP version, u8 1 = relay to the leader, u32 argc, argc × {u32 length, bytes}
 *   REPLIES   see remote_reply.h
 *   MESSAGES  published messages, in the format used between the workers of one node (pubsub.c)
 */
#include "groups/queues/forward.h"

#include "base/slot.h"
#include "channels/pubsub.h"
#include "clients/progress.h"
#include "clients/turn_time.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/requests/request.h"
#include "groups/rows/disk_damage.h"
#include "groups/rows/run.h"
#include "groups/upcalls.h"

#define ASK_OTHERS_MS 250 /* after this long without a known leader, commands are relayed through other members */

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

/* ---- the sending worker ---- */

static void send_command(nd_engine *e, group *g, remote *r, forward_cmd *k)
{
    ND_ASSERT(!k->sent);
    uint8_t *q = outgoing_reserve(&r->commands, FORWARD_PREFIX_BYTES + 4 + k->req.n);
    put32(q, k->id);
    put32(q + 4, k->req.vshard | g->narrowed << 16);
    put64(q + 8, g->term);
    put16(q + 16, k->req.row->id);
    q[18] = k->req.to.resp;
    q[19] = r->member != g->leader;
    put32(q + FORWARD_PREFIX_BYTES, k->req.argc);
    memcpy(q + FORWARD_PREFIX_BYTES + 4, k->req.args, k->req.n);
    k->sent = true;
    k->member = r->member;
    k->overtook_in = 0;
    g->away.sent++;
    e->m->commands_forwarded++;
}

static void append_to_queue(away *a, forward_cmd *k)
{
    if (a->last)
        a->last->next = k;
    else
        a->first = k;
    a->last = k;
}

static forward_cmd *dequeue_command(nd_engine *e, group *g, forward_cmd *before, forward_cmd *k)
{
    if (before)
        before->next = k->next;
    else
        g->away.first = k->next;
    if (g->away.last == k)
        g->away.last = before;
    if (g->away.unsent == k)
        g->away.unsent = k->next;
    if (g->away.returned == k)
        g->away.returned = before;
    if (g->away.notified == k)
        g->away.notified = NULL;
    g->away.sent -= k->sent;
    request_uncount(e, &k->req);
    return k;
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

/* Submits the queued commands locally, oldest first, now that this worker leads the group. */
static void submit_queued_locally(nd_engine *e, group *g)
{
    while (g->away.first && holds_leader_lease(g) && !e->fatal && !turn_time_exceeds_budget(e, e->remote_ns)) {
        if (waits_for_checkpoint(e, g->away.first->req.row, &g->away.first->req.to)) {
            g->away.moved_ms = e->waits.backlog.drained_ms;
            return;
        }
        g->away.moved_ms = progress_now_ms(e);
        submit_dequeued(e, dequeue_command(e, g, NULL, g->away.first));
    }
}

/* Rejects the unsent commands that came from other nodes, so that their senders look for the leader again. */
static void reject_forwarded(nd_engine *e, group *g)
{
    forward_cmd *before = NULL, *next;
    g->away.guests = false;
    for (forward_cmd *k = g->away.first; k; k = next) {
        next = k->next;
        if (k->req.to.src & SRC_REMOTE && !k->sent) {
            dequeue_command(e, g, before, k);
            forward_reply_not_leader(e, &k->req.to);
            free(k);
        } else {
            g->away.guests |= (k->req.to.src & SRC_REMOTE) != 0;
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
    dequeue_command(e, g, before, k);
    split_refuse_outdated_command(e, g, &k->req.to);
    free(k);
}

/* Whether new commands must wait for the replies to those sent before a split or a change of leader. After a split,
 * they need not wait for transactions that the same coordinator has reported as progressing, which may take minutes. */
static bool awaits_earlier_replies(const nd_engine *e, const group *g)
{
    const away *a = &g->away;
    if (!a->sent || (a->term == g->term && a->leader == g->leader))
        return false;
    if (a->term != 0 || a->leader != g->leader)
        return true;
    for (const forward_cmd *k = a->first; k; k = k->next)
        if (k->sent && !(k->is_slow && k->req.row == e->spread_row))
            return true;
    return false;
}

/* A client's optimistic read is a step too, but may rely on its place behind that client's writes. */
static bool may_overtake(const nd_engine *e, const forward_cmd *k)
{
    return is_transaction_step(e, k->req.row, &k->req.to) && locks_request_needs_no_order(e, k->req.row, k->req.args);
}

static void send_steps_ahead(nd_engine *e, group *g)
{
    remote *leader = g->leader && g->term > g->away.refused ? remote_find_or_add(e, g->leader) : NULL;
    if (!takes_commands(leader))
        return;
    g->away.has_no_steps = true;
    for (forward_cmd *k = g->away.unsent; k; k = k->next)
        if (!k->sent && may_overtake(e, k)) {
            send_command(e, g, leader, k);
            k->overtook_in = g->term;
        }
}

static void submit_steps_ahead(nd_engine *e, group *g)
{
    if (g->away.declined || !holds_leader_lease(g))
        return;
    g->away.has_no_steps = true;
    away steps = {0}; /* submitting one may change the group's queue */
    for (forward_cmd *k = g->away.first, *before = NULL, *next; k; k = next) {
        next = k->next;
        if (k->sent || !may_overtake(e, k)) {
            before = k;
            continue;
        }
        dequeue_command(e, g, before, k)->next = NULL;
        append_to_queue(&steps, k);
    }
    for (forward_cmd *k = steps.first, *next; k; k = next) {
        next = k->next;
        submit_dequeued(e, k);
    }
}

/* Makes the current leader the queue's receiver, if only steps that were sent to it are still unanswered. */
static bool try_switch_to_leader(group *g)
{
    if (!g->leader)
        return false;
    for (const forward_cmd *k = g->away.first; k; k = k->next)
        if (k->sent && k->overtook_in != g->term)
            return false;
    g->away.term = g->term;
    g->away.leader = g->away.member = g->leader;
    return true;
}

void forward_dispatch(nd_engine *e, group *g)
{
    away *a = &g->away;
    if (a->guests && !g->leads)
        reject_forwarded(e, g);
    if (!a->first)
        return;
    if (awaits_earlier_replies(e, g) && !try_switch_to_leader(g)) {
        if (!a->has_no_steps)
            (g->leads ? submit_steps_ahead : send_steps_ahead)(e, g);
        return;
    }
    if (g->open || g->sealed)
        return; /* unproposed writes may be older than the queued commands, so they must go to the log first */
    if (g->leads) {
        if (!a->declined)
            submit_queued_locally(e, g);
        return;
    }
    remote *r = a->unsent ? next_hop(e, g) : NULL;
    if (!r || (a->sent && a->member != r->member))
        return;
    const bool has_new_leader = g->leader && (a->term != g->term || a->leader != g->leader);
    a->term = g->term;
    a->leader = g->leader;
    a->member = r->member;
    for (forward_cmd *k = a->unsent, *next; k; k = next) {
        next = k->next;
        if (has_new_leader)
            progress_renew(e, &k->req.to, &k->start_ms, progress_now_ms(e));
        if (!k->sent && split_outdates_command(g, k->req.row, &k->req.to))
            refuse_command_outdated_by_split(e, g, k);
        else if (!k->sent)
            send_command(e, g, r, k);
    }
    a->unsent = NULL;
}

void forward_reset_time_budget(nd_engine *e)
{
    const bool was_spent = turn_time_exceeds_budget(e, e->remote_ns);
    e->remote_ns = 0;
    for (uint32_t i = 0; was_spent && i < e->groups_n; i++)
        forward_dispatch(e, &e->groups[(e->m->turns + i) % e->groups_n]);
}

/* Returns a copy of the command for the queue. If memory is short, replies with an overload error and returns NULL. */
static forward_cmd *copy_command(nd_engine *e, const vshard_request *req)
{
    forward_cmd *k = request_store(e, req, offsetof(forward_cmd, req));
    if (k) {
        k->id = ++e->remote_id;
        k->start_ms = (uint32_t)progress_now_ms(e);
    }
    return k;
}

void forward_enqueue(nd_engine *e, group *g, const vshard_request *req)
{
    forward_cmd *k = copy_command(e, req);
    if (!k)
        return;
    append_to_queue(&g->away, k);
    if (!g->away.unsent)
        g->away.unsent = k;
    g->away.guests |= (req->to->src & SRC_REMOTE) != 0;
    g->away.has_no_steps &= !may_overtake(e, k);
    forward_dispatch(e, g);
}

void forward_on_group_split(nd_engine *e, group *parent, group *child)
{
    reject_forwarded(e, parent);
    forward_cmd *k = parent->away.first, *next;
    /* Reset both forwarding queues. Their term becomes 0, which no leader has, so neither queue sends more commands
     * until those in flight have their replies. */
    parent->away = child->away = (away){.member = parent->away.member, .leader = parent->away.leader};
    for (; k; k = next) {
        away *a = &vshard_group(e, k->req.vshard)->away;
        next = k->next;
        k->next = NULL;
        k->overtook_in = 0;
        append_to_queue(a, k);
        a->unsent = a->first;
        a->sent += k->sent;
        a->guests |= (k->req.to.src & SRC_REMOTE) != 0;
    }
}

static bool is_same_client(const dest *a, const dest *b)
{
    return a->src == b->src && a->conn == b->conn && a->gen == b->gen;
}

/* Whether a later command of the same client has been sent and may have run, and either of the two is a write. A retry
 * of k would then reorder them visibly. */
static bool retry_would_reorder(const forward_cmd *k)
{
    for (const forward_cmd *later = k->next; later; later = later->next)
        if (later->sent && is_same_client(&later->req.to, &k->req.to) &&
            ((k->req.row->flags | later->req.row->flags) & ND_CMD_WRITE))
            return true;
    return false;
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
    forward_cmd *before = g->away.returned, *rest = before ? before->next : g->away.first;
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
            k = copy_command(e, &req);
        else
            deliver_error(e, &o->to, text);
        if (!k)
            continue;
        k->start_ms = b->start_ms;
        k->next = rest;
        if (before)
            before->next = k;
        else
            g->away.first = k;
        if (!rest)
            g->away.last = k;
        before = k;
    }
    g->away.returned = before;
    g->away.unsent = g->away.first;
}

static void deliver_forwarded_reply(nd_engine *e, const forward_cmd *k, remote *from, const uint8_t *p, size_t n)
{
    if (from->begun.len) {
        bytes_add(&from->begun, p, n);
        deliver_reply(e, &k->req.to, from->begun.p, from->begun.len);
    } else {
        deliver_reply(e, &k->req.to, p, n);
    }
}

/* Returns the sent command with this id, or NULL. The search begins behind *before, or at the start if that is NULL, and
 * leaves the command's predecessor there. */
static forward_cmd *find_sent_command(const group *g, uint32_t id, forward_cmd **before)
{
    forward_cmd *k = *before ? (*before)->next : g->away.first;
    for (; k && (k->id != id || !k->sent); k = k->next)
        *before = k;
    return k;
}

static void relay_progress_notice(nd_engine *e, group *g, uint32_t id, uint8_t notice)
{
    forward_cmd *k = find_sent_command(g, id, &g->away.notified); /* notices mostly come in the queue's order */
    if (!k)
        k = find_sent_command(g, id, &(forward_cmd *){NULL});
    g->away.notified = k;
    if (!k)
        return;
    k->start_ms = (uint32_t)progress_start_ms(e, notice);
    k->is_slow |= notice == PROGRESS_SLOW;
    progress_send(e, &k->req.to, notice);
}

static void redirect_to_coordinator(nd_engine *e, forward_cmd *k, const nd_arg *found)
{
    vshard_request req;
    nd_arg *argv = request_load(&k->req, &req);
    progress_renew(e, &k->req.to, &k->start_ms, progress_now_ms(e));
    if (progress_is_overdue(e, &k->req.to, k->start_ms))
        deliver_error(e, &k->req.to, e->texts[ND_TEXT_DEADLINE]);
    else
        coordinator_submit_returned(e, &req, found);
    free(argv);
    free(k);
}

bool forward_handle_reply(nd_engine *e, remote *from, const uint8_t *p, size_t n, size_t *at)
{
    const uint8_t *q = p + *at;
    if (n - *at < REPLY_PREFIX || n - *at - REPLY_PREFIX < get32(q + 12) || get32(q + 4) >= ND_VSHARDS)
        return false;
    *at += REPLY_PREFIX + get32(q + 12);
    if (get32(q + 8) == TO_BE_CONTINUED) {
        bytes_add(&from->begun, q + REPLY_PREFIX, get32(q + 12));
        return true;
    }
    group *g = vshard_group(e, get32(q + 4));
    const uint32_t outcome = get32(q + 8);
    if (outcome == ANSWERED && !from->begun.len && is_progress_notice(q + REPLY_PREFIX, get32(q + 12))) {
        relay_progress_notice(e, g, get32(q), q[REPLY_PREFIX]);
        return true;
    }
    forward_cmd *before = NULL, *k = find_sent_command(g, get32(q), &before);
    if (!k) { /* the client has already received an error, for example at its deadline */
        remote_drop_partial_reply(from);
        return true;
    }
    if (k->req.to.src & SRC_REMOTE && outcome != ANSWERED) { /* this worker only relayed the command */
        dequeue_command(e, g, before, k);
        forward_reply_with_outcome(e, &k->req.to, outcome, q + REPLY_PREFIX, get32(q + 12));
        free(k);
    } else if (outcome == NOT_LEADER || (outcome == LEADS_NO_MORE && !retry_would_reorder(k))) {
        k->sent = false;
        g->away.sent--;
        g->away.unsent = g->away.first;
        g->away.refused = k->overtook_in ? k->overtook_in : g->away.term;
        g->away.has_no_steps &= !may_overtake(e, k);
    } else if (outcome == NEEDS_COORDINATOR) {
        redirect_to_coordinator(e, dequeue_command(e, g, before, k), &(nd_arg){q + REPLY_PREFIX, get32(q + 12)});
    } else {
        if (get32(q + 12) && q[REPLY_PREFIX] != '-') {
            from->answered_id = k->id;
            from->answered_ms = progress_now_ms(e);
        }
        dequeue_command(e, g, before, k);
        deliver_forwarded_reply(e, k, from, q + REPLY_PREFIX, get32(q + 12));
        free(k);
    }
    remote_drop_partial_reply(from);
    if (g->away.sent == 0 || g->away.term != g->term)
        forward_dispatch(e, g);
    return true;
}

static void fail_command(nd_engine *e, group *g, forward_cmd *before, forward_cmd *k, const char *text)
{
    dequeue_command(e, g, before, k);
    deliver_error(e, &k->req.to, text);
    free(k);
}

/* Returns the first command that has waited for wait_ms, or NULL, and sets *before to its predecessor. */
static forward_cmd *first_overdue_command(const group *g, uint32_t now_ms, uint32_t wait_ms, forward_cmd **before)
{
    forward_cmd *k = g->away.first;
    for (*before = NULL; k && !timeout_has_elapsed(k->start_ms, now_ms, wait_ms); k = k->next)
        *before = k;
    return k;
}

/* Returns when the command last came closer to its reply. `r` has the group's commands that were sent, or is NULL. */
static uint64_t command_moved_ms(const nd_engine *e, const group *g, const remote *r, const forward_cmd *k)
{
    if (r) { /* the lane delivers in order, so the answer to an earlier command counts, but not that to a later one */
        const bool follows = (int32_t)(k->id - r->answered_id) > 0;
        return follows && r->answered_ms > r->moved_ms ? r->answered_ms : r->moved_ms;
    }
    if (g->leads && (g->open || g->sealed)) /* see forward_dispatch */
        return batches_moved_ms(e, g);
    return remotes_moved_ms(e, g->first, g->away.moved_ms);
}

static void report_progress(nd_engine *e, const group *g, uint32_t now_ms)
{
    const remote *r = g->away.sent ? remote_find_or_add(e, g->away.member) : NULL;
    for (forward_cmd *k = g->away.first; k; k = k->next) {
        /* A grace period ends with the term, as the new leader's commands wait for those sent to the old one. */
        if (g->away.term != g->term && !timeout_has_elapsed(k->start_ms, now_ms, 0))
            k->start_ms = now_ms;
        progress_renew(e, &k->req.to, &k->start_ms, command_moved_ms(e, g, r, k));
    }
}

void forward_time_out_commands(nd_engine *e, uint32_t now_ms)
{
    /* Fail waiting commands a little before the client's own worker would time them out. */
    uint32_t wait_ms = e->waits.timeouts.forward_ms;
    for (uint32_t i = 0; i < e->groups_n && e->shared_n; i++) {
        group *g = &e->groups[i];
        report_progress(e, g, now_ms);
        for (forward_cmd *before, *k; (k = first_overdue_command(g, now_ms, wait_ms, &before));) {
            uint32_t kind = !k->sent                           ? ND_TEXT_CLUSTERDOWN
                            : k->req.row->flags & ND_CMD_WRITE ? ND_TEXT_UNKNOWN
                                                               : ND_TEXT_DEADLINE;
            fail_command(e, g, before, k, kind == ND_TEXT_CLUSTERDOWN ? group_down_text(e, g) : e->texts[kind]);
        }
        g->away.refused = 0; /* retry a leader that refused: after a failed handover it keeps its term */
        g->away.declined = g->away.has_no_steps = false;
        forward_dispatch(e, g);
    }
}

/* ---- the receiving worker: the leader or a relay ---- */

/* Relays a command to the leader, which the sender cannot reach. Returns false if this worker cannot reach the leader
 * either, or if the command could overtake others in this worker's forwarding queue. */
static bool relay_to_leader(nd_engine *e, group *g, const remote *from, const vshard_request *req)
{
    away *a = &g->away;
    remote *leader = g->leader ? remote_find_or_add(e, g->leader) : NULL;
    bool waits = a->unsent || (a->sent && (a->term != g->term || a->member != g->leader));
    if (!takes_commands(leader) || leader == from || waits)
        return false;
    forward_cmd *k = copy_command(e, req);
    if (!k)
        return true;
    append_to_queue(a, k);
    a->guests = true;
    a->term = g->term;
    a->leader = a->member = g->leader;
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
    if (same_term && !g->leads && prefix[19] && relay_to_leader(e, g, r, &req))
        return;
    if (!same_term || !g->leads)
        forward_reply_not_leader(e, &to);
    else if (g->away.first || !g->lease_us || turn_time_exceeds_budget(e, e->remote_ns) ||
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

/* Fails or requeues the commands in flight on a peer connection that broke. A write may or may not have run, and gets
 * UNKNOWN. A read is retried, unless a later write of its client has been sent. */
static void fail_in_flight(nd_engine *e, group *g, uint32_t member)
{
    forward_cmd *before = NULL, *next;
    for (forward_cmd *k = g->away.first; k; k = next) {
        next = k->next;
        if (!k->sent || k->member != member) {
            before = k;
            continue;
        }
        if (k->req.row->flags & ND_CMD_WRITE) {
            fail_command(e, g, before, k, e->texts[ND_TEXT_UNKNOWN]);
            continue;
        }
        /* Return a relayed command to its sender, because only that node knows the client's later commands. */
        if (k->req.to.src & SRC_REMOTE) {
            dequeue_command(e, g, before, k);
            forward_reply_leadership_lost(e, &k->req.to);
            free(k);
            continue;
        }
        if (retry_would_reorder(k)) {
            fail_command(e, g, before, k, e->texts[ND_TEXT_DEPOSED]);
            continue;
        }
        g->away.sent--;
        k->sent = false;
        before = k;
    }
    g->away.unsent = g->away.first;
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
        if (!up && g->away.sent)
            fail_in_flight(e, g, member);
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
            if (k->sent && k->member == member)
                return 1;
    return 0;
}

void forward_free(nd_engine *e)
{
    for (uint32_t i = 0; i < e->groups_n; i++)
        while (e->groups[i].away.first)
            free(dequeue_command(e, &e->groups[i], NULL, e->groups[i].away.first));
}
