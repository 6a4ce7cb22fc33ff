/* test_forward.c: three nodes of one worker in one process: clients that cannot be redirected ask any of them, and get the answer of
 * who leads, whichever lanes there are.
 */
#include "forward_kit.h"
#include "base/clock.h"
#include "base/clock.h"
#include "channels/pubsub.h"
#include "channels/remote_changes.h"
#include "channels/tracking.h"
#include "clients/backpressure.h"
#include "clients/progress.h"
#include "clients/window.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/queues/deferred.h"
#include "groups/refusal.h"

static void any_node_does_what_the_leader_does(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 2);
    client one = connect_to(&c.nodes[0]), other = connect_to(&c.nodes[2]);
    say_raw(&one, "INCR n\r\nINCR n\r\n");
    hears(&c, &one, ":1\r\n:2\r\n");
    say_raw(&one, "MULTI\r\nINCR n\r\nGET n\r\nEXEC\r\n");
    hears(&c, &one, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:3\r\n$1\r\n3\r\n");
    say_raw(&one, "WATCH n\r\nMULTI\r\nINCR n\r\n");
    hears(&c, &one, "+OK\r\n+OK\r\n+QUEUED\r\n");
    say_raw(&other, "INCR n\r\n");
    hears(&c, &other, ":4\r\n");
    say_raw(&one, "EXEC\r\n");
    hears(&c, &one, "*-1\r\n");
    client_end(&one);
    client_end(&other);
    cluster_end(&c);
}

/* Marks that one leader gave say nothing to the next, who may have given the same key a mark of its own. */
static void what_was_watched_at_another_leader_has_changed(void)
{
    cluster c;
    cluster_start(&c);
    client one = connect_to(&c.nodes[0]), other = connect_to(&c.nodes[0]);
    lead(&c, 3);
    say_raw(&other, "WATCH n\r\n");
    hears(&c, &other, "+OK\r\n");
    lead(&c, 2);
    say_raw(&one, "WATCH n\r\nMULTI\r\nINCR n\r\n");
    hears(&c, &one, "+OK\r\n+OK\r\n+QUEUED\r\n");
    lead(&c, 3);
    say_raw(&one, "EXEC\r\n");
    hears(&c, &one, "*-1\r\n");
    client_end(&one);
    client_end(&other);
    cluster_end(&c);
}

static void who_cannot_reach_the_leader_asks_through_another(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 2);
    connect_lanes(&c, 0, 1, false);
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, "INCR n\r\nINCR n\r\nGET n\r\n");
    hears(&c, &one, ":1\r\n:2\r\n$1\r\n2\r\n");
    connect_lanes(&c, 0, 1, true);
    say_raw(&one, "INCR n\r\n");
    hears(&c, &one, ":3\r\n");

    connect_lanes(&c, 0, 1, false); /* and when the one between cannot either, they wait for who can */
    connect_lanes(&c, 1, 2, false);
    say_raw(&one, "INCR n\r\n");
    go_on(&c, &one, 2);
    ND_ASSERT(replies(&one) == 1);
    lead(&c, 3);
    hears(&c, &one, ":1\r\n"); /* the nodes share no log here */
    client_end(&one);
    cluster_end(&c);
}

/* Its leader dies with a pipeline: the reads are sent again, and the write still follows them. */
static void a_read_does_not_see_what_its_client_wrote_later(void)
{
    cluster c;
    cluster_start(&c);
    client one = connect_to(&c.nodes[0]);
    for (uint32_t through = 0; through < 2; through++) {
        lead(&c, 2);
        if (through) /* node 3 passes them on */
            connect_lanes(&c, 0, 1, false);
        say_raw(&one, "GET n\r\nGET n\r\nINCR n\r\nGET n\r\n");
        for (uint32_t i = 0; i < 5; i++) {
            client_io(&one);
            turn_if_called(&c.nodes[0], 5);
        }
        c.cut[0][1] = c.cut[2][1] = true;
        carry(&c);
        connect_lanes(&c, 0, 1, false);
        connect_lanes(&c, 1, 2, false);
        lead(&c, 3);
        hears(&c, &one, through ? "$1\r\n1\r\n$1\r\n1\r\n:2\r\n$1\r\n2\r\n" : "$-1\r\n$-1\r\n:1\r\n$1\r\n1\r\n");
        connect_lanes(&c, 0, 1, true);
        connect_lanes(&c, 1, 2, true);
    }
    client_end(&one);
    cluster_end(&c);
}

