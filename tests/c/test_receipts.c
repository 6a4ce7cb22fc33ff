/* test_receipts.c: a forwarded write gets its true reply and is applied once, whatever becomes of its leader.
 *
 * The client is at node 1, and node 2 leads at first. Every entry is committed at once, and applied by all nodes.
 */
#include <poll.h>

#include "cluster_kit.h"
#include "base/clock.h"
#include "groups/log/receipts.h"
#include "groups/split.h"

#define LOGS (GROUPS / WORKERS)
#define QUIET_ROUNDS 3

enum { SENDER, OLD, NEW };

static cluster c;
static client one;
static uint64_t last_index[LOGS];
static uint32_t entries_left[NODES]; /* how many more the node may log; its other writes stay in its batches */

static void apply_everywhere(uint32_t leader, const nd_wal_rec *rec)
{
    for (uint32_t i = 0; i < NODES; i++) {
        if (i != leader)
            nd_engine_cache_entry(c.nodes[i].engine, rec->group, rec->index, rec->term, ND_WAL_DATA, rec->data,
                                  rec->len);
    }
    for (uint32_t i = 0; i < NODES; i++)
        ND_ASSERT(nd_engine_commit(c.nodes[i].engine, &(nd_commit){rec->group, rec->index, rec->index}, 1, now_us) >=
                  0);
}

static uint32_t replicate(uint32_t node)
{
    nd_engine *e = c.nodes[node].engine;
    nd_wal_rec *recs = nd_engine_sealed_records(e), proposed[2 * LOGS];
    const uint32_t n =
        !entries_left[node] ? 0 : (uint32_t)nd_engine_seal_batches(e, now_us / 1000 << 16, now_us, now_us, 0);
    ND_ASSERT(n <= 2 * LOGS);
    for (uint32_t i = 0; i < n; i++) {
        const group *g = &e->groups[recs[i].group];
        recs[i].index = g->leads ? ++last_index[recs[i].group] : 0;
        recs[i].term = g->leads ? g->term : ND_TEXT_DEPOSED;
        proposed[i] = recs[i];
    }
    nd_engine_on_batches_proposed(e, n);
    entries_left[node] -= n > 0;
    for (uint32_t i = 0; i < n; i++)
        if (proposed[i].index)
            apply_everywhere(node, &proposed[i]);
    return n;
}

/* Takes a turn, and delivers the node's messages, except those on lanes that are cut. Returns how much happened. */
static uint32_t run_node(uint32_t node)
{
    nd_engine *e = c.nodes[node].engine;
    nd_remote_out out;
    ND_ASSERT(nd_engine_poll(e, now_us, now_us / 1000 << 16, 1) >= 0);
    uint32_t moved = replicate(node) + (uint32_t)nd_engine_forwarding_resumed(e);
    nd_engine_flush(e, now_us);
    for (; nd_engine_next_outgoing_message(e, &out); moved++)
        if (!c.cut[node][out.member - 1])
            ND_ASSERT(nd_engine_remote_receive(c.nodes[out.member - 1].engine, node + 1, out.kind, out.p, out.n, now_us,
                                               now_us / 1000 << 16) >= 0);
    return moved;
}

static void settle(void)
{
    for (uint32_t quiet = 0; quiet < QUIET_ROUNDS;) {
        uint32_t moved = (uint32_t)client_io(&one);
        nd_clock_set(now_us += 100);
        for (uint32_t i = 0; i < NODES; i++)
            moved += run_node(i);
        quiet = moved ? 0 : quiet + 1;
    }
}

static void tick(void)
{
    nd_clock_set(now_us += 100000);
    for (uint32_t i = 0; i < NODES; i++)
        ND_ASSERT(nd_engine_check_timeouts(c.nodes[i].engine, now_us) >= 0);
    settle();
}

/* Lets time pass until the client has as many bytes as `text`, which they must be. */
static void expect(const char *text)
{
    settle();
    for (uint32_t ticks = 0; one.in_len < strlen(text) && ticks < 100; ticks++)
        tick();
    if (one.in_len != strlen(text) || memcmp(one.in, text, one.in_len) != 0)
        fprintf(stderr, "wanted: %s\nheard: %.*s\n", text, (int)one.in_len, one.in);
    ND_ASSERT(one.in_len == strlen(text) && memcmp(one.in, text, one.in_len) == 0);
    one.in_len = 0;
}

static void ask(const char *request, const char *reply)
{
    say_raw(&one, request);
    expect(reply);
}

