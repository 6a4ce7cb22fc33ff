/* test_older_nodes.c: a leader keeps the order of the commands that a node of 0.9.0 forwards without waiting for replies.
 * The test writes that node's messages. It is member 3, and node 1 leads.
 */
#include "forward_kit.h"
#include "engine/entry.h"
#include "groups/coordinator/coordinator.h"
#include "groups/queues/lock_table.h"
#include "groups/txn/participants.h"

#define OLDER 3

static cluster nodes;
static nd_engine *leader;
static uint32_t last_id;
static char key[16];
static char heard[256]; /* the replies so far, each after its command's number; '?' stands for a returned command */

static void begin(void)
{
    cluster_start(&nodes);
    for (uint32_t i = 0; i < NODES; i++)
        nd_engine_set_apply_level(nodes.nodes[i].engine, ND_LEVEL_INDEPENDENT_REQUESTS - 1);
    lead(&nodes, 1);
    leader = nodes.nodes[0].engine;
    name_in(1, key);
    last_id = heard[0] = 0;
}

/* Forwards a command on `key`. `words` has its name and further arguments. */
static void forward(const char *words)
{
    char text[64];
    nd_arg argv[8] = {{0}, text_arg(key)};
    uint32_t argc = 2;
    argv[0] = text_arg(strtok(strcpy(text, words), " "));
    for (const char *word; (word = strtok(NULL, " "));)
        argv[argc++] = text_arg(word);
    uint8_t message[256] = {[18] = 2};
    put32(message, ++last_id);
    put16(message + 4, (uint16_t)vshard_of(key));
    put64(message + 8, leader->groups[1].term);
    put16(message + 16, nd_cmdtab_find(leader->tab, argv, argc)->id);
    put32(message + FORWARD_PREFIX_BYTES, argc);
    args_put(message + FORWARD_PREFIX_BYTES + 4, argv, argc);
    const size_t size = FORWARD_PREFIX_BYTES + 4 + args_bytes(argv, argc);
    ND_ASSERT(nd_engine_remote_receive(leader, OLDER, ND_REMOTE_COMMANDS, message, size, now_us, now_us / 1000 << 16) >=
              0);
}

static void expect(const char *text)
{
    flush(&nodes.nodes[0]);
    for (nd_remote_out out; nd_engine_next_outgoing_message(leader, &out);)
        for (size_t at = 0; out.member == OLDER && out.kind == ND_REMOTE_REPLIES && at < out.n;) {
            const uint8_t *reply = out.p + at;
            const bool is_answered = get32(reply + 8) == ANSWERED;
            sprintf(heard + strlen(heard), "%u%.*s", get32(reply), is_answered ? (int)get32(reply + 12) : 1,
                    is_answered ? (const char *)reply + REPLY_PREFIX : "?");
            at += REPLY_PREFIX + get32(reply + 12);
        }
    if (strcmp(heard, text) != 0)
        fprintf(stderr, "expected: %s\ngot: %s\n", text, heard);
    ND_ASSERT(strcmp(heard, text) == 0);
}

static void commit_entry(uint64_t index)
{
    ND_ASSERT(nd_engine_commit(leader, &(nd_commit){1, index, index}, 1, now_us) >= 0);
}

static void a_read_runs_between_the_writes_around_it(void)
{
    forward("append a");
    propose_entry(leader, 1);
    forward("get");
    forward("append b");
    forward("get");
    expect("");
    propose_entry(leader, 2);
    commit_entry(1);
    commit_entry(2);
    expect("1:1\r\n2$1\r\na\r\n3:2\r\n4$2\r\nab\r\n");
}

/* The next leader may have renewed the key's lifetime. */
static void a_waiting_read_needs_no_lease_and_keeps_its_time(void)
{
    forward("set a px 500");
    forward("get");
    propose_entry(leader, 1);
    lead(&nodes, 2);
    now_us += 1000000;
    ND_ASSERT(nd_engine_poll(leader, now_us, now_us / 1000 << 16, 0) >= 0);
    commit_entry(1);
    expect("1+OK\r\n2$1\r\na\r\n");
}

static void a_write_that_changes_nothing_follows_earlier_ones(void)
{
    forward("sadd a");
    forward("sadd a");
    commit(&nodes.nodes[0]);
    forward("del");
    forward("sadd a");
    commit(&nodes.nodes[0]);
    expect("1:1\r\n2:0\r\n3:1\r\n4:1\r\n");
}

static void a_read_in_a_refused_batch_goes_back(void)
{
    forward("append a");
    forward("get");
    ND_ASSERT(nd_engine_seal_batches(leader, now_us / 1000 << 16, 0, now_us, 0) == 1);
    nd_engine_refuse_sealed(leader, ND_TEXT_NOSPACE);
    expect("1-NOSPACE\r\n2?");
}

static void release_lock(void)
{
    const nd_tx tx = leader->locks->v[vshard_of(key)].tx;
    const nd_arg argv[3] = {command_name_arg(leader->slice_row), {(const uint8_t *)&tx, ND_TX_BYTES}, text_arg("")};
    coordinator_send_without_reply(leader, leader->slice_row, vshard_of(key), argv, 3);
}

/* The second command waits in the forwarding queue, as the leader lacks its lease when the lock ends. */
static void a_command_that_waited_for_a_lock_keeps_its_place(void)
{
    client holder = lock_key_at_node_1(&nodes, key);
    forward("append a");
    release_lock();
    nd_engine_set_role(leader, 1, 1, 0, nodes.term, 1);
    forward("append bb");
    commit(&nodes.nodes[0]);
    nd_engine_set_role(leader, 1, 1, UINT64_MAX, nodes.term, 1);
    commit(&nodes.nodes[0]);
    expect("1:1\r\n2:3\r\n");
    client_end(&holder);
}

/* The lock does not concern the second command's key, which has the same hash tag. */
static void no_command_passes_one_that_waits_for_a_lock(void)
{
    char locked[16];
    client holder = lock_key_at_node_1(&nodes, key);
    forward("append a");
    snprintf(key, sizeof key, "{%.8s}2", strcpy(locked, key));
    forward("append bb");
    commit(&nodes.nodes[0]);
    expect("");
    release_lock();
    commit(&nodes.nodes[0]);
    expect("1:1\r\n2:2\r\n");
    client_end(&holder);
}

int main(void)
{
    void (*const tests[])(void) = {
        a_read_runs_between_the_writes_around_it,          a_waiting_read_needs_no_lease_and_keeps_its_time,
        a_write_that_changes_nothing_follows_earlier_ones, a_read_in_a_refused_batch_goes_back,
        a_command_that_waited_for_a_lock_keeps_its_place,  no_command_passes_one_that_waits_for_a_lock};
    for (size_t i = 0; i < sizeof tests / sizeof *tests; i++) {
        begin();
        tests[i]();
        cluster_end(&nodes);
    }
    return 0;
}
