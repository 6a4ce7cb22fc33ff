/* test_commit_records.c: the commit records and slices of batches have the same commands as those of the last release,
 * until an upgrade is finished. test_group_steps.c has the later form. */
#include "rounds_kit.h"

#include "base/levels.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "groups/requests/encoding.h"

#define CLIENTS 4u

static worker ws[WORKERS];
static client cs[CLIENTS];
static char logged[ND_VSHARDS][2][256]; /* by vShard: its part of the last commit record, and its last slice */

#define SEND(c, ...) (lines(c, __VA_ARGS__), send_all(ws, c))

/* Writes the commands as text. An argument that is no text is a list of u32 values. */
static void print_commands(nd_engine *e, const nd_arg *commands, uint32_t vshard, char *text)
{
    command c;
    for (size_t at = 0; next_command(e, &(txn_request){.commands = *commands}, &at, &c);) {
        ND_ASSERT(c.vshard == vshard && c.row == nd_cmdtab_find(e->tab, c.argv, c.argc));
        for (const nd_arg *a = c.argv; a < c.argv + c.argc; a++)
            if (a->len && a->ptr[0] >= ' ')
                text += sprintf(text, " %.*s", (int)a->len, (const char *)a->ptr);
            else
                for (uint32_t i = 0; i < a->len; i += 4)
                    text += sprintf(text, " #%u", get32(a->ptr + i));
        text += sprintf(text, ";");
    }
}

static void note_entry(nd_engine *e, const nd_wal_rec *entry)
{
    const txn_request all = {.commands = {(const uint8_t *)entry->data + ENTRY_HEADER, entry->len - ENTRY_HEADER}};
    command c;
    for (size_t at = 0; next_command(e, &all, &at, &c);) {
        const nd_arg body = c.argc == 3 ? c.argv[2] : text_arg("");
        if (c.row == e->slice_row) {
            logged[c.vshard][1][0] = 0;
            print_commands(e, &body, c.vshard, logged[c.vshard][1]);
        }
        for (uint32_t i = 0; strcmp(c.row->name, "nd.order") == 0 && i < body.len; i += 8 + get32(body.ptr + i + 4)) {
            char *text = logged[get16(body.ptr + i)][0];
            text += sprintf(text, "flags %u:", get16(body.ptr + i + 2));
            print_commands(e, &(nd_arg){body.ptr + i + 8, get32(body.ptr + i + 4)}, get16(body.ptr + i), text);
        }
    }
}

/* Like rounds_to_finish, but notes what is logged. Returns the number of appends. */
static uint32_t appends_to_finish(void)
{
    uint32_t appends = 0;
    while (nd_engine_pending_count(ws[0].engine) + nd_engine_pending_count(ws[1].engine)) {
        for (worker *w = ws; w < ws + WORKERS; w++) {
            nd_commit commits[GROUPS];
            nd_wal_rec *recs = nd_engine_sealed_records(w->engine);
            const int n = nd_engine_seal_batches(w->engine, now_us / 1000 << 16, now_us, now_us, 1);
            for (int i = 0; i < n; i++) {
                note_entry(w->engine, &recs[i]);
                recs[i].term = 1;
                recs[i].index = ++w->index[recs[i].group];
                commits[i] = (nd_commit){recs[i].group, recs[i].index, recs[i].index};
            }
            nd_engine_on_batches_proposed(w->engine, (uint32_t)n);
            ND_ASSERT(nd_engine_commit(w->engine, commits, (uint32_t)n, now_us) >= 0);
            w->more = true;
            appends += n > 0;
        }
        settle_both(ws);
    }
    return appends;
}

static void expect_logged(const char *key, const char *record, const char *slice)
{
    const nd_arg name = text_arg(key);
    char (*found)[256] = logged[nd_vshard_of_key(&name)];
    if (strcmp(found[0], record) != 0 || strcmp(found[1], slice) != 0)
        fprintf(stderr, "%s has the record '%s' and the slice '%s'\n", key, found[0], found[1]);
    ND_ASSERT(strcmp(found[0], record) == 0 && strcmp(found[1], slice) == 0);
}