/* Sends a request, and waits until the sender has read all of it. */
static void submit_request(const char *request)
{
    const uint64_t wanted = c.nodes[SENDER].engine->m->bytes_in + strlen(request);
    say_raw(&one, request);
    for (uint32_t turns = 0; c.nodes[SENDER].engine->m->bytes_in < wanted; turns++) {
        ND_ASSERT(turns < TURNS_MAX);
        settle();
    }
}

static void begin(void)
{
    nd_clock_set(now_us);
    cluster_start(&c);
    memset(last_index, 0, sizeof last_index);
    memset(entries_left, 0xFF, sizeof entries_left);
    nd_clock_set(now_us += 1000000);
    lead(&c, OLD + 1);
    one = connect_to(&c.nodes[SENDER]);
    ask("GET n\r\n", "$-1\r\n");
}

static void end(void)
{
    client_end(&one);
    cluster_end(&c);
}

enum fault {
    LOGGED_AND_KILLED,
    UNSEEN_AND_KILLED,
    LOGGED_AND_SILENT,
    LOGGED_AND_CUT,
    HELD_AND_CUT,
    SENDER_LEADS,
    FAULTS
};

static void fail_under(enum fault fault, const char *request)
{
    c.cut[OLD][SENDER] = true;
    c.cut[SENDER][OLD] = fault == UNSEEN_AND_KILLED;
    entries_left[OLD] = fault == HELD_AND_CUT ? 0 : UINT32_MAX;
    submit_request(request);
    if (fault != LOGGED_AND_SILENT)
        connect_lanes(&c, SENDER, OLD, false);
    if (fault != LOGGED_AND_CUT && fault != HELD_AND_CUT)
        lead(&c, (fault == SENDER_LEADS ? SENDER : NEW) + 1);
    settle();
    entries_left[OLD] = UINT32_MAX;
}

typedef struct example {
    const char *request, *reply;
    const char *read, *state; /* afterwards */
} example;

static const example EXAMPLES[] = {
    {"INCR n\r\nINCR n\r\nGET n\r\n", ":1\r\n:2\r\n$1\r\n2\r\n", "GET n\r\n", "$1\r\n2\r\n"},
    {"EVAL \"return {'got', redis.call('incr', 'n')}\" 1 n\r\n", "*2\r\n$3\r\ngot\r\n:1\r\n", "GET n\r\n",
     "$1\r\n1\r\n"},
    {"MULTI\r\nINCR n\r\nGET n\r\nINCR n\r\nEXEC\r\n",
     "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:1\r\n$1\r\n1\r\n:2\r\n", "GET n\r\n", "$1\r\n2\r\n"},
    {"SET n 7 NX\r\n", "+OK\r\n", "GET n\r\n", "$1\r\n7\r\n"},
};

static void a_write_gets_its_reply(enum fault fault, const example *it)
{
    begin();
    fail_under(fault, it->request);
    expect(it->reply);
    ask(it->read, it->state);
    ND_ASSERT(c.nodes[SENDER].engine->m->doubts_applied + c.nodes[SENDER].engine->m->doubts_resent > 0);
    end();
}

static void a_slow_leader_does_not_use_up_the_time_for_the_failover(void)
{
    begin();
    const uint32_t ticks = c.nodes[SENDER].engine->waits.timeouts.forward_ms * 3 / 4 / 100;
    entries_left[OLD] = 0;
    c.cut[OLD][SENDER] = c.cut[NEW][OLD] = true;
    submit_request("INCR n\r\n");
    for (uint32_t i = 0; i < 2 * ticks; i++) {
        if (i == ticks)
            connect_lanes(&c, SENDER, OLD, false);
        tick();
    }
    lead(&c, NEW + 1);
    expect(":1\r\n");
    end();
}

static void a_reply_has_its_clients_version_of_resp(void)
{
    begin();
    nd_engine *e = c.nodes[SENDER].engine;
    ND_ASSERT(nd_engine_conn_set_modes(e, e->conns[0]->idx, e->conns[0]->origin.gen, 3, 0) == 1);
    fail_under(LOGGED_AND_KILLED, "SET n 1 GET\r\n");
    expect("_\r\n");
    end();
}

static void a_read_is_not_repeated_behind_a_later_write(void)
{
    begin();
    fail_under(LOGGED_AND_KILLED, "GET n\r\nINCR n\r\nGET n\r\n");
    expect("$-1\r\n:1\r\n$1\r\n1\r\n");
    end();
}