/* A command that a new leader keeps, as it may not answer yet, must not wait for one that waits for it. */
static void a_new_leader_that_loses_the_group_gives_commands_back(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 2);
    for (uint32_t group = 0; group < GROUPS / WORKERS; group++)
        nd_engine_set_role(c.nodes[1].engine, group, 1, 0, c.term, 2);
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, "INCR n\r\nGET n\r\n");
    go_on(&c, &one, 2);
    ND_ASSERT(replies(&one) == 0);
    lead(&c, 1);
    hears(&c, &one, ":1\r\n$1\r\n1\r\n");
    client_end(&one);
    cluster_end(&c);
}

static void a_node_whose_own_replica_is_halted_asks_the_leader(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 2);
    for (uint32_t group = 0; group < GROUPS / WORKERS; group++)
        nd_engine_halt(c.nodes[0].engine, group, "HALTED");
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, "INCR n\r\nGET n\r\n");
    hears(&c, &one, ":1\r\n$1\r\n1\r\n");
    say_raw(&one, "MULTI\r\nINCR n\r\nEXEC\r\n");
    hears(&c, &one, "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
    client_end(&one);
    cluster_end(&c);
}

/* A client of node 1, which has no replica: it speaks RESP3 and is told of changes. Node 2 leads, and n is 1. */
static client start_tracking(cluster *c, uint32_t flags)
{
    cluster_start(c);
    lead(c, 2);
    client one = connect_to(&c->nodes[0]);
    say_raw(&one, "INCR n\r\n");
    hears(c, &one, ":1\r\n");
    nd_engine *e = c->nodes[0].engine;
    const conn *its = e->conns[0];
    ND_ASSERT(nd_engine_conn_set_modes(e, its->idx, its->origin.gen, 3, 0) == 1);
    nd_engine_set_tracking(e, its->idx, its->origin.gen, flags, &(nd_track_to){0});
    tracking_peer_died(e, 1); /* the node has no other worker that could say that it knows */
    return one;
}

/* A node without a replica hears of no change: what its clients read there must not be kept. */
/* After other replies, the acknowledgements of a transaction are sent without waiting for its result. */
#define EMPTY "MULTI\r\nEXEC\r\n"
#define EMPTY_REPLY "+OK\r\n*0\r\n"

/* Its lease is over: what it has may be old, and is no answer in the place of one command. */
static void a_transaction_that_reads_waits_for_the_next_leader(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 1);
    client one = connect_to(&c.nodes[0]), other = connect_to(&c.nodes[1]);
    for (uint32_t group = 0; group < GROUPS / WORKERS; group++)
        nd_engine_set_role(c.nodes[0].engine, group, 1, 1, c.term, 1);
    client watcher = connect_to(&c.nodes[0]);
    say_raw(&one, EMPTY "MULTI\r\nGET n\r\nEXEC\r\n");
    say_raw(&other, EMPTY "MULTI\r\nGET n\r\nEXEC\r\n");
    say_raw(&watcher, EMPTY "WATCH n\r\n");
    hears(&c, &one, EMPTY_REPLY "+OK\r\n+QUEUED\r\n");
    hears(&c, &other, EMPTY_REPLY "+OK\r\n+QUEUED\r\n");
    hears(&c, &watcher, EMPTY_REPLY);
    lead(&c, 2);
    hears(&c, &watcher, "+OK\r\n");
    client_end(&watcher);
    hears(&c, &one, "*1\r\n$-1\r\n");
    hears(&c, &other, "*1\r\n$-1\r\n");
    client_end(&one);
    client_end(&other);
    cluster_end(&c);
}

#define FLUSH ">2\r\n$10\r\ninvalidate\r\n_\r\n"

/* A tick of the first node, which has no replicas. */
static void subscribe(cluster *c)
{
    now_us += 500000;
    nd_engine_subscribe_changes(c->nodes[0].engine, NULL, 0, now_us);
    carry(c);
    carry(c);
    flush(&c->nodes[0]);
}