/* The keys b and c belong to worker 0, and a and d to worker 1. The clients are at both workers. */
static void start(void)
{
    start_stopped(ws);
    for (uint32_t i = 0; i < WORKERS; i++)
        nd_engine_set_apply_level(ws[i].engine, ND_LEVEL_GROUP_STEPS - 1);
    for (uint32_t i = 0; i < CLIENTS; i++)
        cs[i] = connect_to(&ws[i % WORKERS]);
    SEND(&cs[0], "del a b\n"); /* begins the coordinator's epoch */
    appends_to_finish();
    expect(ws, &cs[0], ":0\r\n");
}

/* Starts a transaction on all four vShards, so that those which are sent before the next round form one batch. */
static void block(void) { SEND(&cs[0], "del {a}0 {b}0 {c}0 {d}0\n"); }

static void an_unconditional_batch_gets_its_time_with_the_slices(void)
{
    start();
    block();
    SEND(&cs[1], "mset a 1 b 2 {a}x 3\n");
    SEND(&cs[2], "multi\nincr b\nget a\nincr c\nappend b x\nexec\n");
    SEND(&cs[3], "del d a c\n");
    appends_to_finish();
    expect(ws, &cs[1], "+OK\r\n");
    expect(ws, &cs[2], "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*4\r\n:3\r\n$1\r\n1\r\n:1\r\n:2\r\n");
    expect(ws, &cs[3], ":2\r\n");
    expect_logged("a", "flags 7: mset a 1; mset {a}x 3; get a; del a;",
                  " nd.time 1000 #2 #1 #1; mset a 1; mset {a}x 3; get a; del a;");
    expect_logged("b", "flags 7: mset b 2; incr b; append b x;", " nd.time 1000 #1 #2; mset b 2; incr b; append b x;");
    expect_logged("c", "flags 7: incr c; del c;", " nd.time 1000 #1 #1; incr c; del c;");
    expect_logged("d", "flags 7: del d;", " nd.time 1000 #1; del d;");
    end_all(ws, cs, CLIENTS);
}

static void a_judged_batch_has_its_time_and_only_the_members_that_commit(void)
{
    start();
    SEND(&cs[1], "watch d\n");
    SEND(&cs[2], "watch c\nset c 1\n");
    appends_to_finish();
    block();
    SEND(&cs[1], "multi\nincr a\nincr b\nexec\n");
    SEND(&cs[2], "multi\nincr a\nincr c\nexec\n");
    SEND(&cs[3], "mset b 7 {b}x 8 a 9\n");
    appends_to_finish();
    expect(ws, &cs[1], "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:1\r\n");
    expect(ws, &cs[2], "+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*-1\r\n");
    expect_logged("a", "flags 0: nd.time 1000 #1 #1; incr a; mset a 9;", " nd.time 1000 #1 #1; incr a; mset a 9;");
    expect_logged("b", "flags 0: nd.time 1000 #1 #2; incr b; mset b 7; mset {b}x 8;",
                  " nd.time 1000 #1 #2; incr b; mset b 7; mset {b}x 8;");
    expect_logged("c", "flags 0:", "");
    expect_logged("d", "flags 0:", "");
    end_all(ws, cs, CLIENTS);
}

static void a_lone_transaction_takes_two_appends_of_each_worker(void)
{
    start();
    for (uint32_t i = 0; i < WORKERS; i++) {
        SEND(&cs[i], "mset a 1 b 2\n");
        ND_ASSERT(appends_to_finish() == 2 * WORKERS);
        expect(ws, &cs[i], "+OK\r\n");
    }
    end_all(ws, cs, CLIENTS);
}

int main(void)
{
    an_unconditional_batch_gets_its_time_with_the_slices();
    a_judged_batch_has_its_time_and_only_the_members_that_commit();
    a_lone_transaction_takes_two_appends_of_each_worker();
    return 0;
}
