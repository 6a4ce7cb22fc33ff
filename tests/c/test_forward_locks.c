/* test_forward_locks.c: forwarded commands and the locks of distributed transactions keep their order, and do not wait
 * for each other in a circle.
 */
#include "forward_kit.h"
#include "engine/entry.h"
#include "groups/coordinator/coordinator.h"
#include "groups/queues/lock_table.h"
#include "groups/txn/participants.h"

/* Node 1 leads group 1, and gets a lock on the key from node 2, which does not hear that it is held. Returns the client
 * whose transaction that is. */
static client lock_key_at_node_1(cluster *c, const char *key)
{
    char other[16], text[64];
    name_in(2, other);
    lead(c, 2);
    lead_group(c, 1, 1);
    client holder = connect_to(&c->nodes[1]);
    c->cut[0][1] = true;
    snprintf(text, sizeof text, "MSET %s 1 %s 2\r\n", other, key);
    say_raw(&holder, text);
    while (!c->nodes[0].engine->locked_n)
        go_on(c, &holder, 1);
    c->cut[0][1] = false;
    return holder;
}

/* Turns all nodes until one more request waits at this one. */
static void go_on_until_queued(cluster *c, client *one, nd_engine *e)
{
    for (const uint64_t before = nd_engine_pending_count(e); nd_engine_pending_count(e) == before;)
        go_on(c, one, UINT32_MAX);
}

/* Lets so much time pass at all nodes, or less if the client gets one more reply. */
static void pass_time(cluster *c, client *one, uint32_t ms)
{
    const uint32_t before = replies(one);
    for (uint32_t passed_ms = 0; passed_ms < ms && replies(one) == before; passed_ms += 100) {
        now_us += 100000;
        for (uint32_t i = 0; i < NODES; i++) {
            ND_ASSERT(nd_engine_check_timeouts(c->nodes[i].engine, now_us) >= 0);
            turn(&c->nodes[i], 0);
        }
        go_on(c, one, before + 1);
    }
}

/* Sends a transaction on keys of groups 0 and 1. */
static void say_mset_across_groups(client *one)
{
    char a[16], b[16], text[64];
    name_in(0, a);
    name_in(1, b);
    snprintf(text, sizeof text, "MSET %s 1 %s 2\r\n", a, b);
    say_raw(one, text);
}

/* A participant's leader hears nothing, but is still heard. So its lanes break late, and the election follows that. */
static void a_broken_lane_renews_a_transactions_deadline(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 1);
    lead_group(&c, 1, 2);
    nd_engine_set_error_text(c.nodes[0].engine, ND_TEXT_UNKNOWN, "UNKNOWN outcome");
    c.cut[0][1] = c.cut[2][1] = true;
    client one = connect_to(&c.nodes[0]);
    say_mset_across_groups(&one);
    go_on_until_queued(&c, &one, c.nodes[0].engine);
    pass_time(&c, &one, 2500);
    nd_engine_set_remote_connected(c.nodes[0].engine, 2, 0);
    pass_time(&c, &one, 1000);
    ND_ASSERT(!replies(&one));
    lead_group(&c, 1, 3);
    pass_time(&c, &one, 1000);
    ND_ASSERT(one.in_len == 5 && memcmp(one.in, "+OK\r\n", 5) == 0);
    client_end(&one);
    cluster_end(&c);
}

/* An SQL process pauses the sequencer for its snapshot, and its node fails before it ends the pause. */
static void a_pause_does_not_use_up_a_transactions_deadline(void)
{
    cluster c;
    nd_position position;
    cluster_start(&c);
    lead(&c, 1);
    client one = connect_to(&c.nodes[1]);
    pass_time(&c, &one, 100);
    ND_ASSERT(nd_engine_pause_transactions(c.nodes[0].engine, 1, 3500, &position) == 1);
    say_mset_across_groups(&one);
    pass_time(&c, &one, 3400);
    ND_ASSERT(!replies(&one));
    pass_time(&c, &one, 1000);
    ND_ASSERT(one.in_len == 5 && memcmp(one.in, "+OK\r\n", 5) == 0);
    client_end(&one);
    cluster_end(&c);
}

/* New requests for the coordinator wait for the reply to a relayed one, which needs the lock of a former coordinator. */
static void a_query_about_a_lock_passes_a_transaction_that_needs_the_lock(void)
{
    cluster c;
    char a[16], b[16], d[16], text[64];
    cluster_start(&c);
    name_in(0, a);
    name_in(1, b);
    name_in(3, d);
    client one = connect_to(&c.nodes[0]);
    lead(&c, 3); /* the nodes share no log here, so node 3 needs a first epoch of its own */
    snprintf(text, sizeof text, "MSET %s 1 %s 1\r\n", a, d);
    say_raw(&one, text);
    hears(&c, &one, "+OK\r\n");
    ND_ASSERT(nd_engine_check_timeouts(c.nodes[2].engine, now_us += 100000) >= 0);
    turn(&c.nodes[2], 0); /* it deletes the commit record */
    client holder = lock_key_at_node_1(&c, b);
    client_end(&holder);
    connect_lanes(&c, 0, 2, false);
    lead_group(&c, 0, 3);
    snprintf(text, sizeof text, "MSET %s 3 %s 3\r\n", a, b);
    say_raw(&one, text);
    go_on_until_queued(&c, &one, c.nodes[0].engine);
    connect_lanes(&c, 0, 2, true);
    pass_time(&c, &one, 2000);
    ND_ASSERT(one.in_len == 10 && memcmp(one.in, "+OK\r\n+OK\r\n", 10) == 0);
    client_end(&one);
    cluster_end(&c);
}

