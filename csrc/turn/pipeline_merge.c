/* pipeline_merge.c: runs operations of the ordered queue as one transaction, and divides its reply among them (pipeline.h).
 *
 * The transaction is an ordinary one, with the operations' commands in order. If it has scripts, a MULTI command
 * precedes each operation, and it runs before it commits. The run may stop there when it has taken long or its replies are
 * large, and the reply then ends early.
 *
 * A PUBLISH runs at the client's worker while the reply is divided. It is sent along only if a later operation may
 * publish too, which would overtake it.
 *
 * All replies together must fit output_bytes_max. So only a limited number of operations that return stored data are
 * merged, and that allowance follows the size of the connection's replies. A read whose reply is left out anyway runs
 * again. That is impossible for a write that returns data, and for a read whose key a later operation writes. The
 * transaction therefore ends before such a write or, if it would be short, runs as if it had scripts.
 */
#include "engine/disturb.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/rows/key_sets.h"
#include "turn/pipeline_impl.h"

#define DISTRIBUTED_ROUNDS 3 /* most rounds that a distributed transaction takes */
#define LOCAL_ROUNDS 8       /* a local transaction that saves so many rounds is not extended to a distributed one */
#define PARALLEL_MAX 64      /* so many operations in a row that add no round are better left out */
#define LONG_MERGE 16        /* so many operations are worth a transaction of their own */
#define REPLY_BYTES 4194304  /* the size of a merged reply that the allowance aims at */
#define FIRST_ALLOWANCE 32
#define ALLOWANCE_GROWTH 4
#define WRITE_WEIGHT 8 /* a write counts as so many reads, as its value may have to be copied */

/* ---- choosing operations ---- */

static uint32_t merge_weight_limit(const conn *c) { return c->merge_allowance ? c->merge_allowance : FIRST_ALLOWANCE; }

static uint32_t reply_weight(const operation *o)
{
    return !(o->traits & TRAIT_RETURNS_DATA) ? 0 : operation_writes(o) ? WRITE_WEIGHT : 1;
}

static bool may_combine(uint32_t traits)
{
    return !(traits & TRAIT_UNMERGED) && !((traits & TRAIT_SCRIPTS) && (traits & TRAIT_NO_SCRIPTS));
}

/* Whether the operation, run by itself, waits for a log or for another node. */
static bool needs_round_trip(const nd_engine *e, const operation *o)
{
    return operation_writes(o) || (o->kind == OPERATION_TRANSACTION && e->shared_n);
}

static bool vshards_commit_together(const nd_engine *e, uint32_t a, uint32_t b)
{
    return e->shared_n ? group_number_of_vshard(e, a) == group_number_of_vshard(e, b)
                       : nd_routing_table_lookup(e->page, a).here == nd_routing_table_lookup(e->page, b).here;
}

bool parallel_step_add(const conn *c, parallel_step *step, const operation *o)
{
    const bool is_plain = o->kind == OPERATION_PLAIN;
    if (step->n && (step->is_closed || !is_plain))
        return false;
    if (is_plain && operation_writes(o) && !c->slot_order) {
        if (step->writes && step->written_slot != o->queue->key_slot)
            return false;
        step->written_slot = o->queue->key_slot;
        step->writes++;
    }
    step->is_closed = !is_plain;
    step->n++;
    return true;
}

typedef struct returned_keys { /* the keys of the reads that return data */
    bool is_empty;             /* `hashes` is not initialised then */
    uint64_t hashes[KEY_HASHES / 64];
} returned_keys;

static void add_returned_keys(nd_engine *e, returned_keys *keys, const operation *o)
{
    command c;
    if (keys->is_empty)
        memset(keys->hashes, 0, sizeof keys->hashes);
    keys->is_empty = false;
    for (size_t at = 0; next_command(e, &o->request, &at, &c);)
        for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, n)) != 0; n++)
            bit_set(keys->hashes, key_hash(&c.argv[k]));
}

