/* commit_receipts.c: see commit_receipts.h. */
#include "groups/txn/commit_receipts.h"

#include "base/clock.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "groups/log/trailer.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"
#include "groups/upcalls.h"

#define MEMBER_HEADER 15
#define SHARE_BYTES 6
#define ALL_COMMANDS UINT32_MAX   /* in a share of a transaction that is not in a batch */
#define LIST_BYTES_MAX (4u << 20) /* of a list with replies */
#define SETTLED_APPLIED 'a'
#define SETTLED_REVOKED 'x'

typedef struct listed_member {
    receipt receipt;
    nd_arg shares;
} listed_member;

typedef struct unsettled_txn {
    struct unsettled_txn *next;
    nd_tx tx;
    nd_arg list; /* its bytes follow */
} unsettled_txn;

/* ---- lists ---- */

/* Appends a member. Its reply is left out if it is large, or would take the list beyond `most` bytes. */
static void add_member(bytes *list, receipt r, const nd_arg *shares, size_t most)
{
    if (r.reply.len > LOGGED_REPLY_BYTES_MAX || (r.reply.len && list->len + r.reply.len > most))
        r = (receipt){.tag = r.tag, .form = RECEIPT_LOST};
    uint8_t *p = bytes_reserve(list, MEMBER_HEADER);
    put64(p, r.tag);
    p[8] = (uint8_t)r.form;
    put16(p + 9, (uint16_t)(shares->len / SHARE_BYTES));
    put32(p + 11, r.reply.len);
    list->len += MEMBER_HEADER;
    bytes_add(list, shares->ptr, shares->len);
    bytes_add(list, r.reply.ptr, r.reply.len);
}

static void add_share(bytes *shares, uint16_t vshard, uint32_t commands)
{
    bytes_add(shares, &vshard, 2);
    bytes_add(shares, &commands, 4);
}

/* Decodes the member at *at, which begins as 1. Returns false at the end. */
static bool next_member(const nd_arg *list, size_t *at, listed_member *m)
{
    if (*at + MEMBER_HEADER > list->len)
        return false;
    const uint8_t *p = list->ptr + *at;
    m->shares = (nd_arg){p + MEMBER_HEADER, get16(p + 9) * SHARE_BYTES};
    m->receipt = (receipt){get64(p), p[8], {m->shares.ptr + m->shares.len, get32(p + 11)}};
    *at += MEMBER_HEADER + (size_t)m->shares.len + m->receipt.reply.len;
    return *at <= list->len;
}

static bool list_has_tag(const nd_arg *list, uint64_t tag)
{
    listed_member m;
    for (size_t at = 1; next_member(list, &at, &m);)
        if (m.receipt.tag == tag)
            return true;
    return false;
}

/* ---- the coordinator ---- */

/* Returns a receipt with a reply that is known before the commit, or else one that is to get its results. */
static receipt planned_receipt(uint64_t tag, bool has_reply, const bytes *reply)
{
    if (!tag || !has_reply)
        return (receipt){.tag = tag, .form = RECEIPT_RESULTS};
    return (receipt){tag, reply->len ? RECEIPT_REPLY : RECEIPT_LOST, bytes_view(reply)};
}

static uint64_t assign_tag(nd_engine *e, batch_member *m)
{
    const bool is_own = m->writes && !(m->to.src & SRC_REMOTE);
    m->own_tag = is_own ? ++e->last_tag : 0;
    return m->writes && !is_own ? m->to.tag : m->own_tag;
}

/* Returns whether any member has a tag. */
static bool list_batch(nd_engine *e, dist_txn *s, bytes *shares, size_t most)
{
    bool has_tags = false;
    for (batch_member *m = s->batch->first; m != s->batch->left; m = m->next) {
        if (m->deferred)
            continue;
        const receipt r = planned_receipt(assign_tag(e, m), m->is_script || m->is_move, &m->reply);
        shares->len = 0;
        for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++)
            add_share(shares, h->vshard, h->commands);
        add_member(&s->receipts, r, &(nd_arg){shares->p, (uint32_t)shares->len}, most);
        has_tags |= r.tag != 0;
    }
    return has_tags;
}

