/* test_forward_locks.c: forwarded commands and the locks of distributed transactions do not wait for each other in a
 * circle.
 */
#include "forward_kit.h"
#include "engine/entry.h"
#include "groups/coordinator/coordinator.h"
#include "groups/queues/lock_table.h"
#include "groups/txn/participants.h"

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
    a_broken_lane_renews_a_transactions_deadline();
    a_pause_does_not_use_up_a_transactions_deadline();
    a_query_about_a_lock_passes_a_transaction_that_needs_the_lock();
    a_transaction_waits_for_a_damaged_participants_successor();
    who_asked_about_a_lock_finds_the_next_leader();
    return 0;
}
