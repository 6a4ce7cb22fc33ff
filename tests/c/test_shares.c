/* test_shares.c: a client's worker divides its distributed transactions, and merges their results. */
#include "rounds_kit.h"

#include "engine/entry.h"
#include "groups/txn/batch_members.h"

static worker ws[WORKERS];
static client c; /* of worker 1, which is not the coordinator; it has the keys a and d, and worker 0 has b and c */

#define SEND(...) (lines(&c, __VA_ARGS__), send_all(ws, &c))

static void start(void)
{
    start_stopped(ws);
    c = connect_to(&ws[1]);
}

/* Returns whether the coordinator got the transaction as shares. */
static bool goes_divided(const char *commands, const char *reply)
{
    const coordinator *all = ws[0].engine->coordinator;
    bool divided = false;
    SEND("%s", commands);
    for (uint32_t i = 0; i < all->cap; i++)
        divided |= all->v[i] && all->v[i]->batch && all->v[i]->batch->first && all->v[i]->batch->first->ask.divided;
    rounds_to_finish(ws);
    expect(ws, &c, reply);
    return divided;
}

static void transactions_are_divided_unless_they_publish(void)
{
    start();
    ND_ASSERT(goes_divided("mset a 1 b 2 c 3\n", "+OK\r\n"));
    ND_ASSERT(goes_divided("multi\nincr a\nmget c a d b\nsadd b x\ndel b a d\nexec\n",
                           "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*4\r\n:2\r\n"
                           "*4\r\n$1\r\n3\r\n$1\r\n2\r\n$-1\r\n$1\r\n2\r\n"
                           "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n:2\r\n"));
    ND_ASSERT(goes_divided("mset a 5 b 6\nincr a\ndel c b\nmset a 7 b 8\n", "+OK\r\n:6\r\n:2\r\n+OK\r\n"));
    ND_ASSERT(!goes_divided("multi\nincr a\npublish news x\nincr b\nexec\n",
                            "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:8\r\n:0\r\n:9\r\n"));
    goes_divided("watch c\nset c 1\n", "+OK\r\n+OK\r\n");
    ND_ASSERT(goes_divided("multi\nincr a\nexec\n", "+OK\r\n+QUEUED\r\n*-1\r\n"));
    end_all(ws, &c, 1);
}

/* The coordinator counts what it has sent, and stops serving a client that does not acknowledge it. */
static void replaced_replies_are_acknowledged_in_full(void)
{
    start();
    ws[0].stopped = ws[1].stopped = false;
    ws[0].engine->window = ws[1].engine->window = 400;
    for (uint32_t i = 0; i < 100; i++) {
        SEND("mset a 1 b 2 c 3\n");
        expect(ws, &c, "+OK\r\n");
        SEND("watch b\nmulti\ndiscard\n");
        expect(ws, &c, "+OK\r\n+OK\r\n+OK\r\n");
    }
    end_all(ws, &c, 1);
}

static void damaged_shares_and_results_are_refused(void)
{
    start();
    nd_engine *e = ws[0].engine;
    const nd_arg argv[] = {text_arg("del"), text_arg("a"), text_arg("b"), text_arg("{a}x")};
    bytes commands = {0}, shares = {0};
    log_encode(&commands, nd_cmdtab_find(e->tab, argv, 4)->id, ND_VSHARD_NONE, argv, 4);
    const txn_request ask = {.commands = bytes_view(&commands), .n = 1, .single = true};
    ND_ASSERT(!shares_divide(e, &ask, (uint32_t)commands.len, &shares) && shares.len == 0);
    ND_ASSERT(shares_divide(e, &ask, TXN_BYTES_MAX, &shares));
    for (uint32_t len = 0; len <= shares.len; len++)
        ND_ASSERT(shares_are_well_formed(e, &(nd_arg){shares.p, len}) == (len == shares.len));
    /* The number of shares; the first one's vShard, commands, keys and size; its command's vShard and arguments. */
    const uint32_t fields[] = {0, 4, 5, 6, 10, 14, 24, 26};
    for (const uint32_t *at = fields; at < fields + sizeof fields / sizeof *fields; at++) {
        shares.p[*at] ^= 4;
        ND_ASSERT(!shares_are_well_formed(e, &(nd_arg){shares.p, (uint32_t)shares.len}));
        shares.p[*at] ^= 4;
    }
    static const char results[] = "d\4\0\0\0:1\r\n\4\0\0\0:0\r\n\4\0\0\0:1\r\n";
    for (uint32_t len = 0; len <= sizeof results; len++) {
        shares_merge_results(e, &ask, &(nd_arg){(const uint8_t *)results, len}, &(dest){.resp = 2});
        ND_ASSERT(memcmp(e->reply.buf, len == sizeof results - 1 ? ":2\r\n" : "-ERR", 4) == 0);
    }
    free(commands.p);
    free(shares.p);
    end_all(ws, &c, 1);
}

int main(void)
{
    transactions_are_divided_unless_they_publish();
    replaced_replies_are_acknowledged_in_full();
    damaged_shares_and_results_are_refused();
    return 0;
}