static bool list_lone_txn(nd_engine *e, dist_txn *s, bytes *shares, size_t most)
{
    const uint16_t *places = participant_index_table(e, s);
    for (uint16_t v = 0; v < ND_VSHARDS; v++)
        if (places[v] && s->parts[places[v] - 1u].slice.len)
            add_share(shares, v, ALL_COMMANDS);
    const receipt r = planned_receipt(s->to.tag, dist_txn_runs_on_coordinator(s), &s->reply);
    add_member(&s->receipts, r, &(nd_arg){shares->p, (uint32_t)shares->len}, most);
    return r.tag != 0;
}

void commit_receipts_list_members(nd_engine *e, dist_txn *s)
{
    s->receipts.len = 0;
    if (!e->groups[0].shared)
        return;
    const size_t most = s->record.len + LIST_BYTES_MAX <= TXN_BYTES_MAX ? LIST_BYTES_MAX : 0;
    bytes shares = {0};
    s->listed_us = nd_clock_us();
    bytes_add(&s->receipts, &s->to.resp, 1);
    if (!(s->batch ? list_batch : list_lone_txn)(e, s, &shares, most))
        s->receipts.len = 0;
    free(shares.p);
}

static unsettled_txn **find_unsettled(const nd_engine *e, const nd_tx *tx)
{
    unsettled_txn **link = &e->coordinator->unsettled;
    while (*link && nd_tx_cmp(&(*link)->tx, tx) != 0)
        link = &(*link)->next;
    return link;
}

void commit_receipts_inherit(nd_engine *e, dist_txn *s)
{
    const unsettled_txn *u = *find_unsettled(e, &s->tx);
    if (!u)
        return;
    bytes_add(&s->receipts, u->list.ptr, u->list.len);
    s->to.resp = u->list.ptr[0];
}

/* Appends the member's results to `out`, and moves the participants' cursors past them. Returns false if some are lost. */
static bool take_results(dist_txn *s, const uint16_t *places, const listed_member *m, bytes *out)
{
    bool is_whole = true;
    for (const uint8_t *h = m->shares.ptr; h < m->shares.ptr + m->shares.len; h += SHARE_BYTES) {
        ND_ASSERT(places[get16(h)]);
        participant *p = &s->parts[places[get16(h)] - 1u];
        const size_t begun = p->at;
        for (uint32_t i = 0; i < get32(h + 2) && p->applied && p->at < p->results.len; i++)
            next_result(p);
        is_whole &= p->applied && out->len + p->at - begun <= LOGGED_REPLY_BYTES_MAX;
        if (is_whole && p->at > begun)
            bytes_add(out, p->results.p + begun, p->at - begun);
    }
    return is_whole;
}

void commit_receipts_add_results(nd_engine *e, dist_txn *s)
{
    if (!s->receipts.len)
        return;
    const uint16_t *places = participant_index_table(e, s);
    const nd_arg members = bytes_view(&s->receipts);
    bytes settled = {0}, results = {0};
    listed_member m;
    bytes_add(&settled, &(uint8_t){SETTLED_APPLIED}, 1);
    for (uint32_t i = 0; i < s->n; i++)
        s->parts[i].at = 0;
    for (size_t at = 1; next_member(&members, &at, &m);) {
        results.len = 0;
        receipt r = {.tag = m.receipt.tag, .form = RECEIPT_LOST};
        if (take_results(s, places, &m, &results))
            r = (receipt){r.tag, RECEIPT_RESULTS, bytes_view(&results)};
        if (r.tag && m.receipt.form == RECEIPT_RESULTS)
            add_member(&settled, r, &(nd_arg){0}, LIST_BYTES_MAX);
    }
    for (uint32_t i = 0; i < s->n; i++)
        s->parts[i].at = 0;
    free(results.p);
    free(s->receipts.p);
    s->receipts = settled;
}