static bool may_write_returned_key(nd_engine *e, const returned_keys *keys, const operation *o)
{
    command c;
    for (size_t at = 0; !keys->is_empty && next_command(e, &o->request, &at, &c);) {
        if (!(c.row->flags & ND_CMD_WRITE))
            continue;
        if (!touches_only_named_keys(c.row))
            return true;
        for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, n)) != 0; n++)
            if (bit_is_set(keys->hashes, key_hash(&c.argv[k])))
                return true;
    }
    return false;
}

/* Whether, with this operation, a large reply that was left out could not be had again. Call it for each in order. */
static bool endangers_reply(nd_engine *e, returned_keys *keys, const operation *o)
{
    if (!(o->traits & TRAIT_RETURNS_DATA))
        return operation_writes(o) && may_write_returned_key(e, keys, o);
    if (o->traits & (TRAIT_WRITES | TRAIT_PUBLISHES))
        return true;
    add_returned_keys(e, keys, o);
    return false;
}

merge choose_operations_to_merge(nd_engine *e, const conn *c)
{
    const pipeline *p = c->pipeline;
    const operation *first = p->first;
    merge m = {0}, best = {0};
    parallel_step step = {0};
    uint32_t rounds = 0, last_round = 0, weight = 0; /* rounds: what the operations would take without merging */
    bool is_counted = false;                         /* `rounds` includes `step` */
    size_t size = 0;
    returned_keys returned;
    returned.is_empty = true;
    if (!needs_round_trip(e, first))
        return best;
    for (const operation *o = first; o; o = o->next) {
        const bool is_near =
            o->kind == OPERATION_PUBLISH || vshards_commit_together(e, first->cmd.vshard, o->cmd.vshard);
        uint32_t traits = m.traits | o->traits | (is_near ? 0 : TRAIT_DISTRIBUTED);
        if (!(traits & TRAIT_SCRIPTS) && endangers_reply(e, &returned, o)) {
            if (m.n >= LONG_MERGE)
                break;
            traits |= TRAIT_SCRIPTS;
        }
        size += o->size;
        weight += reply_weight(o);
        if (!may_combine(traits) || m.n == OPERATIONS_MAX || size > PIPELINE_BYTES_MAX ||
            weight > merge_weight_limit(c))
            break;
        if (m.n - last_round == PARALLEL_MAX || ((traits & ~m.traits & TRAIT_DISTRIBUTED) && rounds >= LOCAL_ROUNDS))
            break;
        if (!parallel_step_add(c, &step, o)) {
            step = (parallel_step){0};
            parallel_step_add(c, &step, o);
            is_counted = false;
        }
        if (!is_counted && needs_round_trip(e, o)) {
            rounds += o->traits & TRAIT_DISTRIBUTED ? DISTRIBUTED_ROUNDS : 1;
            last_round = m.n;
            is_counted = true;
        }
        m = (merge){m.n + 1, traits};
        if (is_counted && rounds > (traits & TRAIT_DISTRIBUTED ? DISTRIBUTED_ROUNDS : 1))
            best = m;
    }
    return best;
}

txn_request merge_encode_transaction(const nd_engine *e, const conn *c, const merge *m, bytes *commands)
{
    const nd_arg name = {(const uint8_t *)"multi", 5};
    const nd_cmdrow *separator = m->traits & TRAIT_SCRIPTS ? nd_cmdtab_find(e->tab, &name, 1) : NULL;
    uint32_t n = 0, last_publisher = 0;
    operation *o = c->pipeline->first;
    for (uint32_t i = 0; i < m->n; i++, o = o->next)
        last_publisher = o->traits & TRAIT_PUBLISHES ? i : last_publisher;
    o = c->pipeline->first;
    for (uint32_t i = 0; i < m->n; i++, o = o->next) {
        o->is_sent = o->kind != OPERATION_PUBLISH || i < last_publisher;
        if (!o->is_sent)
            continue;
        if (separator)
            log_encode(commands, separator->id, ND_VSHARD_NONE, &name, 1);
        bytes_add(commands, o->request.commands.ptr, o->request.commands.len);
        n += o->request.n + (separator != NULL);
    }
    return (txn_request){.commands = bytes_view(commands), .watches = {commands->p, 0}, .n = n};
}

/* ---- a transaction that has failed as a whole ---- */