static void a_node_without_replicas_hears_of_changes_or_flushes(void)
{
    cluster c;
    client one = start_tracking(&c, ND_TRACK_ON), other = connect_to(&c.nodes[1]);
    say_raw(&one, "GET n\r\n");
    hears(&c, &one, "$1\r\n1\r\n");
    subscribe(&c);
    hears(&c, &one, FLUSH); /* it was read before the subscription */
    say_raw(&one, "GET n\r\n");
    hears(&c, &one, "$1\r\n1\r\n");
    subscribe(&c);
    say_raw(&other, "INCR n\r\n");
    hears(&c, &other, ":2\r\n");
    hears(&c, &one, ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nn\r\n");

    say_raw(&one, "GET n\r\n");
    hears(&c, &one, "$1\r\n2\r\n");
    c.cut[1][0] = true; /* a message is dropped on a lane that stays up */
    say_raw(&other, "INCR n\r\n");
    hears(&c, &other, ":3\r\n");
    carry(&c);
    c.cut[1][0] = false;
    subscribe(&c);
    hears(&c, &one, FLUSH);

    say_raw(&one, "GET n\r\n");
    hears(&c, &one, "$1\r\n3\r\n");
    client_end(&one);
    client_end(&other);
    cluster_end(&c);
}

/* Other connections may read for one that is told of prefixes. */
static void who_follows_prefixes_hears_that_changes_may_be_missed(void)
{
    cluster c;
    client one = start_tracking(&c, ND_TRACK_ON | ND_TRACK_BCAST);
    say_raw(&one, "INCR n\r\n");
    hears(&c, &one, ":2\r\n");
    lead(&c, 3);
    say_raw(&one, "INCR n\r\n");
    hears(&c, &one, ":1\r\n>2\r\n$10\r\ninvalidate\r\n_\r\n"); /* the nodes share no log here */
    client_end(&one);
    cluster_end(&c);
}

/* Nodes take messages of up to 18 MiB from each other: carry() looks at that. */
static void an_answer_larger_than_a_message_is_whole(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 2);
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, "SETRANGE n 3000000 x\r\n");
    hears(&c, &one, ":3000001\r\n");
    for (uint32_t through = 0; through < 2; through++) {
        connect_lanes(&c, 0, 1, !through); /* node 3 passes it on */
        one.in_len = 0;
        say_raw(&one, "MGET n n n n n n n n n n\r\nPTTL n\r\n");
        go_on(&c, &one, 12);
        ND_ASSERT(one.in_len == 5 + 10 * (10 + 3000001 + 2) + 5 && one.in[one.in_len - 8] == 'x');
    }
    client_end(&one);
    cluster_end(&c);
}

/* Each that joins has a number of its own, and those before it do not come back. */
static void nodes_come_and_go(void)
{
    cluster c;
    cluster_start(&c);
    for (uint32_t member = 10; member < 200; member++) {
        nd_engine_set_remote_connected(c.nodes[0].engine, member, 1);
        nd_engine_set_remote_connected(c.nodes[0].engine, member, 0);
    }
    const uint8_t nothing = 0;
    ND_ASSERT(nd_engine_remote_receive(c.nodes[0].engine, 200, ND_REMOTE_COMMANDS, &nothing, 0, now_us, 0) == 0);
    cluster_end(&c);
}

/* The leader without a lease must not publish before it hands the transaction on. */
static void a_transaction_publishes_once(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 1);
    client one = connect_to(&c.nodes[0]), listener = connect_to(&c.nodes[0]);
    say_raw(&listener, "SUBSCRIBE news\r\n");
    go_on(&c, &listener, 1);
    for (uint32_t group = 0; group < GROUPS / WORKERS; group++)
        nd_engine_set_role(c.nodes[0].engine, group, 1, 1, c.term, 1);
    say_raw(&one, EMPTY "MULTI\r\nGET n\r\nPUBLISH news a\r\nEXEC\r\n");
    hears(&c, &one, EMPTY_REPLY "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    lead(&c, 1);
    hears(&c, &one, "*2\r\n$-1\r\n:1\r\n");
    size_t kept = 0; /* the listener's output waits for worker 1, which this test does not have */
    for (uint32_t i = 0; i < c.nodes[0].engine->cfg.connections_max; i++)
        kept += c.nodes[0].engine->conns[i] ? conn_unsent_bytes(c.nodes[0].engine->conns[i]) : 0;
    ND_ASSERT(kept ==
              strlen("*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\na\r\n"));
    client_end(&one);
    client_end(&listener);
    cluster_end(&c);
}

