/* test_routes.c: which route a distributed request takes. A wrong one would mostly give the right reply, only slower. */
#include "worker_kit.h"
#include "groups/coordinator/intake.h"
#include "groups/coordinator/route.h"
#include "groups/scripts/interpreter.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"

#define ARGS_MAX 8

/* Appends a command, given as words. "script" may only read, and "queued-script" follows others of its client. */
static bool encode_command(nd_engine *e, char *words, bytes *commands)
{
    nd_arg argv[ARGS_MAX];
    uint32_t argc = 0, vshard = ND_VSHARD_NONE;
    if (strstr(words, "script")) {
        const char *error;
        const nd_arg text = text_arg("return 1"), *encoded;
        const script_call call = {.script = nd_vm_compile(script_vm(e), &text, &error),
                                  .flags = strstr(words, "queued") ? 0 : CALL_EXCLUSIVE};
        uint8_t head[CALL_HEAD_BYTES];
        argc = call_encode(e, &call, head, &encoded);
        log_encode(commands, e->call_row->id, ND_VSHARD_NONE, encoded, argc);
        return true;
    }
    for (const char *word; (word = strsep(&words, " "));)
        argv[argc++] = text_arg(word);
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    if (!nd_cmdrow_nth_key_index(row, argv, argc, 1))
        vshard = nd_vshard_of_key(&argv[1]);
    log_encode(commands, row->id, (uint16_t)vshard, argv, argc);
    return row->flags & ND_CMD_WRITE;
}

/* Submits the commands, which ";" separates, and tells from the worker's state where they went. */
static const char *route_taken(nd_engine *e, const char *text, bool watches)
{
    static const uint8_t watch[WATCH_HEADER];
    char *copy = strdup(text), *rest = copy;
    bytes commands = {0};
    txn_request ask = {.watches = {watch, watches ? sizeof watch : 0}};
    bool writes = false;
    for (char *words; (words = strsep(&rest, ";")); ask.n++)
        writes |= encode_command(e, words, &commands);
    ask.commands = bytes_view(&commands);
    ask.single = ask.n == 1 && !watches;
    const batch_member *last = e->coordinator->queue.last;
    coordinator_submit(e, &ask, writes, &(dest){.conn = CONN_CALL, .resp = 2});
    free(commands.p);
    free(copy);
    if (e->coordinator->queue.last != last)
        return e->coordinator->queue.last->is_script ? "script batch" : "command batch";
    const dist_txn *s = dist_txn_find(e, e->coordinator->last_id);
    if (s->optimistic || s->validation.seed)
        return s->optimistic ? "optimistic script" : "optimistic read";
    return dist_txn_is_sequenced(s) ? "unbatched" : "to coordinator";
}

/* The keys a and b belong to different workers. */
static const struct {
    const char *commands;
    bool watches;
    const char *at_coordinator, *at_other_worker;
} ROUTES[] = {
    {"mget a b", false, "optimistic read", "optimistic read"},
    {"get a;get b", false, "optimistic read", "optimistic read"},
    {"xread streams a b 0 0", false, "optimistic read", "optimistic read"},
    {"script", false, "optimistic script", "optimistic script"},
    {"script;get a", false, "optimistic script", "optimistic script"},
    {"mset a 1 b 2", false, "command batch", "to coordinator"},
    {"incr a;get b", false, "command batch", "to coordinator"},
    {"get a;get b", true, "command batch", "to coordinator"},
    {"smove a b m", false, "command batch", "to coordinator"},
    {"nd.evict a;nd.evict b", false, "unbatched", "to coordinator"},
    {"smove a b m;get a", false, "script batch", "to coordinator"},
    {"bitop or a b", false, "script batch", "to coordinator"},
    {"xread streams a b 0 0", true, "script batch", "to coordinator"},
    {"queued-script", false, "script batch", "to coordinator"},
    {"script;incr a", false, "script batch", "to coordinator"},
    {"script", true, "script batch", "to coordinator"},
};

static void requests_take_their_routes(void)
{
    worker ws[WORKERS];
    start_both(ws);
    for (uint32_t w = 0; w < WORKERS; w++) {
        ND_ASSERT(nd_cmdtab_add(ws[w].tab, "type", 800, 2, ND_CMD_READ, 1, 1, 1, "type") ==
                  0); /* a move reads by these */
        ND_ASSERT(nd_cmdtab_add(ws[w].tab, "sismember", 801, 3, ND_CMD_READ, 1, 1, 1, "sismember") == 0);
        for (size_t i = 0; i < sizeof ROUTES / sizeof *ROUTES; i++) {
            const char *wanted = w ? ROUTES[i].at_other_worker : ROUTES[i].at_coordinator;
            const char *taken = route_taken(ws[w].engine, ROUTES[i].commands, ROUTES[i].watches);
            if (strcmp(taken, wanted) != 0)
                fprintf(stderr, "%s, at worker %u: %s\n", ROUTES[i].commands, w, taken);
            ND_ASSERT(strcmp(taken, wanted) == 0);
        }
    }
    end_both(ws);
}

static void fallbacks_and_requests_of_other_nodes_take_their_routes(void)
{
    const txn_shape read = {.can_be_batched = true}, write = {.writes = true, .can_be_batched = true};
    const txn_shape borrowing_read = {.borrows = true},
                    script = {.writes = true, .may_only_read = true, .needs_copies = true};
    const struct {
        const txn_shape *shape;
        route_context at;
        route_kind wanted;
    } rows[] = {
        {&read, {.needs_locks = true}, ROUTE_TO_COORDINATOR},
        {&read, {.needs_locks = true, .is_coordinator = true}, ROUTE_COMMAND_BATCH},
        {&borrowing_read, {.needs_locks = true, .is_coordinator = true}, ROUTE_SCRIPT_BATCH},
        {&script, {.is_coordinator = true}, ROUTE_SCRIPT_BATCH},
        {&script, {.expects_reads = true, .needs_locks = true}, ROUTE_TO_COORDINATOR},
        {&script, {.sender = SENT_TO_LEADER, .expects_reads = true}, ROUTE_OPTIMISTIC_SCRIPT},
        {&script, {.sender = SENT_TO_FORMER_LEADER, .expects_reads = true}, ROUTE_RETURN},
        {&read, {.sender = SENT_TO_FORMER_LEADER}, ROUTE_OPTIMISTIC_READ},
        {&read, {.sender = SENT_TO_COORDINATOR}, ROUTE_RETURN},
        {&write, {.sender = SENT_TO_LEADER}, ROUTE_RETURN_FOR_COORDINATOR},
        {&write, {.sender = SENT_TO_LEADER, .is_coordinator = true}, ROUTE_RETURN_FOR_COORDINATOR},
        {&write, {.sender = SENT_TO_FORMER_LEADER, .is_coordinator = true}, ROUTE_RETURN},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++)
        ND_ASSERT(txn_route(rows[i].shape, &rows[i].at) == rows[i].wanted);
}

int main(void)
{
    fallbacks_and_requests_of_other_nodes_take_their_routes();
    requests_take_their_routes();
    return 0;
}
