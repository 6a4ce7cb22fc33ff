/* questions.c: see questions.h. */
#include "groups/queues/questions.h"

#include "clients/progress.h"
#include "commands/txn_records.h"
#include "groups/log/batch.h"
#include "groups/log/receipts.h"
#include "groups/queues/remote_reply.h"
#include "groups/rows/disk_damage.h"
#include "groups/rows/run.h"
#include "groups/upcalls.h"

/* A sender counts its tags up from a random number. Tags so close to each other are taken for those of one sender. */
#define SENDER_TAGS (1ull << 31)

typedef struct question {
    struct question *next;
    dest to;
    uint64_t tag;
    uint64_t term;    /* the group's, when the question came */
    uint64_t barrier; /* the number of the newest batch by then */
    uint32_t vshard;
} question;

typedef struct closed_tags { /* a sender's tags up to `last`, in one term of a group */
    uint64_t last;
    uint32_t group, term;
} closed_tags;

/* ---- closing tags ---- */

static bool is_among(const closed_tags *c, uint64_t tag) { return c->last - tag < SENDER_TAGS; }

static void close_tags(nd_engine *e, const closed_tags *more)
{
    question_list *all = e->questions;
    uint32_t kept = 0;
    for (uint32_t i = 0; i < all->closed_n; i++) {
        const closed_tags *c = &all->closed[i];
        const bool is_replaced = c->group == more->group && is_among(more, c->last);
        if (c->term == (uint32_t)e->groups[c->group].term && !is_replaced)
            all->closed[kept++] = *c;
    }
    all->closed_n = kept;
    for (uint32_t i = 0; i < kept; i++)
        if (all->closed[i].group == more->group && is_among(&all->closed[i], more->last))
            return;
    all->closed = realloc(all->closed, (kept + 1) * sizeof *all->closed);
    ND_ASSERT(all->closed);
    all->closed[all->closed_n++] = *more;
}

bool tag_is_open(const nd_engine *e, const dest *to)
{
    ND_ASSERT(to->src & SRC_REMOTE);
    const uint32_t number = group_number_of_vshard(e, to->seq);
    if (!e->groups[number].leads || (uint32_t)e->groups[number].term != to->term)
        return false;
    for (uint32_t i = 0; i < e->questions->closed_n; i++) {
        const closed_tags *c = &e->questions->closed[i];
        if (c->group == number && c->term == to->term && is_among(c, to->tag))
            return false;
    }
    return true;
}

/* ---- questions ---- */

bool questions_handle_request(nd_engine *e, const vshard_request *req)
{
    if (req->row != e->question_row)
        return false;
    question_list *all = e->questions;
    const uint32_t number = group_number_of_vshard(e, req->vshard);
    const closed_tags about = {get64(req->argv[1].ptr), number, get32(req->argv[1].ptr + 8)};
    const uint64_t term = e->groups[number].term;
    if (about.term == (uint32_t)term) /* otherwise the term keeps the write out of the log */
        close_tags(e, &about);
    question *q = malloc(sizeof *q);
    ND_ASSERT(q);
    *q = (question){NULL, *req->to, about.last, term, e->batches_n, req->vshard};
    deadline_begin(e, &q->to);
    *(all->first ? all->end : &all->first) = q;
    all->end = &q->next;
    e->pending++;
    return true;
}

static bool can_never_answer(const nd_engine *e, const question *q)
{
    const group *g = vshard_group(e, q->vshard);
    return !g->leads || g->term != q->term || g->halted || g->stopped_at || disk_damage_in_group(e, g) ||
           deadline_has_elapsed(e, &q->to, e->waits.timeouts.forget_ms);
}

static bool can_answer(nd_engine *e, question *q)
{
    const group *g = vshard_group(e, q->vshard);
    uint64_t moved_ms = 0;
    if (q->vshard == ND_COORDINATOR_VSHARD && commit_receipts_are_due(e, q->tag, &moved_ms)) {
        deadline_renew(e, &q->to, moved_ms);
        return false;
    }
    return !group_has_batch_up_to(g, q->barrier) && holds_leader_lease(g);
}

static void end_question(nd_engine *e, question *q)
{
    e->pending--;
    free(q);
}

static void refuse_question(nd_engine *e, question *q)
{
    if (q->to.src & SRC_REMOTE)
        forward_reply_not_leader(e, &q->to);
    else
        deliver_error(e, &q->to, e->texts[ND_TEXT_DEPOSED]);
    end_question(e, q);
}

static void send_answers(nd_engine *e, receipt_search *searches, uint32_t n)
{
    bytes answer = {0};
    receipts_find(e, searches, n);
    for (const receipt_search *s = searches; s < searches + n; s++) {
        question *q = s->owner;
        const uint8_t form = (uint8_t)s->found.form;
        const uint64_t complete_us = receipts_complete_for_us(e, s->vshard);
        answer.len = 0;
        bytes_add(&answer, &form, 1);
        if (s->found.form == RECEIPT_NONE)
            bytes_add(&answer, &complete_us, 8);
        else
            bytes_add(&answer, s->found.reply.ptr, s->found.reply.len);
        deliver_reply(e, &q->to, answer.p, answer.len);
        end_question(e, q);
    }
    free(answer.p);
}

void questions_answer(nd_engine *e)
{
    question_list *all = e->questions;
    if (__builtin_expect(!all->first, 1))
        return;
    bytes searches = {0};
    question *refused = NULL, **link = &all->first;
    for (question *q; (q = *link);) { /* replies come afterwards, as they may lead to further questions */
        if (can_never_answer(e, q)) {
            *link = q->next;
            q->next = refused;
            refused = q;
        } else if (can_answer(e, q)) {
            *link = q->next;
            bytes_add(&searches, &(receipt_search){{.tag = q->tag}, q->vshard, q}, sizeof(receipt_search));
        } else {
            link = &q->next;
        }
    }
    all->end = link;
    if (searches.len)
        send_answers(e, (receipt_search *)searches.p, (uint32_t)(searches.len / sizeof(receipt_search)));
    free(searches.p);
    for (question *next; refused; refused = next) {
        next = refused->next;
        refuse_question(e, refused);
    }
}

void questions_free(nd_engine *e)
{
    for (question *q = e->questions->first, *next; q; q = next) {
        next = q->next;
        free(q);
    }
    free(e->questions->closed);
}
