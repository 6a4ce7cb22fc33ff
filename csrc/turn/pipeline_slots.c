/* pipeline_slots.c: enforces that a connection has at most one request in flight for each key slot (pipeline.h).
 *
 * Every request gets the destination of its reply from occupy_slot, which asserts the rule. A connection without a
 * pipeline has at most one request in flight, whose reply slot names its key slot.
 */
#include "clients/progress.h"
#include "turn/front.h"
#include "turn/pipeline_impl.h"

#define SPARE_QUEUES_MAX 4096
#define SOME_SLOTS (ALL_SLOTS + 1) /* in place of a key slot, for a merged transaction of plain commands */

/* ---- the queues of the slots ---- */

slot_queue *slot_queue_find(const pipeline *p, uint32_t key_slot)
{
    slot_queue *q = p->buckets[key_slot % PIPELINE_BUCKETS];
    while (q && q->key_slot != key_slot)
        q = q->bucket_next;
    return q;
}

static slot_queue *allocate_queue(pipelines *all)
{
    slot_queue *q = all->spare_queues;
    if (!q) {
        q = malloc(sizeof *q);
        ND_ASSERT(q);
        return q;
    }
    all->spare_queues = q->bucket_next;
    all->spare_n--;
    return q;
}

static slot_queue *find_or_add_queue(nd_engine *e, pipeline *p, uint32_t key_slot, uint32_t seq)
{
    slot_queue *q = slot_queue_find(p, key_slot);
    if (q)
        return q;
    slot_queue **bucket = &p->buckets[key_slot % PIPELINE_BUCKETS];
    q = allocate_queue(e->pipelines);
    *q = (slot_queue){.bucket_next = *bucket,
                      .bucket_link = bucket,
                      .key_slot = key_slot,
                      .last_seq = seq,
                      .run_max = OPERATIONS_MAX};
    if (q->bucket_next)
        q->bucket_next->bucket_link = &q->bucket_next;
    return *bucket = q;
}

static void free_queue(nd_engine *e, slot_queue *q)
{
    *q->bucket_link = q->bucket_next;
    if (q->bucket_next)
        q->bucket_next->bucket_link = q->bucket_link;
    if (e->pipelines->spare_n == SPARE_QUEUES_MAX) {
        free(q);
        return;
    }
    q->bucket_next = e->pipelines->spare_queues;
    e->pipelines->spare_queues = q;
    e->pipelines->spare_n++;
}

static void set_ready(pipeline *p, slot_queue *q, bool is_ready)
{
    if (is_ready && !q->ready_link) {
        const bool precedes_held = p->holds_batch && !operation_is_held(p, q->first);
        q->ready_link = precedes_held ? &p->ready_first : p->ready_end;
        q->ready_next = *q->ready_link;
        *q->ready_link = q;
        *(q->ready_next ? &q->ready_next->ready_link : &p->ready_end) = &q->ready_next;
    } else if (!is_ready && q->ready_link) {
        *q->ready_link = q->ready_next;
        *(q->ready_next ? &q->ready_next->ready_link : &p->ready_end) = q->ready_link;
        q->ready_link = NULL;
    }
}

void slot_queue_update(nd_engine *e, pipeline *p, slot_queue *q)
{
    set_ready(p, q, !q->is_busy && q->first && !q->first->link);
    if (!q->is_busy && !q->first)
        free_queue(e, q);
}

void slot_queue_append(nd_engine *e, pipeline *p, uint32_t key_slot, operation *o)
{
    slot_queue *q = o->queue = find_or_add_queue(e, p, key_slot, o->seq);
    *(q->first ? &q->last->slot_next : &q->first) = o;
    q->last = o;
    slot_queue_update(e, p, q);
}

void slot_queue_remove(nd_engine *e, pipeline *p, operation *o)
{
    slot_queue *q = o->queue;
    operation *before = NULL;
    for (operation *earlier = q->first; earlier != o; earlier = earlier->slot_next)
        before = earlier;
    *(before ? &before->slot_next : &q->first) = o->slot_next;
    q->last = q->last == o ? before : q->last;
    slot_queue_update(e, p, q);
}

/* ---- the rule ---- */

static void mark_busy(pipeline *p, slot_queue *q, slot *s, uint32_t seq)
{
    ND_ASSERT(!q->is_busy && !seq_before(seq, q->last_seq));
    ND_ASSERT(!q->first || q->first->seq == seq);
    q->is_busy = true;
    q->last_seq = seq;
    q->follows_write = s->write;
    s->u.request.queue = q;
    p->busy_slots++;
    set_ready(p, q, false);
}