/* The second stream's leader delivers an entry, and its reply is lost. */
static void a_read_of_two_streams_tells_of_an_unknown_outcome(void)
{
    cluster c;
    char first[16], second[16], text[256];
    cluster_start(&c);
    lead(&c, 1);
    lead_group(&c, 1, 2);
    for (uint32_t i = 0; i < NODES; i++)
        nd_engine_set_member_id(c.nodes[i].engine, i + 1);
    name_in(0, first);
    name_in(1, second);
    client one = connect_to(&c.nodes[0]);
    for (int i = 0; i < 2; i++) {
        const char *name = i ? second : first;
        snprintf(text, sizeof text, "XADD %s 1-1 a b\r\nXGROUP CREATE %s g 0\r\n", name, name);
        say_raw(&one, text);
        hears(&c, &one, "$3\r\n1-1\r\n+OK\r\n");
    }
    snprintf(text, sizeof text, "XREADGROUP GROUP g me STREAMS %s %s > >\r\n", first, second);
    say_raw(&one, text);
    one.in_len = 0;
    const uint64_t *claims = &c.nodes[1].engine->m->by_command[nd_cmdtab_by_id(c.nodes[1].tab, 490)->number].runs;
    for (uint32_t turns = 0; !*claims || !count_sent(&c.nodes[0].engine->groups[1]); turns++) {
        ND_ASSERT(turns < TURNS_MAX);
        client_io(&one);
        carry(&c);
        turn(&c.nodes[0], 0);
    }
    c.cut[1][0] = true;
    carry(&c);
    now_us += 5000000;
    ND_ASSERT(nd_engine_check_timeouts(c.nodes[0].engine, now_us) >= 0);
    flush(&c.nodes[0]);
    hears(&c, &one, "-UNKNOWN\r\n");
    client_end(&one);
    cluster_end(&c);
}

static void commands_of_other_nodes_have_a_time_budget(void)
{
    cluster c;
    turn_us = 50;
    cluster_start(&c);
    turn_us = 0;
    lead(&c, 2);
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, "SETRANGE n 7999999 x\r\n");
    hears(&c, &one, ":8000000\r\n");
    const uint64_t *runs = &c.nodes[1].engine->m->by_command[nd_cmdtab_by_id(c.nodes[1].tab, 23)->number].runs;
    say_raw(&one, "BITCOUNT n\r\nBITCOUNT n\r\nBITCOUNT n\r\n");
    for (uint32_t turns = 0; *runs == 0; turns++) {
        ND_ASSERT(turns < TURNS_MAX);
        client_io(&one);
        turn(&c.nodes[0], 0);
        carry(&c);
    }
    ND_ASSERT(*runs == 1);
    hears(&c, &one, ":4\r\n:4\r\n:4\r\n");
    client_end(&one);
    cluster_end(&c);
}

static void a_lane_that_comes_up_is_told_of_subscribers(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 1);
    client one = connect_to(&c.nodes[0]), listener = connect_to(&c.nodes[1]);
    say_raw(&listener, "SUBSCRIBE news\r\n");
    go_on(&c, &listener, 1);
    for (uint32_t up = 0; up < 2; up++) {
        nd_engine_pubsub_link_changed(c.nodes[0].engine, 2, up);
        nd_engine_pubsub_link_changed(c.nodes[1].engine, 1, up);
        pubsub_tick(c.nodes[1].engine);
        carry(&c);
        say_raw(&one, "PUBLISH news a\r\n");
        hears(&c, &one, up ? ":1\r\n" : ":0\r\n");
    }
    client_end(&one);
    client_end(&listener);
    cluster_end(&c);
}

/* A write was sent to the old leader. The question about it and a transaction's step have gone to the new one. */
static void a_broken_lane_fails_only_its_own_commands(uint32_t broken)
{
    cluster c;
    cluster_start(&c);
    nd_engine *e = c.nodes[0].engine;
    client one = connect_to(&c.nodes[0]);
    lead(&c, 2);
    c.cut[0][1] = true;
    say_raw(&one, "INCR n\r\n");
    go_on(&c, &one, 1);
    group *g = e->groups;
    while (!count_sent(g))
        g++;
    lead(&c, 3);
    const dest step = {.src = SRC_LOCAL, .conn = CONN_CALL | 1, .seq = 1};
    forward_enqueue(e, g, &(vshard_request){e->slice_row, g->first, 1, &(nd_arg){(const uint8_t *)"x", 1}, &step});
    ND_ASSERT(count_sent(g) == 2);
    connect_lanes(&c, 0, broken, false);
    uint32_t at_new_leader = 0;
    for (const forward_cmd *k = g->away.first; k; k = k->next)
        at_new_leader += k->state == FORWARD_SENT && k->member == 3;
    ND_ASSERT(at_new_leader == (broken == 1 ? 2 : 0));
    client_end(&one);
    cluster_end(&c);
}