static void fail_operations(nd_engine *e, conn *c, const merge *m, const nd_arg *error)
{
    const bool runs_again = reply_is_refusal(error);
    MARK("merged-transaction-fails");
    operation *o = c->pipeline->first;
    for (uint32_t i = 0; i < m->n; i++) {
        operation *next = o->next;
        if (runs_again || !o->is_sent)
            o->traits |= TRAIT_UNMERGED;
        else
            operation_fail(e, c, o, error, m->traits & TRAIT_WRITES);
        o = next;
    }
}

/* ---- dividing the reply ---- */

static bool may_write_key(nd_engine *e, const operation *o, const nd_arg *key)
{
    command c;
    for (size_t at = 0; operation_writes(o) && next_command(e, &o->request, &at, &c);) {
        if (!(c.row->flags & ND_CMD_WRITE))
            continue;
        if (!touches_only_named_keys(c.row))
            return true;
        for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, n)) != 0; n++)
            if (nd_bytes_equal(&c.argv[k], key))
                return true;
    }
    return false;
}

/* Whether the operation only reads, and the `later` operations behind it leave its keys alone. */
static bool may_run_again(nd_engine *e, const operation *o, uint32_t later)
{
    bytes keys = {0};
    command c;
    for (size_t at = 0; next_command(e, &o->request, &at, &c);)
        for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, n)) != 0; n++)
            bytes_add(&keys, &c.argv[k], sizeof(nd_arg));
    bool may = !(o->traits & (TRAIT_WRITES | TRAIT_PUBLISHES));
    for (; may && later; later--) {
        o = o->next;
        for (size_t at = 0; may && at < keys.len; at += sizeof(nd_arg))
            may = !may_write_key(e, o, (const nd_arg *)(keys.p + at));
    }
    free(keys.p);
    return may;
}

static void answer_from_values(nd_engine *e, conn *c, operation *o, const nd_arg *values)
{
    nd_reply *r = &e->reply;
    r->len = 0;
    if (!o->request.single)
        nd_reply_array(r, o->request.n);
    nd_reply_raw(r, values->ptr, values->len);
    operation_answer(e, c, o, r->buf, r->len);
}

/* Sets the next allowance from the weight of the operations that returned data, and from their largest reply. */
static void adapt_merge_limit(conn *c, uint32_t weight, size_t largest)
{
    const uint32_t grown =
        ALLOWANCE_GROWTH * weight > merge_weight_limit(c) ? ALLOWANCE_GROWTH * weight : merge_weight_limit(c);
    const size_t fitting = REPLY_BYTES / largest > WRITE_WEIGHT ? REPLY_BYTES / largest : WRITE_WEIGHT;
    c->merge_allowance = grown < fitting ? grown : (uint32_t)fitting;
}

static void divide_reply_among_operations(nd_engine *e, conn *c, const merge *m, nd_arg rest)
{
    uint32_t weight = 0;
    size_t largest = 1;
    operation *next = c->pipeline->first;
    reply_skip_line(&rest);
    bool left_out = false; /* it stays set, or a later read would have an older reply than one that runs again */
    for (uint32_t i = 0; i < m->n && rest.len; i++) {
        operation *o = next;
        next = o->next;
        if (!o->is_sent) {
            run_queued_publish(e, c, o);
            continue;
        }
        if (m->traits & TRAIT_SCRIPTS) /* the separator's reply */
            reply_skip_line(&rest);
        const nd_arg values = reply_take_values(&rest, o->request.n, &left_out);
        weight += reply_weight(o);
        largest = values.len > largest ? values.len : largest;
        if (left_out && o->kind != OPERATION_PUBLISH && may_run_again(e, o, m->n - i - 1))
            o->traits |= TRAIT_UNMERGED;
        else
            answer_from_values(e, c, o, &values);
    }
    adapt_merge_limit(c, weight, largest);
}

void finish_merged_transaction(nd_engine *e, conn *c)
{
    pipeline *p = c->pipeline;
    const nd_arg reply = bytes_view(&p->reply);
    if (reply_starts_with(&reply, "*"))
        divide_reply_among_operations(e, c, &p->merged, reply);
    else
        fail_operations(e, c, &p->merged, &reply);
    free(p->reply.p);
    p->reply = (bytes){0};
    p->merged = (merge){0};
}
