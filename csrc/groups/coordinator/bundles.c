/* bundles.c: see bundles.h.
 *
 * A bundle is a bundle_head, and for each step: u16 participant, u16 vShard, and its arguments, each after its u32 length.
 * A lock has the terms, watches and reads of nd.claim. A slice or release has the members' counts and the commands.
 * A group step has PART_GROUP_STEP in its participant, and the last two arguments of its command.
 */
#include "groups/coordinator/bundles.h"

#include "base/num.h"
#include "clients/conn.h"
#include "engine/entry.h"
#include "groups/queues/parking.h"
#include "groups/txn/commit_record.h"
#include "groups/txn/coordinator_state.h"
#include "groups/upcalls.h"

#define BUNDLE_BYTES 49000 /* a bundle is cut here, so that it fits a usual message between workers */
#define STEP_HEADER 4
#define LOCK_ARGS 3
#define SLICE_ARGS 2
#define GROUP_ARGS 2

static_assert((ND_DUE_FREE + 1) * ND_WORKERS_MAX <= PART_MASK, "a bundle's dest has its kind of step and its worker");

/* ---- at the coordinator ---- */

static void end_bundle(outgoing_bundles *out)
{
    if (!out->head.size)
        return;
    memcpy(out->all.p + out->all.len - out->head.size, &out->head, sizeof out->head);
    out->head.size = 0;
}

static void add_step(nd_engine *e, const dist_txn *s, enum nd_due what, uint32_t part, const nd_arg *args, uint32_t n)
{
    const uint16_t vshard = s->parts[part & ~PART_GROUP_STEP].vshard;
    const uint32_t worker = nd_routing_table_lookup(e->page, vshard).here - 1u;
    outgoing_bundles *out = &e->coordinator->bundles[worker < e->cfg.workers ? worker : e->cfg.self];
    const size_t size = STEP_HEADER + args_bytes(args, n);
    if (out->head.what != what || nd_tx_cmp(&out->head.tx, &s->tx) != 0 || out->head.size + size > BUNDLE_BYTES)
        end_bundle(out);
    if (!out->head.size) {
        out->head = (bundle_head){.size = sizeof out->head,
                                  .id = s->id,
                                  .tx = s->tx,
                                  .time_ms = s->time_ms,
                                  .what = (uint8_t)what,
                                  .resp = s->to.resp,
                                  .lacks_time = s->lacks_time};
        bytes_add(&out->all, &out->head, sizeof out->head);
    }
    uint8_t *p = bytes_reserve(&out->all, size);
    put16(p, (uint16_t)part);
    put16(p + 2, vshard);
    args_put(p + STEP_HEADER, args, n);
    out->all.len += size;
    out->head.size += (uint32_t)size;
}

void bundles_add_lock(nd_engine *e, const dist_txn *s, uint32_t part, const nd_arg *terms)
{
    const participant *p = &s->parts[part];
    add_step(e, s, ND_DUE_LOCK, part, (nd_arg[]){*terms, bytes_view(&p->watches), bytes_view(&p->reads)}, LOCK_ARGS);
}

void bundles_add_slice(nd_engine *e, const dist_txn *s, const nd_due_step *step)
{
    const participant *p = &s->parts[step->part];
    const nd_arg none = text_arg("");
    const nd_arg args[SLICE_ARGS] = {s->lacks_time && p->counts.len ? p->counts : none,
                                     step->what == ND_DUE_SLICE ? p->slice : none};
    add_step(e, s, step->what, step->part, args, SLICE_ARGS);
}

void bundles_add_group_step(nd_engine *e, const dist_txn *s, const nd_due_step *step, const nd_arg args[GROUP_ARGS])
{
    add_step(e, s, step->what, step->part | PART_GROUP_STEP, args, GROUP_ARGS);
}

static void send_bundles_to(nd_engine *e, uint32_t worker)
{
    const nd_cmdrow *row = e->coordinator->bundle_row;
    outgoing_bundles *out = &e->coordinator->bundles[worker];
    bundle_head head;
    end_bundle(out);
    for (const uint8_t *p = out->all.p; p < out->all.p + out->all.len; p += head.size) {
        memcpy(&head, p, sizeof head);
        const dest to = {.conn = CONN_CALL | head.id,
                         .gen = e->life,
                         .seq = call_seq((uint32_t)head.tx.count, ASK_BUNDLE, head.what * ND_WORKERS_MAX + worker),
                         .src = SRC_LOCAL,
                         .resp = head.resp,
                         .patient = true};
        const nd_arg argv[2] = {command_name_arg(row), {p, head.size}};
        const vshard_request bundle = {row, get16(p + sizeof head + 2), 2, argv, &to};
        if (worker == e->cfg.self)
            bundles_submit_steps(e, &bundle);
        else
            e->coordinator->forward(e, worker, &bundle);
    }
    scratch_clear(&out->all);
}