static void a_leaving_leader_answers_what_it_has_and_gets_no_more(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 2);
    nd_engine *e = c.nodes[0].engine;
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, "INCR n\r\n");
    while (!nd_engine_awaits_remote(e, 2)) {
        client_io(&one);
        turn_if_called(&c.nodes[0], 5);
    }
    nd_engine_set_remote_leaving(e, 2);
    hears(&c, &one, ":1\r\n");
    say_raw(&one, "INCR n\r\n");
    go_on(&c, &one, 2);
    ND_ASSERT(replies(&one) == 1 && !nd_engine_awaits_remote(e, 2));
    connect_lanes(&c, 0, 1, false); /* it has restarted, and leads again */
    connect_lanes(&c, 0, 1, true);
    hears(&c, &one, ":2\r\n");
    client_end(&one);
    cluster_end(&c);
}

/* Turns one node, which logs nothing, until it has taken the client's request. */
static void take_without_logging(worker *w, client *one)
{
    w->stopped = true;
    while (!nd_engine_pending_count(w->engine)) {
        client_io(one);
        turn_if_called(w, 5);
    }
}

/* Node 2 gets a script, and runs it only after the sender has given up. It is deposed by then, or finds a key of another
 * group. Node 3 coordinates. */
static void a_script_does_not_land_after_its_sender_gave_up(bool is_deposed)
{
    cluster c;
    char a[16], b[16], text[160];
    nd_remote_out out;
    cluster_start(&c);
    name_in(1, a);
    name_in(is_deposed ? 1 : 0, b);
    lead(&c, 3);
    lead_group(&c, 1, 2);
    client one = connect_to(&c.nodes[0]);
    snprintf(text, sizeof text, "EVAL \"redis.call('set', KEYS[1], 0) return redis.call('incr', '%s')\" 1 %s\r\n", b,
             a);
    say_raw(&one, text);
    take_without_logging(&c.nodes[0], &one);
    while (nd_engine_next_outgoing_message(c.nodes[0].engine, &out))
        ND_ASSERT(nd_engine_remote_receive(c.nodes[out.member - 1].engine, 1, out.kind, out.p, out.n, now_us,
                                           now_us / 1000 << 16) >= 0);
    connect_lanes(&c, 0, 1, false);
    if (is_deposed)
        lead_group(&c, 1, 3);
    c.cut[0][2] = true; /* nobody answers the question about it */
    c.nodes[0].more = c.nodes[1].more = true;
    go_on(&c, &one, 1);
    for (uint32_t ticks = 0; !replies(&one); ticks++) {
        ND_ASSERT(ticks < TURNS_MAX);
        ND_ASSERT(nd_engine_check_timeouts(c.nodes[0].engine, now_us += 1000000) >= 0);
        go_on(&c, &one, 1);
    }
    ND_ASSERT(nd_engine_check_timeouts(c.nodes[0].engine, now_us += 5000000) >= 0);
    c.cut[0][2] = false;
    ND_ASSERT(one.in_len == 10 && memcmp(one.in, "-UNKNOWN\r\n", 10) == 0);
    connect_lanes(&c, 0, 1, true);
    say(&one, "GET", b, NULL, 0);
    hears(&c, &one, "$-1\r\n");
    say_raw(&one, text);
    hears(&c, &one, ":1\r\n");
    client_end(&one);
    cluster_end(&c);
}

/* The lease lasts while a read leaves the queue, and is mostly over when its large value has been copied. */
static void a_read_whose_lease_ends_stays_before_its_clients_write(void)
{
    static char value[4 << 20];
    char key[16];
    cluster c;
    cluster_start(&c);
    lead(&c, 1);
    name_in(1, key);
    nd_engine *e = c.nodes[0].engine;
    client one = connect_to(&c.nodes[0]);
    say(&one, "SET", key, value, sizeof value);
    hears(&c, &one, "+OK\r\n");
    one.in_len = 0;
    nd_engine_set_role(e, 1, 1, 0, c.term, 1);
    say(&one, "GET", key, NULL, 0);
    say(&one, "DEL", key, NULL, 0);
    while (nd_engine_pending_count(e) < 2)
        go_on(&c, &one, 1);
    nd_engine_set_role(e, 1, 1, nd_clock_us() + 100, c.term, 1);
    nd_engine_set_role(e, 1, 1, UINT64_MAX, c.term, 1);
    c.nodes[0].more = true;
    go_on(&c, &one, 2);
    ND_ASSERT(one.in_len >= 10 && memcmp(one.in, "$4194304\r\n", 10) == 0);
    client_end(&one);
    cluster_end(&c);
}