/* Makes reply slot `seq` that of a request in flight. `q` is NULL for several slots, and if there is no pipeline. */
static void occupy_slot(conn *c, uint32_t seq, uint32_t key_slot, slot_queue *q)
{
    pipeline *p = c->pipeline;
    slot *s = conn_slot_at(c, seq);
    const slot *oldest = conn_slot_at(c, c->head);
    ND_ASSERT(seq == c->head || (q && !(oldest->state == SLOT_PENDING && oldest->u.request.key_slot == ALL_SLOTS)));
    ND_ASSERT(key_slot != ALL_SLOTS || !p || !p->busy_slots);
    s->state = SLOT_PENDING;
    s->u.request.key_slot = (uint16_t)key_slot;
    s->u.request.queue = NULL;
    if (q)
        mark_busy(p, q, s, seq);
    if (!p)
        return;
    ND_ASSERT(!p->first || !seq_before(p->first->seq, seq));
    s->is_late = seq_before(seq + 1, p->sent_end);
    p->sent_end = s->is_late ? p->sent_end : seq + 1;
}

static dest request_destination(const nd_engine *e, const conn *c)
{
    dest to = front_reply_destination(e, c);
    deadline_begin(e, &to);
    return to;
}

dest pipeline_begin_request(nd_engine *e, conn *c, uint32_t key_slot, bool writes)
{
    const dest to = request_destination(e, c);
    const bool has_queue = c->pipeline && key_slot != ALL_SLOTS;
    conn_reserve_reply_slot(e, c, writes, 0);
    occupy_slot(c, to.seq, key_slot, has_queue ? find_or_add_queue(e, c->pipeline, key_slot, to.seq) : NULL);
    if (key_slot == ALL_SLOTS && !c->solo)
        c->solo = c->waiting ? SOLO_BLOCKS : SOLO_RUNS;
    return to;
}

/* A merged transaction of plain commands occupies their slots by leaving them at the front of their queues. */
static uint32_t slot_of_merged_commands(const pipeline *p)
{
    const operation *o = p->first;
    for (uint32_t i = 0; i < p->merged.n; i++, o = o->next)
        ND_ASSERT(!o->queue || (!o->queue->is_busy && o->queue->first->link));
    return p->merged.traits & TRAIT_ALL_SLOTS ? ALL_SLOTS : SOME_SLOTS;
}

dest pipeline_begin_queued_request(nd_engine *e, conn *c, const operation *o, slot_queue *q, bool writes)
{
    const pipeline *p = c->pipeline;
    slot *s = conn_slot_at(c, o->seq);
    dest to = request_destination(e, c);
    to.seq = o->seq;
    to.patient = o->patient;
    s->write = writes;
    occupy_slot(c, o->seq, q ? q->key_slot : p->merged.n ? slot_of_merged_commands(p) : ALL_SLOTS, q);
    s->start_ms = (uint32_t)(e->now_us / 1000);
    return to;
}

void pipeline_free_slot(nd_engine *e, conn *c, slot_queue *q)
{
    ND_ASSERT(q->is_busy);
    q->is_busy = false;
    c->pipeline->busy_slots--;
    slot_queue_update(e, c->pipeline, q);
}

/* ---- a connection's pipeline ---- */

pipeline *pipeline_of(nd_engine *e, conn *c)
{
    if (c->pipeline)
        return c->pipeline;
    pipeline *p = c->pipeline = calloc(1, sizeof *p);
    ND_ASSERT(p);
    p->end = &p->first;
    p->ready_end = &p->ready_first;
    p->exclusive_end = c->head;
    p->sent_end = c->tail;
    if (c->head != c->tail) {
        slot *s = conn_slot_at(c, c->head);
        ND_ASSERT(s->state == SLOT_PENDING && s->u.request.key_slot != ALL_SLOTS);
        mark_busy(p, find_or_add_queue(e, p, s->u.request.key_slot, c->head), s, c->head);
    }
    return p;
}

void pipeline_free(nd_engine *e, conn *c)
{
    pipeline *p = c->pipeline;
    if (!p)
        return;
    for (uint32_t seq = c->head; seq != c->tail; seq++) {
        const slot *s = conn_slot_at(c, seq);
        if (s->state == SLOT_PENDING && s->u.request.queue)
            pipeline_free_slot(e, c, s->u.request.queue);
    }
    for (operation *o; (o = p->ready_first ? p->ready_first->first : p->first);) {
        operation_remove(e, c, o);
        operation_free(e, o);
    }
    ND_ASSERT(!p->busy_slots && !c->pipeline_bytes);
    if (p->holds_batch)
        list_remove_value(&e->pipelines->holding, c->idx);
    free(p->reply.p);
    free(p);
    c->pipeline = NULL;
}

void pipelines_init(nd_engine *e)
{
    e->pipelines = calloc(1, sizeof *e->pipelines);
    ND_ASSERT(e->pipelines);
    nd_slab_init(&e->pipelines->operations);
}

void pipelines_free(nd_engine *e)
{
    pipelines *all = e->pipelines;
    while (all->spare_queues)
        free(allocate_queue(all));
    ND_ASSERT(all->operations.bytes_used == 0); /* the leak checker does not look into a slab */
    nd_slab_destroy(&all->operations);
    free(all->holding.v);
    free(all);
}