/* Node 2 relays for the coordinator. Its own new commands wait for the reply to one that needs the lock. */
static void a_relay_passes_on_the_release_of_a_lock_that_it_waits_for(void)
{
    cluster c;
    char a[16], b[16], text[64];
    cluster_start(&c);
    name_in(0, a);
    name_in(1, b);
    lead(&c, 1);
    lead_group(&c, 1, 3);
    connect_lanes(&c, 0, 2, false);
    client holder = connect_to(&c.nodes[0]), one = connect_to(&c.nodes[1]);
    c.cut[2][1] = true; /* the coordinator does not hear that the lock is held */
    snprintf(text, sizeof text, "MSET %s 1 %s 2\r\n", a, b);
    say_raw(&holder, text);
    while (!c.nodes[2].engine->locked_n)
        go_on(&c, &holder, 1);
    c.cut[2][1] = false;
    say(&one, "GET", b, NULL, 0);
    go_on_until_queued(&c, &one, c.nodes[2].engine);
    lead_group(&c, 1, 3);
    pass_time(&c, &holder, 2000);
    ND_ASSERT(holder.in_len == 5 && memcmp(holder.in, "+OK\r\n", 5) == 0);
    client_end(&holder);
    client_end(&one);
    cluster_end(&c);
}

/* Python's calls and this worker's requests to the coordinator are numbered independently. */
static void a_call_with_a_scripts_number_is_not_of_its_pipeline(void)
{
    cluster c;
    char a[16], b[16], text[128];
    cluster_start(&c);
    name_in(0, a);
    name_in(1, b);
    lead(&c, 2);
    lead_group(&c, 1, 3);
    c.cut[1][2] = true; /* the script waits for its lock */
    nd_engine *e = c.nodes[0].engine;
    client one = connect_to(&c.nodes[0]);
    snprintf(text, sizeof text, "EVAL \"redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])\" 2 %s %s\r\n",
             a, b);
    say_raw(&one, text);
    go_on_until_queued(&c, &one, c.nodes[1].engine);
    const uint32_t token = e->groups[0].away.first->req.to.conn & ~CONN_CALL;
    ND_ASSERT(nd_engine_call(e, token, 0, 0, (nd_arg[]){text_arg("get"), text_arg("{460}")}, 2, 2, now_us) >= 0);
    go_on(&c, &one, 1);
    c.cut[1][2] = false;
    lead(&c, 3);
    pass_time(&c, &one, 2000);
    ND_ASSERT(one.in_len == 4 && memcmp(one.in, ":1\r\n", 4) == 0);
    client_end(&one);
    cluster_end(&c);
}

/* A client's first command waits for a lock, and its second in the forwarding queue, as the leader lacks its lease. */
static void a_command_that_waited_for_a_lock_keeps_its_place(bool loses_group)
{
    cluster c;
    char key[16];
    cluster_start(&c);
    name_in(1, key);
    worker *w = &c.nodes[0];
    client holder = lock_key_at_node_1(&c, key), one = connect_to(w);
    say(&one, "APPEND", key, "a", 1);
    go_on_until_queued(&c, &one, w->engine);
    if (!loses_group) { /* the lock's release is submitted, and not yet committed */
        const nd_cmdrow *row = w->engine->slice_row;
        const nd_tx tx = w->engine->locks->v[vshard_of(key)].tx;
        const nd_arg argv[3] = {command_name_arg(row), {(const uint8_t *)&tx, ND_TX_BYTES}, text_arg("")};
        coordinator_send_without_reply(w->engine, row, vshard_of(key), argv, 3);
        w->stopped = true;
    }
    nd_engine_set_role(w->engine, 1, 1, 0, c.term, 1);
    say(&one, "APPEND", key, "bb", 2);
    go_on_until_queued(&c, &one, w->engine);
    w->stopped = false;
    commit(w);
    if (loses_group)
        lead_group(&c, 1, 3);
    else
        nd_engine_set_role(w->engine, 1, 1, UINT64_MAX, c.term, 1);
    w->more = true;
    hears(&c, &one, ":1\r\n:3\r\n");
    client_end(&holder);
    client_end(&one);
    cluster_end(&c);
}

