/* test_order.c: a connection's commands on one key keep their order, whatever becomes of the batches that hold them.
 * The nodes do not replicate, so each new leader begins without the key.
 */
#include "forward_kit.h"
#include "groups/log/batch.h"

typedef struct scene { /* node 1 leads, and logs only when a test says so */
    cluster nodes;
    nd_engine *engine;
    uint32_t group; /* of the key "n" */
    client own, other;
} scene;

/* Lets node 1 read all of the text. */
static void send_text(scene *s, client *from, const char *text)
{
    const uint64_t wanted = s->engine->m->bytes_in + strlen(text);
    say_raw(from, text);
    while (s->engine->m->bytes_in < wanted) {
        client_io(from);
        turn_if_called(&s->nodes.nodes[0], 5);
    }
}

static void propose_text(scene *s, client *from, const char *text, uint64_t index)
{
    send_text(s, from, text);
    s->group = propose_entry(s->engine, index);
}

static void commit_entry(scene *s, uint64_t index)
{
    ND_ASSERT(nd_engine_commit(s->engine, &(nd_commit){s->group, index, index}, 1, now_us) >= 0);
}

static void let_a_second_pass(scene *s)
{
    now_us += 1000000;
    turn(&s->nodes.nodes[0], 0);
}

static void expect(scene *s, const char *text)
{
    s->nodes.nodes[0].more = true;
    for (uint32_t i = 0; i < 100 && s->own.in_len < strlen(text); i++)
        go_on(&s->nodes, &s->own, replies(&s->own) + 1);
    const bool is_equal = s->own.in_len == strlen(text) && memcmp(s->own.in, text, strlen(text)) == 0;
    if (!is_equal)
        fprintf(stderr, "expected: %s\ngot: %.*s\n", text, (int)s->own.in_len, s->own.in);
    ND_ASSERT(is_equal);
}

static void a_read_is_not_older_than_the_one_before_it(scene *s)
{
    propose_text(s, &s->own, "INCR n\r\n", 1);
    propose_text(s, &s->other, "INCR n\r\n", 2);
    send_text(s, &s->own, "GET n\r\n");
    commit_entry(s, 1);
    send_text(s, &s->own, "GET n\r\n");
    commit_entry(s, 2);
    expect(s, ":1\r\n$1\r\n1\r\n$1\r\n1\r\n");
}

/* The client's newest write is in another group, so its read waits for a batch without a write of its own. */
static void a_read_waits_for_an_earlier_read(scene *s)
{
    char key[16], text[32];
    propose_text(s, &s->own, "INCR n\r\n", 1);
    propose_text(s, &s->other, "INCR n\r\n", 2);
    name_in(s->group ^ 1, key);
    snprintf(text, sizeof text, "INCR %s\r\nGET n\r\n", key);
    propose_text(s, &s->own, text, 1);
    commit_entry(s, 1);
    s->group ^= 1;
    commit_entry(s, 1);
    send_text(s, &s->own, "GET n\r\n");
    commit_entry(s, 2);
    expect(s, ":1\r\n:1\r\n$1\r\n2\r\n$1\r\n2\r\n");
}

static void a_read_does_not_see_a_later_write_after_a_handover(scene *s)
{
    propose_text(s, &s->own, "SET n a\r\n", 1);
    send_text(s, &s->own, "GET n\r\n");
    lead(&s->nodes, 2);
    send_text(s, &s->own, "SET n b\r\n");
    commit_entry(s, 1);
    expect(s, "+OK\r\n$1\r\na\r\n+OK\r\n");
}

static void a_read_that_arrives_without_a_lease_goes_to_the_next_leader(scene *s)
{
    propose_text(s, &s->own, "SET n a\r\n", 1);
    nd_engine_set_role(s->engine, s->group, 1, 1, s->nodes.term, 1);
    send_text(s, &s->own, "GET n\r\n");
    lead(&s->nodes, 2);
    send_text(s, &s->own, "SET n b\r\n");
    commit_entry(s, 1);
    expect(s, "+OK\r\n$-1\r\n+OK\r\n");
}

/* The next leader may have renewed the key's lifetime. */
static void a_former_leader_expires_no_key_for_a_waiting_read(scene *s)
{
    propose_text(s, &s->own, "SET n a PX 500\r\nGET n\r\n", 1);
    lead(&s->nodes, 2);
    let_a_second_pass(s);
    commit_entry(s, 1);
    expect(s, "+OK\r\n$1\r\na\r\n");
}

static void a_key_does_not_expire_for_a_read_before_the_write_that_keeps_it(scene *s)
{
    propose_text(s, &s->own, "SET n a PX 500\r\nGET n\r\nSET n b XX\r\nGET n\r\n", 1);
    let_a_second_pass(s);
    commit_entry(s, 1);
    expect(s, "+OK\r\n$1\r\na\r\n+OK\r\n$1\r\nb\r\n");
}

static void each_waiting_read_has_the_time_of_its_arrival(scene *s)
{
    propose_text(s, &s->own, "SET n a PX 500\r\nGET n\r\n", 1);
    let_a_second_pass(s);
    send_text(s, &s->own, "GET n\r\n");
    lead(&s->nodes, 2);
    commit_entry(s, 1);
    expect(s, "+OK\r\n$1\r\na\r\n$-1\r\n");
}