/* A leader that is cut off keeps its own client's write beyond the deadline, and then learns of its successor. */
static void a_write_is_not_passed_on_after_its_deadline(const char *request, const char *reply, bool is_proposed)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 1);
    nd_engine *e = c.nodes[0].engine;
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, request);
    take_without_logging(&c.nodes[0], &one);
    const uint32_t number = is_proposed ? propose_entry(e, 1) : 0;
    now_us += 5000000;
    ND_ASSERT(nd_engine_check_timeouts(e, now_us) >= 0);
    flush(&c.nodes[0]);
    while (one.in_len < strlen(reply))
        client_io(&one);
    ND_ASSERT(memcmp(one.in, reply, strlen(reply)) == 0);
    lead(&c, 2);
    if (is_proposed)
        overwrite_first_entry(e, number, c.term);
    commit(&c.nodes[0]);
    c.nodes[0].more = true;
    go_on(&c, &one, UINT32_MAX);
    say_raw(&one, "GET n\r\n");
    hears(&c, &one, "$-1\r\n");
    client_end(&one);
    cluster_end(&c);
}

/* The other nodes are up, and refuse it each time that it is sent to one of them. */
static void a_write_to_a_group_without_a_leader_fails_by_its_deadline(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 0);
    nd_engine *e = c.nodes[0].engine;
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, "INCR n\r\n");
    go_on(&c, &one, 1);
    for (uint32_t ms = 0; ms < 2 * e->waits.timeouts.command_ms && !replies(&one); ms += 100) {
        now_us += 100000;
        ND_ASSERT(nd_engine_check_timeouts(e, now_us) >= 0);
        flush(&c.nodes[0]);
        go_on(&c, &one, 1);
    }
    ND_ASSERT(e->m->commands_forwarded > 1 && replies(&one) == 1 && !memcmp(one.in, "-CLUSTERDOWN", 12));
    client_end(&one);
    cluster_end(&c);
}

/* After a failed handover, the leader has a new term, and new commands wait for the replies to those of the old one. */
static void a_command_does_not_wait_for_replies_from_an_earlier_term(void)
{
    cluster c;
    cluster_start(&c);
    lead(&c, 2);
    nd_engine *e = c.nodes[0].engine;
    client slow = connect_to(&c.nodes[0]), next = connect_to(&c.nodes[0]);
    c.cut[0][1] = true;
    say_raw(&slow, "GET n\r\n");
    while (!nd_engine_awaits_remote(e, 2))
        go_on(&c, &slow, 1);
    c.cut[0][1] = false;
    lead(&c, 2);
    say_raw(&next, "INCR n\r\n");
    hears(&c, &next, ":1\r\n");
    ND_ASSERT(nd_engine_awaits_remote(e, 2));
    client_end(&slow);
    client_end(&next);
    cluster_end(&c);
}

static void a_damaged_leader_leaves_the_reply_to_its_successor(const char *request, const char *reply)
{
    cluster c;
    nd_clock_set(now_us);
    cluster_start(&c);
    nd_clock_set(now_us += 1000000); /* the receipts are older than the request */
    lead(&c, 2);
    nd_store_mark_damaged(c.nodes[1].engine->store, vshard_of("n"));
    client one = connect_to(&c.nodes[0]);
    say_raw(&one, request);
    go_on(&c, &one, 1);
    ND_ASSERT(!replies(&one));
    lead(&c, 3);
    hears(&c, &one, reply);
    client_end(&one);
    cluster_end(&c);
    nd_clock_set(0);
}

static void check_deadlines_after(worker *w, client *one, uint32_t ms)
{
    now_us += 1000 * (uint64_t)ms;
    turn(w, 1);
    ND_ASSERT(nd_engine_check_timeouts(w->engine, now_us) >= 0);
    client_io(one);
}

/* Returns the client's state at the second worker, where earlier commands seem to have used up its window. */
static origin *close_window(worker *ws, client *one)
{
    say(one, "SET", key_of(1, 0), "0", 1);
    while (!ws[1].engine->m->commands_served_for_peers || ws[0].engine->conns[0]->writing) {
        client_io(one);
        turn(&ws[0], 1);
        turn(&ws[1], 1);
    }
    origin *from = &ws[1].engine->backpressure[0].origins[0];
    from->promised = ws[1].engine->window + 1;
    return from;
}

