/* divided.c: see divided.h. */
#include "turn/divided.h"

#include "groups/coordinator/intake.h"
#include "groups/coordinator/route.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/shares.h"
#include "turn/front.h"

/* A larger request goes undivided. This bounds the copy that is kept, and lets the shares fit any message. */
#define DIVIDED_BYTES_MAX 262144

struct undivided_request {
    uint32_t seq;
    txn_request ask; /* its commands are allocated directly after this struct */
};

static bool may_divide(nd_engine *e, const txn_request *request, bool writes)
{
    if (!writes || request->commands.len + request->watches.len > DIVIDED_BYTES_MAX)
        return false;
    const txn_shape shape = txn_shape_of(e, request, writes);
    return txn_sender_may_divide(&shape);
}

/* Returns the request's shares, or else the request itself. */
static txn_request divide_request(nd_engine *e, conn *c, uint32_t seq, const txn_request *request, bool writes)
{
    bytes *shares = &e->coordinator->shares;
    txn_request kept = *request, sent = *request;
    divided_free(c); /* that of an attempt which met backpressure */
    scratch_clear(shares);
    if (!may_divide(e, request, writes) || !shares_divide(e, request, 2 * DIVIDED_BYTES_MAX, shares))
        return sent;
    kept.watches.len = 0;
    c->undivided = malloc(sizeof *c->undivided + kept.commands.len);
    ND_ASSERT(c->undivided);
    *c->undivided = (struct undivided_request){seq, txn_request_copy(&kept, (uint8_t *)(c->undivided + 1))};
    sent.commands = bytes_view(shares);
    sent.divided = true;
    return sent;
}

void route_transaction(nd_engine *e, conn *c, uint32_t seq, const txn_request *request, bool writes,
                       bool is_distributed, routed_request *routed)
{
    if (!is_distributed) {
        const nd_cmdrow *row = txn_encode_request(e, request, writes, routed->head, routed->argv);
        routed->cmd = (command){row, routed->cmd.vshard, 4, routed->argv};
        return;
    }
    routed->distributed = divide_request(e, c, seq, request, writes);
    routed->worker = coordinator_worker(e, writes, &routed->distributed);
    const nd_cmdrow *row = coordinator_encode_request(e, &routed->distributed, writes, routed->head, routed->argv);
    routed->cmd = (command){row, ND_COORDINATOR_VSHARD, 4, routed->argv};
}

void divided_merge_reply(nd_engine *e, conn *c, uint32_t seq, const uint8_t **p, size_t *n)
{
    if (seq != c->undivided->seq)
        return;
    if (*n && **p == SHARE_RESULTS) {
        dest to = front_reply_destination(e, c);
        to.seq = seq;
        shares_merge_results(e, &c->undivided->ask, &(nd_arg){*p, (uint32_t)*n}, &to);
        *p = e->reply.buf;
        *n = e->reply.len;
    }
    divided_free(c);
}

void divided_free(conn *c)
{
    free(c->undivided);
    c->undivided = NULL;
}