static void a_read_behind_a_refused_write_sees_the_write_before_that(scene *s)
{
    propose_text(s, &s->own, "SET n a\r\n", 1);
    send_text(s, &s->own, "SET n b\r\nGET n\r\n");
    ND_ASSERT(nd_engine_seal_batches(s->engine, now_us / 1000 << 16, 0, now_us, 0) == 1);
    nd_engine_refuse_sealed(s->engine, ND_TEXT_OVERLOAD);
    commit_entry(s, 1);
    expect(s, "+OK\r\n-OVERLOAD\r\n$1\r\na\r\n");
}

static void a_read_does_not_see_a_later_write_after_a_snapshot(scene *s)
{
    propose_text(s, &s->own, "SET n a\r\nGET n\r\n", 1);
    lead(&s->nodes, 2);
    send_text(s, &s->own, "SET n b\r\n");
    nd_engine_snapshot_installed(s->engine, s->group, 5, s->nodes.term);
    expect(s, "-UNKNOWN\r\n-DEPOSED\r\n+OK\r\n");
}

static void an_overwritten_write_does_not_follow_a_forwarded_one(scene *s)
{
    propose_text(s, &s->own, "APPEND n a\r\n", 1);
    lead(&s->nodes, 2);
    send_text(s, &s->own, "APPEND n bb\r\n");
    overwrite_first_entry(s->engine, s->group, s->nodes.term);
    expect(s, "-DEPOSED\r\n:2\r\n");
}

static void an_overwritten_write_does_not_follow_one_from_the_next_batch(scene *s)
{
    propose_text(s, &s->own, "APPEND n a\r\n", 1);
    send_text(s, &s->own, "APPEND n bb\r\n");
    lead(&s->nodes, 2);
    ND_ASSERT(commit_some(&s->nodes.nodes[0]) == 0);
    overwrite_first_entry(s->engine, s->group, s->nodes.term);
    expect(s, "-DEPOSED\r\n:2\r\n");
}

static void overwritten_commands_go_before_those_that_still_wait(scene *s)
{
    propose_text(s, &s->own, "APPEND n a\r\nGET n\r\n", 1);
    propose_text(s, &s->own, "APPEND n b\r\n", 2);
    send_text(s, &s->own, "APPEND n c\r\n");
    lead(&s->nodes, 2);
    send_text(s, &s->own, "GET n\r\n");
    overwrite_first_entry(s->engine, s->group, s->nodes.term);
    ND_ASSERT(commit_some(&s->nodes.nodes[0]) == 0);
    expect(s, ":1\r\n$1\r\na\r\n:2\r\n:3\r\n$3\r\nabc\r\n");
}

/* While it hands over, node 1 serves nothing, but is still the leader. */
static void a_failed_handover_keeps_the_order(scene *s)
{
    s->group = group_number_of_vshard(s->engine, vshard_of("n"));
    nd_engine_set_role(s->engine, s->group, 0, 0, s->nodes.term, 1);
    send_text(s, &s->own, "APPEND n a\r\n");
    nd_engine_set_role(s->engine, s->group, 1, UINT64_MAX, s->nodes.term, 1);
    send_text(s, &s->own, "APPEND n bb\r\n");
    s->nodes.nodes[0].stopped = false;
    expect(s, ":1\r\n:3\r\n");
}

/* The log takes no entries during a handover, of which the engine may not know yet. */
static void decline_first_batch(scene *s)
{
    nd_wal_rec *record = nd_engine_sealed_records(s->engine);
    ND_ASSERT(nd_engine_seal_batches(s->engine, now_us / 1000 << 16, 0, now_us, 0) == 1);
    record->term = ND_TEXT_DEPOSED;
    s->group = record->group;
    nd_engine_on_batches_proposed(s->engine, 1);
}

static void a_declined_batch_stays_before_the_next_one(scene *s)
{
    send_text(s, &s->own, "APPEND n a\r\n");
    seal_open_batch(vshard_group(s->engine, vshard_of("n"))); /* as when it is full */
    send_text(s, &s->own, "APPEND n bb\r\n");
    decline_first_batch(s);
    nd_engine_set_role(s->engine, s->group, 1, UINT64_MAX, s->nodes.term, 1);
    s->nodes.nodes[0].stopped = false;
    expect(s, ":1\r\n:3\r\n");
}

static void run_test(void (*test)(scene *))
{
    scene s;
    cluster_start(&s.nodes);
    lead(&s.nodes, 1);
    worker *leader = &s.nodes.nodes[0];
    leader->stopped = true;
    s.engine = leader->engine;
    nd_engine_set_member_id(s.engine, 1);
    s.own = connect_to(leader);
    s.other = connect_to(leader);
    test(&s);
    client_end(&s.own);
    client_end(&s.other);
    cluster_end(&s.nodes);
}

int main(void)
{
    run_test(a_read_is_not_older_than_the_one_before_it);
    run_test(a_read_waits_for_an_earlier_read);
    run_test(a_read_does_not_see_a_later_write_after_a_handover);
    run_test(a_read_that_arrives_without_a_lease_goes_to_the_next_leader);
    run_test(a_former_leader_expires_no_key_for_a_waiting_read);
    run_test(a_key_does_not_expire_for_a_read_before_the_write_that_keeps_it);
    run_test(each_waiting_read_has_the_time_of_its_arrival);
    run_test(a_read_behind_a_refused_write_sees_the_write_before_that);
    run_test(a_read_does_not_see_a_later_write_after_a_snapshot);
    run_test(an_overwritten_write_does_not_follow_a_forwarded_one);
    run_test(an_overwritten_write_does_not_follow_one_from_the_next_batch);
    run_test(overwritten_commands_go_before_those_that_still_wait);
    run_test(a_failed_handover_keeps_the_order);
    run_test(a_declined_batch_stays_before_the_next_one);
    return 0;
}