nd_arg commit_receipts_of_settlement(const dist_txn *s)
{
    static const uint8_t revoked = SETTLED_REVOKED;
    const bool may_have_list = s->receipts.len || s->is_conditional; /* other replicas may know an inherited one's */
    return may_have_list && s->phase != PHASE_APPLYING ? (nd_arg){&revoked, 1} : bytes_view(&s->receipts);
}

/* ---- questions ---- */

static bool has_member_with_tag(const nd_engine *e, const dist_txn *s, uint64_t tag)
{
    for (const batch_member *m = s->batch ? s->batch->first : NULL; m; m = m->next)
        if (m->to.tag == tag)
            return true;
    const unsettled_txn *u = *find_unsettled(e, &s->tx);
    return (s->to.tag == tag && !s->answered) || (u && list_has_tag(&u->list, tag));
}

bool commit_receipts_are_due(const nd_engine *e, uint64_t tag, uint64_t *moved_ms)
{
    const coordinator *all = e->coordinator;
    for (uint32_t i = 0; i < all->cap; i++)
        if (all->v[i] && dist_txn_is_sequenced(all->v[i]) && has_member_with_tag(e, all->v[i], tag)) {
            *moved_ms = all->v[i]->moved_ms;
            return true;
        }
    for (const unsettled_txn *u = all->unsettled; u; u = u->next) /* it may not be resumed yet */
        if (list_has_tag(&u->list, tag))
            return true;
    return false;
}

/* ---- the replicas ---- */

static void remember_members(nd_engine *e, const nd_tx *tx, const nd_arg *list)
{
    unsettled_txn **link = find_unsettled(e, tx);
    if (*link || !list->len || nd_coordinator_epoch(e->store) != (int64_t)tx->epoch) /* the record was not stored */
        return;
    unsettled_txn *u = *link = malloc(sizeof *u + list->len);
    ND_ASSERT(u);
    *u = (unsettled_txn){NULL, *tx, {memcpy(u + 1, list->ptr, list->len), list->len}};
}

/* `results` is empty if the last coordinator did not know the members. */
static void keep_receipts(nd_engine *e, const unsettled_txn *u, const nd_arg *results)
{
    listed_member m;
    for (size_t at = 1; u && next_member(&u->list, &at, &m);) {
        const bool needs_results = m.receipt.form == RECEIPT_RESULTS;
        if (m.receipt.tag && !(needs_results && results->len))
            receipts_keep(e, e->groups,
                          needs_results ? &(receipt){.tag = m.receipt.tag, .form = RECEIPT_LOST} : &m.receipt);
    }
    for (size_t at = 1; next_member(results, &at, &m);)
        receipts_keep(e, e->groups, &m.receipt);
}

static void settle_members(nd_engine *e, const nd_tx *tx, const nd_arg *results)
{
    unsettled_txn **link = find_unsettled(e, tx), *u = *link;
    if (!results->len || results->ptr[0] != SETTLED_REVOKED)
        keep_receipts(e, u, results);
    if (u)
        *link = u->next;
    free(u);
}

void commit_receipts_apply(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    nd_tx tx;
    if (row == e->coordinator->commit_row && argc > 3 && nd_tx_decode(&argv[1], &tx))
        remember_members(e, &tx, &argv[3]);
    else if (row == e->coordinator->settled_row && nd_tx_decode(&argv[1], &tx))
        settle_members(e, &tx, argc > 2 ? &argv[2] : &(nd_arg){0});
}

void commit_receipts_forget(nd_engine *e)
{
    for (unsettled_txn *u; (u = e->coordinator->unsettled); free(u))
        e->coordinator->unsettled = u->next;
}
