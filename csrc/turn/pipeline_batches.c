/* pipeline_batches.c: holds a shared connection's plain commands until their batch starts (clients/input_batching.h). */
#include "engine/disturb.h"
#include "turn/pipeline_impl.h"

void pipeline_note_conflict(conn *c)
{
    if (c->pipeline->busy_slots > 1 && !c->sidecar) /* the commands of one slot form batches by themselves */
        batching_count_conflict(&c->batching, c->head, c->tail);
}

/* Whether more plain commands may arrive and join the batch. */
static bool may_grow(const conn *c)
{
    return !c->pipeline->first && !c->solo && c->python == PY_NONE && !c->closing && !c->ended &&
           c->pipeline_bytes <= PIPELINE_BYTES_MAX / 4;
}

void pipeline_hold_or_start_batch(nd_engine *e, conn *c)
{
    pipeline *p = c->pipeline;
    input_batching *b = &c->batching;
    const batching_progress progress = {e->now_us, c->wrote_us, c->head, c->tail};
    const bool has_next_batch = batching_is_on(b) && c->pipeline_bytes && (b->end != c->tail || !b->started_us);
    const bool holds = has_next_batch && may_grow(c) && batching_holds(b, &progress);
    if (has_next_batch && !holds)
        batching_start_batch(b, &progress);
    if (holds == p->holds_batch)
        return;
    p->holds_batch = holds;
    p->batch_first = b->end;
    if (holds) {
        MARK("batch-held");
        list_push(&e->pipelines->holding, c->idx);
    } else {
        list_remove_value(&e->pipelines->holding, c->idx);
    }
}

uint64_t pipelines_resume_due_batches(nd_engine *e)
{
    const list *holding = &e->pipelines->holding;
    uint64_t next_us = 0;
    for (uint32_t i = 0; i < holding->n; i++) {
        conn *c = e->conns[holding->v[i]];
        const uint64_t until_us = c->batching.until_us;
        if (until_us <= e->now_us)
            conn_resume(e, c);
        else if (!next_us || until_us < next_us)
            next_us = until_us;
    }
    return next_us;
}