void bundles_send(nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (e->coordinator->bundles[w].all.len)
            send_bundles_to(e, w);
}

void bundles_free(nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        free(e->coordinator->bundles[w].all.p);
    free(e->coordinator->timed_slice.p);
    free(e->coordinator->joined_steps.p);
    free(e->coordinator->joined_counts.p);
}

/* ---- at the receiving worker ---- */

static const uint8_t *take_args(const uint8_t *p, nd_arg *args, uint32_t n)
{
    for (uint32_t i = 0; i < n; p += 4 + args[i++].len)
        args[i] = (nd_arg){p + 4, get32(p)};
    return p;
}

/* Returns the slice with the command that gives it the batch's time. It is valid until the next call. */
static nd_arg prefix_time(nd_engine *e, uint16_t vshard, const nd_arg *time, const nd_arg args[SLICE_ARGS])
{
    bytes *slice = &e->coordinator->timed_slice;
    slice->len = 0;
    memcpy(slice_append_time(e, slice, vshard, time, args[0].len), args[0].ptr, args[0].len);
    bytes_add(slice, args[1].ptr, args[1].len);
    return bytes_view(slice);
}

/* Each completes the command that begins with the transaction in argv[1], and returns the end of its step at `p`. */
static const uint8_t *take_vshard_step(nd_engine *e, const bundle_head *head, const uint8_t *p, vshard_request *step,
                                       nd_arg *argv)
{
    const bool locks = head->what == ND_DUE_LOCK;
    char text[ND_I64_CHARS];
    step->row = locks ? e->lock_row : e->slice_row;
    step->argc = locks ? 2 + LOCK_ARGS : 3;
    p = take_args(p, argv + 2, locks ? LOCK_ARGS : SLICE_ARGS);
    if (!locks && head->lacks_time && argv[3].len) {
        const nd_arg time = {(const uint8_t *)text, (uint32_t)nd_print_i64(text, head->time_ms)};
        argv[2] = prefix_time(e, (uint16_t)step->vshard, &time, argv + 2);
    } else if (!locks) {
        argv[2] = argv[3];
    }
    return p;
}

static const uint8_t *take_group_step(const nd_engine *e, const bundle_head *head, const uint8_t *p,
                                      vshard_request *step, nd_arg *argv)
{
    const bool locks = head->what == ND_DUE_LOCK;
    step->row = locks ? e->group_locks_row : e->group_slices_row;
    step->argc = (locks ? 2 : 3) + GROUP_ARGS;
    if (!locks)
        argv[2] = (nd_arg){(const uint8_t *)&head->time_ms, head->lacks_time ? sizeof head->time_ms : 0};
    return take_args(p, argv + step->argc - GROUP_ARGS, GROUP_ARGS);
}

void bundles_submit_steps(nd_engine *e, const vshard_request *bundle)
{
    bundle_head head;
    const uint8_t *p = bundle->argv[1].ptr, *end = p + bundle->argv[1].len;
    memcpy(&head, p, sizeof head);
    nd_arg argv[2 + LOCK_ARGS] = {{0}, {(const uint8_t *)&head.tx, ND_TX_BYTES}};
    dest to = *bundle->to;
    for (p += sizeof head; p < end && !e->fatal;) {
        vshard_request step = {.vshard = get16(p + 2), .argv = argv, .to = &to};
        to.seq = call_seq((uint32_t)head.tx.count, head.what, get16(p));
        if (get16(p) & PART_GROUP_STEP)
            p = take_group_step(e, &head, p + STEP_HEADER, &step, argv);
        else
            p = take_vshard_step(e, &head, p + STEP_HEADER, &step, argv);
        argv[0] = command_name_arg(step.row);
        if (step.vshard < e->vshard_first || step.vshard > e->vshard_last) /* the sender's routes were stale */
            deliver_error(e, &to, e->texts[ND_TEXT_TRYAGAIN]);
        else if (!parking_delays_command(e, &step, NULL, NULL))
            submit(e, &step, NULL);
    }
    scratch_clear(&e->coordinator->timed_slice);
}