/* The write waits in the leader's queue, as for a lease, while the question passes it by another node. */
static void a_question_closes_the_tag(void)
{
    begin();
    nd_engine *e = c.nodes[OLD].engine;
    nd_remote_out out;
    uint8_t late[256];
    say_raw(&one, "INCR n\r\n");
    while (!nd_engine_next_outgoing_message(c.nodes[SENDER].engine, &out)) {
        client_io(&one);
        turn_if_called(&c.nodes[SENDER], 5);
    }
    ND_ASSERT(out.n <= sizeof late);
    memcpy(late, out.p, out.n);
    connect_lanes(&c, SENDER, OLD, false);
    expect(":1\r\n");
    ND_ASSERT(nd_engine_remote_receive(e, NEW + 1, out.kind, late, out.n, now_us, now_us / 1000 << 16) >= 0);
    ask("GET n\r\n", "$1\r\n1\r\n");
    end();
}

/* The script waits at a leader that loses its group, and later regains it. */
static void a_write_is_logged_only_in_its_term(void)
{
    begin();
    entries_left[OLD] = 0;
    submit_request("EVAL \"return redis.call('incr', 'n')\" 1 n\r\n");
    lead(&c, NEW + 1);
    expect(":1\r\n");
    lead(&c, OLD + 1);
    entries_left[OLD] = UINT32_MAX;
    settle();
    ask("GET n\r\n", "$1\r\n1\r\n");
    end();
}

/* The script is sent to the leader of its first key, and writes only in another group of that node. */
static void a_script_is_not_logged_by_another_group(void)
{
    char first[16], other[16], text[128];
    begin();
    name_in(1, first);
    name_in(0, other);
    snprintf(text, sizeof text, "EVAL \"return redis.call('incr', '%s')\" 1 %s\r\n", other, first);
    fail_under(LOGGED_AND_KILLED, text);
    expect(":1\r\n");
    end();
}

/* The coordinator, which also leads one participant, is replaced after so many entries of the transaction. */
static bool a_transaction_outlives_its_coordinator(uint32_t coordinator, bool is_script, uint32_t entries)
{
    char a[16], b[16], text[256];
    begin();
    name_in(0, a);
    name_in(1, b);
    lead(&c, coordinator + 1);
    lead_group(&c, 1, NEW + 1);
    if (is_script)
        snprintf(text, sizeof text,
                 "EVAL \"return {redis.call('incr', KEYS[1]), redis.call('append', KEYS[2], 'xy')}\" 2 %s %s\r\n", b,
                 a);
    else
        snprintf(text, sizeof text, "MULTI\r\nINCR %s\r\nAPPEND %s xy\r\nEXEC\r\n", b, a);
    c.cut[OLD][SENDER] = true;
    entries_left[coordinator] = entries;
    submit_request(text);
    tick();
    const bool has_ended = entries_left[coordinator] > 0;
    lead_group(&c, 0, NEW + 1);
    entries_left[coordinator] = UINT32_MAX;
    expect(is_script ? "*2\r\n:1\r\n:2\r\n" : "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:2\r\n");
    snprintf(text, sizeof text, "MGET %s %s\r\n", a, b);
    ask(text, "*2\r\n$2\r\nxy\r\n$1\r\n1\r\n");
    end();
    return has_ended;
}

/* Returns a pipeline of n scripts over two groups, which run the command on their first key. */
static const char *distributed_scripts(const char *command, uint32_t n)
{
    static char text[512];
    char a[16], b[16];
    name_in(0, a);
    name_in(1, b);
    for (char *p = text; n--;)
        p += sprintf(p, "EVAL \"return redis.call('%s', KEYS[1])\" 2 %s %s\r\n", command, a, b);
    return text;
}

/* The first two scripts change nothing, and so have no receipts. */
static void a_script_is_not_repeated_behind_a_later_one(void)
{
    begin();
    c.cut[OLD][SENDER] = true;
    submit_request(distributed_scripts("get", 2));
    fail_under(LOGGED_AND_KILLED, distributed_scripts("incr", 1));
    expect("$-1\r\n$-1\r\n:1\r\n");
    end();
}

/* Leaves a script in the socket, where the sender's next turn finds it. */
static void send_script_for_next_turn(void)
{
    say_raw(&one, distributed_scripts("incr", 1));
    client_io(&one);
    ND_ASSERT(poll(&(struct pollfd){c.nodes[SENDER].engine->conns[0]->fd, POLLIN, 0}, 1, 60000) == 1);
}

static void pipelined_scripts_keep_their_order(uint32_t coordinator, uint32_t successor)
{
    begin();
    lead(&c, coordinator + 1);
    entries_left[coordinator] = 0;
    submit_request(distributed_scripts("incr", 2));
    send_script_for_next_turn();
    lead(&c, successor + 1);
    entries_left[coordinator] = UINT32_MAX;
    expect(":1\r\n:2\r\n:3\r\n");
    end();
}

