/* pipeline_operations.c: stores a connection's waiting operations, and answers them (pipeline.h). */
#define _GNU_SOURCE 1 /* memmem */
#include "channels/pubsub.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "turn/pipeline_impl.h"

static const char INTERRUPTED[] = "TRYAGAIN an earlier write of this pipeline has failed; send it again";

/* ---- storing ---- */

operation *operation_new(nd_engine *e, enum operation_kind kind, uint32_t traits, size_t more)
{
    operation *o = nd_slab_alloc(&e->pipelines->operations, sizeof *o + more);
    ND_ASSERT(o);
    o->next = o->slot_next = NULL;
    o->link = NULL;
    o->queue = NULL;
    o->kind = kind;
    o->traits = traits;
    o->size = (uint32_t)(sizeof *o + more);
    o->is_sent = false;
    return o;
}

operation *operation_of_command(nd_engine *e, enum operation_kind kind, uint32_t traits, const command *cmd)
{
    const size_t size = logged_command_size(cmd->argv, cmd->argc);
    operation *o = operation_new(e, kind, traits, cmd->argc * sizeof(nd_arg) + size);
    uint8_t *encoded = (uint8_t *)(o->argv + cmd->argc), *at = encoded + COMMAND_HEADER;
    put16(encoded, cmd->row->id);
    put16(encoded + 2, (uint16_t)cmd->vshard);
    put32(encoded + 4, cmd->argc);
    args_put(at, cmd->argv, cmd->argc);
    for (uint32_t i = 0; i < cmd->argc; at += 4 + cmd->argv[i++].len)
        o->argv[i] = (nd_arg){at + 4, cmd->argv[i].len};
    o->cmd = (command){cmd->row, cmd->vshard == ND_VSHARD_NONE ? e->vshard_first : cmd->vshard, cmd->argc, o->argv};
    o->inner = cmd->row;
    o->request = (txn_request){.commands = {encoded, (uint32_t)size}, .watches = {encoded, 0}, .n = 1, .single = true};
    return o;
}

void operation_enqueue(nd_engine *e, conn *c, operation *o, bool is_ordered)
{
    pipeline *p = pipeline_of(e, c);
    o->seq = c->tail;
    o->patient = conn_forwards_commands(e, c);
    conn_reserve_reply_slot(e, c, operation_writes(o), 0)->state = is_ordered ? SLOT_QUEUED : SLOT_WAITING;
    if (is_ordered) {
        o->link = p->end;
        *o->link = o;
        p->end = &o->next;
    }
    if (o->traits & TRAIT_ALL_SLOTS)
        p->exclusive_end = c->tail;
    if (!c->pipeline_bytes) {
        c->interrupted = false;
        e->pending++;
    }
    c->pipeline_bytes += o->size;
}

void operation_leave_ordered_queue(conn *c, operation *o)
{
    *o->link = o->next;
    *(o->next ? &o->next->link : &c->pipeline->end) = o->link;
    o->link = NULL;
}

void operation_remove(nd_engine *e, conn *c, operation *o)
{
    if (o->link)
        operation_leave_ordered_queue(c, o);
    if (o->queue)
        slot_queue_remove(e, c->pipeline, o);
    c->pipeline_bytes -= o->size;
    e->pending -= !c->pipeline_bytes;
}

void operation_free(nd_engine *e, operation *o) { nd_slab_free(&e->pipelines->operations, o, o->size); }

/* ---- answering ---- */

void operation_answer(nd_engine *e, conn *c, operation *o, const uint8_t *p, size_t n)
{
    const uint32_t seq = o->seq;
    slot *s = conn_slot_at(c, seq);
    *s = (slot){.state = SLOT_PENDING, .write = operation_writes(o), .cost = s->cost};
    operation_remove(e, c, o);
    operation_free(e, o);
    e->m->errors += n && p[0] == '-';
    conn_complete_slot(e, c, seq, p, n);
}

