/* test_order.c: a connection's commands on one key keep their order, whatever becomes of the request in flight.
 * The nodes do not replicate, so each new leader begins without the key.
 */
#include "forward_kit.h"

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

static void commands_for_a_busy_slot_form_one_run(scene *s)
{
    propose_text(s, &s->own, "INCR n\r\n", 1);
    send_text(s, &s->own, "INCR n\r\nGET n\r\n");
    send_text(s, &s->own, "INCR {n}2\r\nINCR n\r\n");
    ND_ASSERT(nd_engine_seal_batches(s->engine, now_us / 1000 << 16, 0, now_us, 0) == 0);
    commit_entry(s, 1);
    turn(&s->nodes.nodes[0], 0);
    propose_entry(s->engine, 2);
    commit_entry(s, 2);
    expect(s, ":1\r\n:2\r\n$1\r\n2\r\n:1\r\n:3\r\n");
}

static void a_busy_slot_holds_back_no_other_under_slot_order(scene *s)
{
    char key[16], text[64];
    propose_text(s, &s->own, "INCR n\r\n", 1);
    const uint32_t busy_group = s->group;
    name_in(busy_group ^ 1, key);
    snprintf(text, sizeof text, "INCR n\r\nINCR %s\r\n", key);
    propose_text(s, &s->own, text, 1);
    ND_ASSERT(s->group != busy_group);
}

static void a_command_on_two_slots_of_a_vshard_waits_for_both(scene *s)
{
    char key[16], text[64];
    const uint32_t neighbour = nd_slot_of((const uint8_t *)"n", 1) ^ 1;
    for (uint32_t i = 0; nd_slot_of((const uint8_t *)key, (uint32_t)sprintf(key, "k%u", i)) != neighbour; i++) {
    }
    propose_text(s, &s->own, "INCR n\r\n", 1);
    snprintf(text, sizeof text, "MGET %s n\r\n", key);
    send_text(s, &s->own, text);
    commit_entry(s, 1);
    expect(s, ":1\r\n*2\r\n$-1\r\n$1\r\n1\r\n");
}

static void a_read_does_not_see_a_later_write_after_a_handover(scene *s)
{
    propose_text(s, &s->own, "SET n a\r\n", 1);
    send_text(s, &s->own, "GET n\r\n");
    lead(&s->nodes, 2);
    send_text(s, &s->own, "SET n b\r\n");
    commit_entry(s, 1);
    expect(s, "+OK\r\n$-1\r\n+OK\r\n");
}

static void a_key_does_not_expire_for_a_read_before_the_write_that_keeps_it(scene *s)
{
    propose_text(s, &s->own, "SET n a PX 500\r\nGET n\r\nSET n b XX\r\nGET n\r\n", 1);
    let_a_second_pass(s);
    commit_entry(s, 1);
    expect(s, "+OK\r\n$1\r\na\r\n+OK\r\n$1\r\nb\r\n");
}

static void a_transaction_reads_and_writes_at_one_time(scene *s)
{
    propose_text(s, &s->own, "MULTI\r\nSET n a PX 500\r\nGET n\r\nSET n b XX\r\nEXEC\r\n", 1);
    let_a_second_pass(s);
    commit_entry(s, 1);
    expect(s, "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n+OK\r\n$1\r\na\r\n+OK\r\n");
}

static void the_commands_of_a_refused_run_go_one_by_one(scene *s)
{
    send_text(s, &s->own, "APPEND n a\r\nGET n\r\nAPPEND n b\r\n");
    ND_ASSERT(nd_engine_seal_batches(s->engine, now_us / 1000 << 16, 0, now_us, 0) == 1);
    nd_engine_refuse_sealed(s->engine, ND_TEXT_NOSPACE);
    turn(&s->nodes.nodes[0], 0);
    ND_ASSERT(nd_engine_seal_batches(s->engine, now_us / 1000 << 16, 0, now_us, 0) == 1);
    nd_engine_refuse_sealed(s->engine, ND_TEXT_NOSPACE);
    s->nodes.nodes[0].stopped = false;
    expect(s, "-NOSPACE\r\n$-1\r\n:1\r\n");
}

static void a_run_whose_outcome_is_unknown_is_not_repeated(scene *s)
{
    nd_engine_set_error_text(s->engine, ND_TEXT_UNKNOWN, "UNKNOWN outcome");
    propose_text(s, &s->own, "APPEND n a\r\nGET n\r\nAPPEND n b\r\n", 1);
    lead(&s->nodes, 2);
    send_text(s, &s->own, "APPEND n c\r\n");
    nd_engine_snapshot_installed(s->engine, s->group, 5, s->nodes.term);
    expect(s, "-UNKNOWN outcome\r\n-TRYAGAIN\r\n-UNKNOWN outcome\r\n:1\r\n");
}

