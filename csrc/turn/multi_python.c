/* multi_python.c: see multi_python.h. */
#include "turn/multi_python.h"

#include <stdio.h>
#include <string.h>

#include "base/database.h"
#include "base/slot.h"
#include "commands/cmd_util.h"
#include "groups/coordinator/intake.h"
#include "turn/turn.h"

#define NAME_BYTES 8 /* a hash tag: numbers below a million are enough to find one for each vShard */

void python_queue_add(python_queue *all, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t flags,
                      uint32_t position)
{
    uint8_t *p = bytes_reserve(&all->commands, 8);
    put32(p, flags);
    put32(p + 4, position);
    all->commands.len += 8;
    log_encode(&all->commands, row->id, 0, argv, argc);
    all->n++;
}

const nd_cmdrow *python_queue_next(nd_engine *e, const python_queue *all, size_t *at, uint32_t *flags,
                                   uint32_t *position, uint32_t *argc)
{
    if (*at == all->commands.len)
        return NULL;
    const uint8_t *p = all->commands.p + *at;
    *flags = get32(p);
    *position = get32(p + 4);
    const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(p + 8));
    *at += 12;
    *argc = decode_args(e, all->commands.p, all->commands.len, at);
    return row;
}

/* Python gets these arguments: EXEC, the worker and vShard, the request for that worker, and the number of commands.
 * Then, for each command, it gets a header (id, flags, position, argc) and the arguments. */
void python_queue_exec(nd_engine *e, conn *c, const python_queue *all, const nd_cmdrow *row, const nd_arg argv[4],
                       uint32_t worker, uint32_t vshard)
{
    uint32_t flags, position, argc, n = 7, cap = 64, heads_n = 0;
    uint32_t (*heads)[4] = malloc((all->n + 1) * sizeof *heads);
    nd_arg *out = malloc(cap * sizeof *out);
    ND_ASSERT(heads && out);
    uint32_t where[2] = {worker, vshard};
    out[0] = (nd_arg){(const uint8_t *)"exec", 4};
    out[1] = (nd_arg){(const uint8_t *)where, sizeof where};
    out[2] = command_name_arg(row);
    memcpy(out + 3, argv + 1, 3 * sizeof *out);
    out[6] = (nd_arg){(const uint8_t *)&all->n, sizeof all->n};
    const nd_cmdrow *one;
    for (size_t at = 0; (one = python_queue_next(e, all, &at, &flags, &position, &argc)); n += argc + 1) {
        while (cap < n + argc + 1)
            cap *= 2;
        nd_arg *more = realloc(out, cap * sizeof *out);
        ND_ASSERT(more);
        out = more;
        uint32_t *head = heads[heads_n++];
        memcpy(head, (uint32_t[4]){one->id, flags, position, argc}, sizeof *heads);
        out[n] = (nd_arg){(const uint8_t *)head, sizeof *heads};
        memcpy(out + n + 1, e->argv, argc * sizeof *out);
    }
    conn_defer_to_python(e, c, nd_cmdtab_find(e->tab, out, 1), out, n);
    free(out);
    free(heads);
}

/* ---- FLUSHALL, FLUSHDB ---- */

/* Returns one key for each vShard. */
static const char (*names_of_vshards(void)) [NAME_BYTES + 1] {
    static char names[ND_VSHARDS][NAME_BYTES + 1];
    static uint32_t found;
    for (uint32_t i = 0; found < ND_VSHARDS; i++) {
        char name[NAME_BYTES + 1];
        const nd_arg key = {(const uint8_t *)name, (uint32_t)snprintf(name, sizeof name, "{%u}", i)};
        char *of = names[nd_vshard_of_key(&key)];
        found += of[0] == 0;
        if (of[0] == 0)
            memcpy(of, name, key.len + 1);
    }
    return (const char (*)[NAME_BYTES + 1]) names;
}

uint32_t rewrite_flush(nd_engine *e, const conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                       nd_arg out[FLUSH_ARGS])
{
    static const char *const numbers[ND_DATABASES + 1] = {"0", "1",  "2",  "3",  "4",  "5",  "6",  "7", "8",
                                                          "9", "10", "11", "12", "13", "14", "15", "16"};
    const char (*names)[NAME_BYTES + 1] = names_of_vshards();
    const bool own = !conn_port_allows_forwarding(e, c);
    const bool flushes = strcmp(row->name, "flushall") == 0 || strcmp(row->name, "flushdb") == 0;
    const bool fits = argc == 1 || (argc == 2 && (cmd_is_word(&argv[1], "sync") || cmd_is_word(&argv[1], "async")));
    uint32_t n = 1;
    if (!flushes || !fits)
        return 0;
    out[0] = argv[0];
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        if (!own || nd_routing_table_lookup(e->page, v).here == e->cfg.self + 1)
            out[n++] = (nd_arg){(const uint8_t *)names[v], (uint32_t)strlen(names[v])};
    if (n == 1)
        return 0;
    const char *db = numbers[strcmp(row->name, "flushall") == 0 ? ND_DATABASES : c->db];
    out[n++] = (nd_arg){(const uint8_t *)db, (uint32_t)strlen(db)};
    return n;
}

uint32_t nd_engine_encode_flush(nd_engine *e, uint32_t db, uint8_t buffer[ND_FLUSH_BYTES], nd_arg argv[4])
{
    const char (*names)[NAME_BYTES + 1] = names_of_vshards();
    char number[16];
    nd_arg words[FLUSH_ARGS] = {command_name_arg(e->empty_row)};
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        words[v + 1] = (nd_arg){(const uint8_t *)names[v], (uint32_t)strlen(names[v])};
    const int digits = snprintf(number, sizeof number, "%u", db + ND_FLUSH_SPARES_TABLES);
    words[FLUSH_ARGS - 1] = (nd_arg){(const uint8_t *)number, (uint32_t)digits};
    bytes encoded = {0};
    log_encode(&encoded, e->empty_row->id, ND_VSHARD_NONE, words, FLUSH_ARGS);
    ND_ASSERT(TXN_HEAD_BYTES + encoded.len <= ND_FLUSH_BYTES);
    memcpy(buffer + TXN_HEAD_BYTES, encoded.p, encoded.len);
    const txn_request request = {
        .commands = {buffer + TXN_HEAD_BYTES, (uint32_t)encoded.len}, .watches = {buffer, 0}, .n = 1};
    free(encoded.p);
    const bool is_distributed = e->cfg.workers > 1 || e->shared_n;
    (is_distributed ? coordinator_encode_request : txn_encode_request)(e, &request, true, buffer, argv);
    return is_distributed ? coordinator_worker(e, true, &request) : e->cfg.self;
}
