/* bundles.c: see bundles.h.
 *
 * A bundle is a bundle_head, and for each step: u16 participant, u16 vShard, and its arguments, each after its u32 length.
 * A lock has the terms, watches and reads of nd.claim. A slice or release has the members' counts and the commands.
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

_Static_assert((ND_DUE_FREE + 1) * ND_WORKERS_MAX <= PART_MASK, "a bundle's dest has its kind of step and its worker");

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
    const uint16_t vshard = s->parts[part].vshard;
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

void bundles_submit_steps(nd_engine *e, const vshard_request *bundle)
{
    bundle_head head;
    char text[ND_I64_CHARS];
    const uint8_t *p = bundle->argv[1].ptr, *end = p + bundle->argv[1].len;
    memcpy(&head, p, sizeof head);
    const bool locks = head.what == ND_DUE_LOCK;
    const nd_cmdrow *row = locks ? e->lock_row : e->slice_row;
    const nd_arg time = {(const uint8_t *)text, (uint32_t)nd_print_i64(text, head.time_ms)};
    nd_arg argv[2 + LOCK_ARGS] = {command_name_arg(row), {(const uint8_t *)&head.tx, ND_TX_BYTES}};
    dest to = *bundle->to;
    for (p += sizeof head; p < end && !e->fatal;) {
        const vshard_request step = {row, get16(p + 2), locks ? 2 + LOCK_ARGS : 3, argv, &to};
        to.seq = call_seq((uint32_t)head.tx.count, head.what, get16(p));
        p = take_args(p + STEP_HEADER, argv + 2, locks ? LOCK_ARGS : SLICE_ARGS);
        if (!locks)
            argv[2] = head.lacks_time && argv[3].len ? prefix_time(e, (uint16_t)step.vshard, &time, argv + 2) : argv[3];
        if (step.vshard < e->vshard_first || step.vshard > e->vshard_last) /* the sender's routes were stale */
            deliver_error(e, &to, e->texts[ND_TEXT_TRYAGAIN]);
        else if (!parking_delays_command(e, &step, NULL, NULL))
            submit(e, &step, NULL);
    }
    scratch_clear(&e->coordinator->timed_slice);
}