/* The log takes nothing for longer than the deadline. */
static void let_commands_time_out(scene *s)
{
    nd_engine_set_error_text(s->engine, ND_TEXT_UNKNOWN, "UNKNOWN outcome");
    for (uint32_t ms = 0; ms <= s->engine->cfg.deadline_ms; ms += 100)
        ND_ASSERT(nd_engine_check_timeouts(s->engine, now_us += 100000) >= 0);
}

static void nothing_follows_a_write_whose_outcome_is_unknown(scene *s)
{
    s->own.may_be_closed = true;
    send_text(s, &s->own, "APPEND n a\r\n");
    let_commands_time_out(s);
    say_raw(&s->own, "APPEND n b\r\n");
    expect(s, "-UNKNOWN outcome\r\n");
    listen_only(&s->nodes.nodes[0], &s->own);
    ND_ASSERT(s->own.is_closed);
}

static void another_client_does_not_read_past_a_write_that_has_timed_out(scene *s)
{
    s->other.may_be_closed = true;
    send_text(s, &s->other, "APPEND n a\r\n");
    let_commands_time_out(s);
    send_text(s, &s->own, "GET {n}2\r\n");
    expect(s, "$-1\r\n");
    send_text(s, &s->own, "GET n\r\n");
    s->nodes.nodes[0].stopped = false;
    expect(s, "$-1\r\n$1\r\na\r\n");
}

static void a_run_does_not_overtake_a_write_that_has_timed_out(scene *s)
{
    send_text(s, &s->own, "APPEND n a\r\n");
    let_commands_time_out(s);
    send_text(s, &s->own, "APPEND n b\r\nAPPEND n c\r\nGET n\r\n");
    s->nodes.nodes[0].stopped = false;
    expect(s, "-UNKNOWN outcome\r\n:2\r\n:3\r\n$3\r\nabc\r\n");
}

static void a_run_that_has_timed_out_does_not_follow_a_later_write(scene *s)
{
    send_text(s, &s->other, "INCR {n}2\r\n");
    send_text(s, &s->own, "APPEND n a\r\nAPPEND n b\r\n");
    let_commands_time_out(s);
    send_text(s, &s->own, "APPEND n c\r\n");
    commit(&s->nodes.nodes[0]);
    send_text(s, &s->own, "GET n\r\n");
    expect(s, "-UNKNOWN outcome\r\n-UNKNOWN outcome\r\n:1\r\n$1\r\nc\r\n");
}

static void an_overwritten_write_goes_before_later_commands(scene *s)
{
    propose_text(s, &s->own, "APPEND n a\r\n", 1);
    lead(&s->nodes, 2);
    send_text(s, &s->own, "APPEND n bb\r\n");
    overwrite_first_entry(s->engine, s->group, s->nodes.term);
    expect(s, ":1\r\n:3\r\n");
}

static void an_overwritten_run_goes_before_later_commands(scene *s)
{
    propose_text(s, &s->own, "APPEND n a\r\nGET n\r\nAPPEND n b\r\n", 1);
    send_text(s, &s->own, "APPEND n c\r\n");
    lead(&s->nodes, 2);
    send_text(s, &s->own, "GET n\r\n");
    overwrite_first_entry(s->engine, s->group, s->nodes.term);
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

static void a_declined_write_stays_before_the_next_one(scene *s)
{
    send_text(s, &s->own, "APPEND n a\r\n");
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
    run_test(commands_for_a_busy_slot_form_one_run);
    run_test(a_command_on_two_slots_of_a_vshard_waits_for_both);
    run_test(a_read_does_not_see_a_later_write_after_a_handover);
    run_test(a_key_does_not_expire_for_a_read_before_the_write_that_keeps_it);
    run_test(a_transaction_reads_and_writes_at_one_time);
    run_test(the_commands_of_a_refused_run_go_one_by_one);
    run_test(an_overwritten_write_goes_before_later_commands);
    run_test(an_overwritten_run_goes_before_later_commands);
    run_test(a_failed_handover_keeps_the_order);
    run_test(a_declined_write_stays_before_the_next_one);
    run_test(nothing_follows_a_write_whose_outcome_is_unknown);
    run_test(another_client_does_not_read_past_a_write_that_has_timed_out);
    slot_order = true;
    run_test(a_busy_slot_holds_back_no_other_under_slot_order);
    run_test(a_run_whose_outcome_is_unknown_is_not_repeated);
    run_test(a_run_does_not_overtake_a_write_that_has_timed_out);
    run_test(a_run_that_has_timed_out_does_not_follow_a_later_write);
    return 0;
}