/* The key's worker parks the write. Or it is starting or lacks CPU time, so it reads its ring late. */
static void a_write_that_waited_is_not_passed_on_after_unknown(uint32_t waited_ms, bool is_parked)
{
    worker ws[WORKERS];
    nd_remote_out out;
    start_both(ws);
    nd_engine *late = ws[1].engine;
    client one = connect_to(&ws[0]);
    origin *from = is_parked ? close_window(ws, &one) : NULL;
    for (uint32_t group = GROUPS / WORKERS; group < GROUPS; group++) {
        nd_engine_set_replicated(late, group, 1);
        nd_engine_set_role(late, group, 0, 0, 1, 2);
    }
    say(&one, "SET", key_of(1, 0), "1", 1);
    while (!ws[0].engine->conns[0] || !ws[0].engine->conns[0]->writing) {
        client_io(&one);
        turn(&ws[0], 0);
    }
    if (is_parked)
        turn(&ws[1], 1);
    check_deadlines_after(&ws[0], &one, waited_ms);
    if (is_parked) {
        ND_ASSERT(from->parked.len);
        turn(&ws[1], 1);
        from->promised = 0;
        window_reopen(late, 0, 0, from);
    }
    turn(&ws[1], 1);
    check_deadlines_after(&ws[0], &one, 0);
    check_deadlines_after(&ws[0], &one, 3000);
    const bool has_error = ws[0].engine->m->deadline_refusals > 0;
    ND_ASSERT(has_error == (waited_ms > late->cfg.deadline_ms));
    nd_engine_set_remote_connected(late, 2, 1);
    ND_ASSERT(nd_engine_next_outgoing_message(late, &out) == !has_error);
    client_end(&one);
    end_both(ws);
}

/* The client's worker was stalled, and checks its deadlines before it has read its ring. */
static void an_unread_notice_defers_the_deadline(void)
{
    worker ws[WORKERS];
    start_both(ws);
    nd_engine *own = ws[0].engine, *other = ws[1].engine;
    const uint64_t deadline_us = 1000ull * own->cfg.deadline_ms;
    client one = connect_to(&ws[0]);
    for (uint32_t group = GROUPS / WORKERS; group < GROUPS; group++) {
        nd_engine_set_replicated(other, group, 1);
        nd_engine_set_role(other, group, 0, 0, 1, 2);
    }
    say(&one, "SET", key_of(1, 0), "1", 1);
    while (!other->m->commands_served_for_peers) {
        client_io(&one);
        turn(&ws[0], 1);
        turn(&ws[1], 1);
    }
    now_us += deadline_us / 2;
    turn(&ws[1], 1);
    for (uint32_t group = GROUPS / WORKERS; group < GROUPS; group++)
        nd_engine_set_role(other, group, 0, 0, 2, 3); /* an election is progress */
    ND_ASSERT(nd_engine_check_timeouts(other, now_us) >= 0);
    now_us += deadline_us / 2;
    ND_ASSERT(nd_engine_check_timeouts(own, now_us) >= 0);
    check_deadlines_after(&ws[0], &one, 0);
    ND_ASSERT(own->m->deadline_refusals == 0);
    check_deadlines_after(&ws[0], &one, own->cfg.deadline_ms);
    ND_ASSERT(own->m->deadline_refusals == 1);
    client_end(&one);
    end_both(ws);
}

static void follow_connected_leader(nd_engine *e, uint32_t vshard)
{
    nd_engine_set_replicated(e, group_number_of_vshard(e, vshard), 1);
    nd_engine_set_role(e, group_number_of_vshard(e, vshard), 0, 0, 1, 2);
    nd_engine_set_remote_connected(e, 2, 1);
}

/* The write has waited in queues that each began a deadline of their own. Only a notice in time moves the client's. */
static void a_write_keeps_its_deadline_between_queues(uint32_t notice_ms, bool is_passed_on)
{
    worker ws[WORKERS];
    nd_remote_out out;
    start_both(ws);
    nd_engine *e = ws[0].engine;
    const nd_arg argv[] = {{(const uint8_t *)"incr", 4}, {(const uint8_t *)"b", 1}};
    const uint32_t vshard = nd_vshard_of_key(&argv[1]);
    dest to = {.src = SRC_LOCAL, .resp = 2, .patient = true, .start_ms = (uint32_t)(now_us / 1000)};
    follow_connected_leader(e, vshard);
    now_us += 1000ull * notice_ms;
    turn(ws, 1);
    for (to.seq = 100; to.seq > 0; to.seq--)
        progress_send(e, &to, PROGRESS_MADE);
    now_us += 1000ull * (e->cfg.deadline_ms - notice_ms);
    ND_ASSERT(nd_engine_check_timeouts(e, now_us) >= 0);
    const nd_cmdrow *row = nd_cmdtab_find(ws->tab, argv, 2);
    forward_enqueue(e, vshard_group(e, vshard), &(vshard_request){row, vshard, 2, argv, &to});
    ND_ASSERT(!nd_engine_next_outgoing_message(e, &out));
    to.seq = 100;
    forward_enqueue(e, vshard_group(e, vshard), &(vshard_request){row, vshard, 2, argv, &to});
    ND_ASSERT(nd_engine_next_outgoing_message(e, &out) == is_passed_on);
    now_us += 2000ull * e->cfg.deadline_ms;
    ND_ASSERT(nd_engine_check_timeouts(e, now_us) >= 0 && !e->renewals.entries);
    end_both(ws);
}

