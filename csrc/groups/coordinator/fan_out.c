/* fan_out.c: see fan_out.h. */
#include "groups/coordinator/fan_out.h"

#include "base/slot.h"
#include "clients/conn.h"
#include "engine/entry.h"

/* ---- WATCH ---- */

void coordinator_run_watch_command(nd_engine *e, const nd_arg *keys, uint32_t n, const dest *to)
{
    const nd_cmdrow *row = e->watch_row;
    dist_txn *s = dist_txn_begin(e, &(txn_request){0}, false, to);
    uint16_t *places = participant_index_table(e, s);
    for (uint32_t i = 0; i < n; i++) {
        uint32_t vshard = nd_vshard_of_key(&keys[i]);
        log_encode(&participant_of(s, places, vshard)->commands, row->id, (uint16_t)vshard,
                   (nd_arg[]){command_name_arg(row), keys[i]}, 2);
    }
    s->left = s->n;
    for (uint32_t i = 0; i < s->n; i++)
        s->parts[i].awaited = true;
    const uint32_t id = s->id, parts = s->n;
    for (uint32_t i = 0; i < parts && dist_txn_find(e, id) == s; i++) {
        const bytes *all = &s->parts[i].commands;
        nd_arg *argv = malloc((n + 1) * sizeof *argv);
        uint32_t argc = 1;
        ND_ASSERT(argv);
        argv[0] = command_name_arg(row);
        for (size_t at = 4; at < all->len; at += 4) {
            ND_ASSERT(decode_args(e, all->p, all->len, &at) == 2);
            argv[argc++] = e->argv[1];
        }
        participants_send_request(e, s, ASK_MARKS, i, row, s->parts[i].vshard, argv, argc);
        free(argv);
    }
}

void on_watch_versions(nd_engine *e, dist_txn *s, participant *p, const uint8_t *answer, size_t n)
{
    const uint8_t *end = memchr(answer, '\n', n);
    ND_ASSERT(end);
    participant_results(p, end + 1, strtoull((const char *)answer + 1, NULL, 10));
    if (s->left)
        return;
    bytes all = {0};
    for (uint32_t i = 0; i < s->n; i++)
        bytes_add(&all, s->parts[i].results.p, s->parts[i].results.len);
    e->reply.len = 0;
    nd_reply_bulk(&e->reply, all.p, all.len);
    free(all.p);
    deliver_reply(e, &s->to, e->reply.buf, e->reply.len);
    dist_txn_mark_answered(e, s);
    dist_txn_forget(e, s);
}

/* ---- independent commands ---- */

void coordinator_send_each(nd_engine *e, const nd_arg *commands, const dest *to)
{
    const txn_request all = {.commands = *commands};
    dist_txn *s = dist_txn_begin(e, &(txn_request){0}, true, to);
    command c;
    for (size_t at = 0; next_command(e, &all, &at, &c);)
        participant_new(s, c.vshard)->awaited = true;
    s->left = s->n;
    uint32_t i = 0;
    for (size_t at = 0, begin = 0; next_command(e, &all, &at, &c); begin = at) { /* the last reply frees `s` */
        nd_arg *argv = args_decode(commands->ptr + begin + COMMAND_HEADER, c.argc);
        participants_send_request(e, s, ASK_EACH, i++, c.row, c.vshard, argv, c.argc);
        free(argv);
    }
}

void on_independent_reply(nd_engine *e, dist_txn *s, participant *p, const uint8_t *answer, size_t n)
{
    participant_results(p, answer, n);
    if (s->left)
        return;
    bytes_add(&s->reply, "+", 1);
    for (p = s->parts; p < s->parts + s->n; p++) {
        const uint32_t len = (uint32_t)p->results.len;
        bytes_add(&s->reply, &len, sizeof len);
        bytes_add(&s->reply, p->results.p, p->results.len);
    }
    deliver_reply(e, &s->to, s->reply.p, s->reply.len);
    dist_txn_forget(e, s);
}