void operation_refuse(nd_engine *e, conn *c, operation *o, const char *error)
{
    e->reply.len = 0;
    nd_reply_error(&e->reply, error);
    operation_answer(e, c, o, e->reply.buf, e->reply.len);
}

void run_queued_publish(nd_engine *e, conn *c, operation *o)
{
    e->reply.len = 0;
    pubsub_run_connectionless_command(e, o->cmd.row, o->cmd.argv, o->cmd.argc, &e->reply);
    operation_answer(e, c, o, e->reply.buf, e->reply.len);
}

void operation_fail(nd_engine *e, conn *c, operation *o, const nd_arg *error, bool request_writes)
{
    if (operation_writes(o) || o->kind == OPERATION_PUBLISH || !request_writes || reply_is_refusal(error))
        operation_answer(e, c, o, error->ptr, error->len);
    else
        operation_refuse(e, c, o, e->texts[ND_TEXT_TRYAGAIN]);
}

/* After a lost write, strict order forbids all later commands. After other failures for lack of a worker or leader, plain
 * commands keep the deadline of their arrival, so that they do not wait out one deadline after another. */
bool operation_refuse_if_abandoned(nd_engine *e, conn *c, operation *o)
{
    if (!c->interrupted && !c->lost_write)
        return false;
    const uint32_t waited_ms = (uint32_t)(e->now_us / 1000) - conn_slot_at(c, o->seq)->start_ms;
    const bool is_overdue = o->kind == OPERATION_PLAIN && waited_ms >= e->waits.timeouts.command_ms;
    if (!is_overdue && !c->lost_write)
        return false;
    operation_refuse(e, c, o, INTERRUPTED);
    return true;
}

/* ---- the reply to several operations ---- */

bool reply_starts_with(const nd_arg *reply, const char *text)
{
    return reply->len >= strlen(text) && memcmp(reply->ptr, text, strlen(text)) == 0;
}

bool reply_is_refusal(const nd_arg *error)
{
    if (reply_starts_with(error, "-ERR "))
        return !memmem(error->ptr, error->len, " applied", 8) && !reply_starts_with(error, "-ERR this reply exceeds ");
    return !reply_starts_with(error, "-UNKNOWN ") && !reply_starts_with(error, "-DEADLINE ");
}

static void skip_bytes(nd_arg *rest, size_t n)
{
    ND_ASSERT(n <= rest->len);
    rest->ptr += n;
    rest->len -= (uint32_t)n;
}

void reply_skip_line(nd_arg *rest)
{
    const uint8_t *end = memchr(rest->ptr, '\n', rest->len);
    ND_ASSERT(end);
    skip_bytes(rest, (size_t)(end + 1 - rest->ptr));
}

/* Returns the number that follows a line's type, or -1 for a null. */
static int64_t count_of_line(const uint8_t *line)
{
    int64_t count = 0;
    if (line[1] == '-')
        return -1;
    for (const uint8_t *digit = line + 1; *digit != '\r'; digit++)
        count = count * 10 + (*digit - '0');
    return count;
}

nd_arg reply_take_values(nd_arg *rest, int64_t n, bool *left_out)
{
    const uint8_t *begin = rest->ptr;
    for (; n > 0; n--) {
        const nd_arg line = *rest;
        reply_skip_line(rest);
        const uint8_t type = line.ptr[0];
        const bool is_string = type == '$' || type == '=', is_aggregate = type == '*' || type == '~' || type == '%';
        const int64_t count = is_string || is_aggregate ? count_of_line(line.ptr) : -1;
        if (count < 0)
            *left_out |= type == '-' && reply_starts_with(&line, "-" TXN_LEFT_OUT);
        else if (is_string)
            skip_bytes(rest, (size_t)count + 2);
        else
            n += type == '%' ? 2 * count : count;
    }
    return (nd_arg){begin, (uint32_t)(rest->ptr - begin)};
}