/* The first two scripts are in a batch that has logged so many entries. The third comes when the lease is given up. */
static void pipelined_scripts_keep_their_order_in_a_handover(uint32_t entries)
{
    begin();
    lead(&c, SENDER + 1);
    entries_left[SENDER] = entries;
    submit_request(distributed_scripts("incr", 2));
    nd_engine_set_role(c.nodes[SENDER].engine, 0, 1, 0, c.term, SENDER + 1);
    submit_request(distributed_scripts("incr", 1));
    lead(&c, NEW + 1);
    entries_left[SENDER] = UINT32_MAX;
    expect(":1\r\n:2\r\n:3\r\n");
    end();
}

/* The third script waits in the coordinator's queue. The log refuses the split in the end. */
static void pipelined_scripts_keep_their_order_in_a_split(void)
{
    begin();
    nd_engine *e = c.nodes[SENDER].engine;
    lead(&c, SENDER + 1);
    entries_left[SENDER] = 0;
    submit_request(distributed_scripts("incr", 2));
    submit_request(distributed_scripts("incr", 1));
    send_script_for_next_turn();
    ND_ASSERT(nd_engine_split_propose(e, GROUPS, e->groups[0].last));
    tick();
    ND_ASSERT(nd_engine_seal_batches(e, now_us / 1000 << 16, now_us, now_us, 0) > 0);
    nd_engine_refuse_sealed(e, ND_TEXT_OVERLOAD);
    entries_left[SENDER] = UINT32_MAX;
    expect(":1\r\n:2\r\n:3\r\n:4\r\n");
    end();
}

static uint32_t group_of_n(void) { return nd_vshard_of_key(&(nd_arg){(const uint8_t *)"n", 1}) * GROUPS / ND_VSHARDS; }

static void keep_other_receipts(uint32_t reply_bytes)
{
    static const uint8_t reply[4096];
    nd_engine *e = c.nodes[NEW].engine;
    for (uint64_t kept = 0; kept <= RECEIPT_POOL_BYTES; kept += reply_bytes)
        receipts_keep(e, &e->groups[group_of_n()], &(receipt){kept + 1, RECEIPT_REPLY, {reply, reply_bytes}});
}

static void evict_large_replies(void) { keep_other_receipts(4096); }

static void evict_all_receipts(void)
{
    keep_other_receipts(100);
    evict_large_replies();
}

static void install_snapshot(void)
{
    nd_engine_snapshot_installed(c.nodes[NEW].engine, group_of_n(), last_index[group_of_n()], c.term);
}

static void a_leader_that_has_forgotten_does_not_guess(void (*forget)(void), bool is_logged, const char *reply)
{
    begin();
    ask("SETRANGE n 999 x\r\n", ":1000\r\n");
    c.cut[OLD][SENDER] = true;
    c.cut[SENDER][OLD] = !is_logged;
    submit_request("SET n new GET\r\n");
    forget();
    lead(&c, NEW + 1);
    one.may_be_closed = true;
    expect(reply);
    client_end(&one);
    one = connect_to(&c.nodes[SENDER]);
    ask("APPEND n x\r\n", is_logged ? ":4\r\n" : ":1001\r\n");
    end();
}

/* Proves: R37 */
int main(void)
{
    for (enum fault fault = 0; fault < FAULTS; fault++) {
        for (size_t i = 0; i < sizeof EXAMPLES / sizeof *EXAMPLES; i++)
            a_write_gets_its_reply(fault, &EXAMPLES[i]);
    }
    for (uint32_t i = 0; i < 4; i++)
        for (uint32_t entries = 0; !a_transaction_outlives_its_coordinator(i % 2 ? SENDER : OLD, i / 2, entries);
             entries++)
            ND_ASSERT(entries < 20);
    a_slow_leader_does_not_use_up_the_time_for_the_failover();
    a_reply_has_its_clients_version_of_resp();
    a_read_is_not_repeated_behind_a_later_write();
    a_question_closes_the_tag();
    a_write_is_logged_only_in_its_term();
    a_script_is_not_logged_by_another_group();
    a_script_is_not_repeated_behind_a_later_one();
    for (uint32_t i = 0; i < NODES * NODES; i++)
        pipelined_scripts_keep_their_order(i / NODES, i % NODES);
    pipelined_scripts_keep_their_order_in_a_split();
    for (uint32_t entries = 0; entries < 4; entries++)
        pipelined_scripts_keep_their_order_in_a_handover(entries);
    a_leader_that_has_forgotten_does_not_guess(evict_all_receipts, true, "-UNKNOWN\r\n");
    a_leader_that_has_forgotten_does_not_guess(install_snapshot, false, "-UNKNOWN\r\n");
    a_leader_that_has_forgotten_does_not_guess(
        evict_large_replies, true, "-UNKNOWN this write was applied, but its reply was lost in a failover\r\n");
    return 0;
}