/* Turns node 2 until it has a message for node 1, which takes it and logs nothing. */
static void send_without_logging(cluster *c, client *one)
{
    nd_remote_out out;
    for (uint32_t turns = 0; !nd_engine_next_outgoing_message(c->nodes[1].engine, &out); turns++) {
        ND_ASSERT(turns < TURNS_MAX);
        client_io(one);
        turn(&c->nodes[1], 0);
    }
    ND_ASSERT(out.member == 1);
    ND_ASSERT(nd_engine_remote_receive(c->nodes[0].engine, 2, out.kind, out.p, out.n, now_us, now_us / 1000 << 16) >=
              0);
}

/* The coordinator's node sends a lock request, and then a client's write. The read comes between their commits. */
static void a_read_follows_its_write_beside_a_lock_request(void)
{
    cluster c;
    char a[16], b[16], key[16], text[64];
    cluster_start(&c);
    name_in(0, a);
    name_in(1, b);
    snprintf(key, sizeof key, "{%.8s}2", b);
    lead(&c, 2);
    lead_group(&c, 1, 1);
    nd_engine *e = c.nodes[0].engine;
    client holder = connect_to(&c.nodes[1]), one = connect_to(&c.nodes[1]);
    snprintf(text, sizeof text, "MSET %s 1 %s 2\r\n", a, b);
    say_raw(&holder, text);
    send_without_logging(&c, &holder);
    nd_wal_rec *record = nd_engine_sealed_records(e);
    ND_ASSERT(nd_engine_seal_batches(e, now_us / 1000 << 16, 0, now_us, 0) == 1);
    record->term = 1;
    record->index = ++c.nodes[0].index[1];
    nd_engine_on_batches_proposed(e, 1);
    say(&one, "INCR", key, NULL, 0);
    send_without_logging(&c, &one);
    ND_ASSERT(nd_engine_commit(e, &(nd_commit){1, 1, 1}, 1, now_us) >= 0);
    say(&one, "GET", key, NULL, 0);
    send_without_logging(&c, &one);
    c.nodes[0].more = true;
    hears(&c, &one, ":1\r\n$1\r\n1\r\n");
    client_end(&holder);
    client_end(&one);
    cluster_end(&c);
}

/* Node 2 coordinates, and also leads a participant whose disk is damaged. */
static void a_transaction_waits_for_a_damaged_participants_successor(void)
{
    cluster c;
    char a[16], b[16], text[64];
    cluster_start(&c);
    name_in(0, a);
    name_in(1, b);
    lead(&c, 2);
    nd_store_mark_damaged(c.nodes[1].engine->store, vshard_of(b));
    nd_engine_set_error_text(c.nodes[1].engine, ND_TEXT_DEPOSED, "TRYAGAIN deposed");
    client one = connect_to(&c.nodes[0]);
    snprintf(text, sizeof text, "MSET %s 1 %s 2\r\n", a, b);
    say_raw(&one, text);
    while (!nd_engine_pending_count(c.nodes[1].engine) && !replies(&one))
        go_on(&c, &one, 1);
    ND_ASSERT(!replies(&one));
    lead_group(&c, 1, 3);
    ND_ASSERT(nd_engine_check_timeouts(c.nodes[1].engine, now_us += 100000) >= 0);
    c.nodes[1].more = true;
    hears(&c, &one, "+OK\r\n");
    client_end(&one);
    cluster_end(&c);
}

/* The transaction is whole again by itself; nobody else may wait for what was asked about it. */
static void who_asked_about_a_lock_finds_the_next_leader(void)
{
    cluster c;
    char a[16], b[16];
    cluster_start(&c);
    name_in(0, a);
    name_in(1, b);
    client writes = lock_key_at_node_1(&c, b), reads = connect_to(&c.nodes[0]);
    now_us += 400000;
    ND_ASSERT(nd_engine_check_timeouts(c.nodes[0].engine, now_us) >= 0);
    go_on(&c, &reads, 1);
    lead_group(&c, 0, 3);
    say(&reads, "GET", a, NULL, 0);
    hears(&c, &reads, "$-1\r\n"); /* the nodes share no log here */
    client_end(&writes);
    client_end(&reads);
    cluster_end(&c);
}

int main(void)
{
    a_call_with_a_scripts_number_is_not_of_its_pipeline();
    a_relay_passes_on_the_release_of_a_lock_that_it_waits_for();
    a_read_follows_its_write_beside_a_lock_request();
    a_broken_lane_renews_a_transactions_deadline();
    a_pause_does_not_use_up_a_transactions_deadline();
    a_query_about_a_lock_passes_a_transaction_that_needs_the_lock();
    a_command_that_waited_for_a_lock_keeps_its_place(true);
    a_command_that_waited_for_a_lock_keeps_its_place(false);
    a_transaction_waits_for_a_damaged_participants_successor();
    who_asked_about_a_lock_finds_the_next_leader();
    return 0;
}