/* No notice can restart the deadline of a write that has waited for a lock or the disk for nearly as long. */
static void a_deferred_write_is_not_passed_on_near_its_deadline(uint32_t left_ms, bool is_passed_on)
{
    worker ws[WORKERS];
    nd_remote_out out;
    start_both(ws);
    nd_engine *e = ws[0].engine;
    const nd_arg argv[] = {{(const uint8_t *)"incr", 4}, {(const uint8_t *)"b", 1}};
    const dest to = {.conn = CONN_CALL, .gen = e->life, .src = SRC_LOCAL, .resp = 2, .patient = true};
    const uint32_t vshard = nd_vshard_of_key(&argv[1]);
    follow_connected_leader(e, vshard);
    turn(ws, 1);
    deferred_cmd *write = deferred_new(e, &(vshard_request){nd_cmdtab_find(ws->tab, argv, 2), vshard, 2, argv, &to});
    now_us += 1000 * (uint64_t)(e->cfg.deadline_ms - left_ms);
    turn(ws, 1);
    deferred_resubmit_command(e, write);
    ND_ASSERT(nd_engine_next_outgoing_message(e, &out) == is_passed_on);
    end_both(ws);
}

int main(void)
{
    a_write_keeps_its_deadline_between_queues(2000, true);
    a_write_keeps_its_deadline_between_queues(3900, false);
    an_unread_notice_defers_the_deadline();
    a_deferred_write_is_not_passed_on_near_its_deadline(1000, true);
    a_deferred_write_is_not_passed_on_near_its_deadline(100, false);
    for (int is_parked = 0; is_parked < 2; is_parked++) {
        a_write_that_waited_is_not_passed_on_after_unknown(2000, is_parked);
        a_write_that_waited_is_not_passed_on_after_unknown(5000, is_parked);
    }
    a_damaged_leader_leaves_the_reply_to_its_successor("GET n\r\n", "$-1\r\n");
    a_damaged_leader_leaves_the_reply_to_its_successor("INCR n\r\n", ":1\r\n");
    a_command_does_not_wait_for_replies_from_an_earlier_term();
    for (uint32_t is_proposed = 0; is_proposed < 2; is_proposed++) {
        a_write_is_not_passed_on_after_its_deadline("INCR n\r\n", "-UNKNOWN\r\n", is_proposed);
        a_write_is_not_passed_on_after_its_deadline("MULTI\r\nINCR n\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n-UNKNOWN\r\n",
                                                    is_proposed);
        a_write_is_not_passed_on_after_its_deadline("EVAL \"redis.call('incr', 'n')\" 1 n\r\n", "-UNKNOWN\r\n",
                                                    is_proposed);
    }
    a_write_to_a_group_without_a_leader_fails_by_its_deadline();
    a_read_whose_lease_ends_stays_before_its_clients_write();
    a_script_does_not_land_after_its_sender_gave_up(true);
    a_script_does_not_land_after_its_sender_gave_up(false);
    a_leaving_leader_answers_what_it_has_and_gets_no_more();
    a_broken_lane_fails_only_its_own_commands(1);
    a_broken_lane_fails_only_its_own_commands(2);
    a_lane_that_comes_up_is_told_of_subscribers();
    a_transaction_publishes_once();
    a_read_of_two_streams_tells_of_an_unknown_outcome();
    commands_of_other_nodes_have_a_time_budget();
    nodes_come_and_go();
    an_answer_larger_than_a_message_is_whole();
    a_transaction_that_reads_waits_for_the_next_leader();
    a_node_without_replicas_hears_of_changes_or_flushes();
    who_follows_prefixes_hears_that_changes_may_be_missed();
    a_node_whose_own_replica_is_halted_asks_the_leader();
    any_node_does_what_the_leader_does();
    what_was_watched_at_another_leader_has_changed();
    who_cannot_reach_the_leader_asks_through_another();
    a_new_leader_that_loses_the_group_gives_commands_back();
    a_read_does_not_see_what_its_client_wrote_later();
    return 0;
}
