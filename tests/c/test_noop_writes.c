/* test_noop_writes.c: writes that change nothing: what a held store lets through, who is answered without the log, and that replies and rows
 * are the same as if the log had taken everything.
 */
#include "groups/replica.h"
#include "store/rowhash.h"
#include "worker_kit.h"

#define OPERATIONS 5000u
#define SEEDS 4u

static const char *const functions[] = {"sadd",   "srem",    "spop",    "smove",      "zadd",     "zrem",  "zpopmin",
                                        "hset",   "hsetnx",  "hdel",    "setnx",      "lpush",    "lpop",  "lpushx",
                                        "expire", "pexpire", "persist", "rename",     "renamenx", "getex", "lrem",
                                        "ltrim",  "copy",    "getset",  "sinterstore"};

/* The kit's table, and more writes. */
static void add_writes(worker *w)
{
    for (uint32_t i = 0; i < sizeof functions / sizeof *functions; i++)
        if (!nd_cmdtab_find(w->tab, &(nd_arg){(const uint8_t *)functions[i], (uint32_t)strlen(functions[i])}, 1))
            ND_ASSERT(nd_cmdtab_add(w->tab, functions[i], (uint16_t)(700 + i), -2, ND_CMD_WRITE | ND_CMD_DENYOOM, 1, 1,
                                    1, functions[i]) == 0);
}

static void start(worker *ws)
{
    start_both(ws);
    for (uint32_t i = 0; i < WORKERS; i++)
        add_writes(&ws[i]);
}

static uint64_t entries(const worker *w)
{
    uint64_t sum = 0;
    for (uint32_t g = 0; g < GROUPS; g++)
        sum += w->index[g];
    return sum;
}

/* Inline commands, and all that they are answered. */
static void expect(worker *w, client *c, const char *commands, const char *answer)
{
    uint32_t lines = 0;
    for (const char *p = answer; *p; p++)
        lines += *p == '\n';
    c->in_len = 0;
    say_raw(c, commands);
    serve_one(w, c, lines);
    if (c->in_len != strlen(answer) || memcmp(c->in, answer, c->in_len) != 0)
        fprintf(stderr, "%s%.*s", commands, (int)c->in_len, (char *)c->in);
    ND_ASSERT(c->in_len == strlen(answer) && memcmp(c->in, answer, c->in_len) == 0);
}

/* ---- the store ---- */

static void a_held_store_keeps_its_rows(void)
{
    worker ws[WORKERS];
    start(ws);
    nd_store *s = ws[0].store;
    nd_arg key = {(const uint8_t *)"here", 4}, none = {(const uint8_t *)"gone", 4};
    uint8_t *p;
    nd_spot spot = {0};
    ND_ASSERT(nd_store_put(s, 1, &key, ND_TYPE_STRING, (const uint8_t *)"value", 5, 0) == 0 &&
              nd_store_take_modified_flag(s));
    uint64_t hash = nd_store_hash(s, 1);
    nd_store_hold_writes(s, true);
    ND_ASSERT(nd_store_del(s, 1, &none) == 0 && nd_store_set_expire(s, 1, &none, 5) == 0);
    ND_ASSERT(nd_store_clear_vshard(s, 2) == 0 && !nd_store_take_modified_flag(s));
    ND_ASSERT(nd_store_put(s, 1, &none, ND_TYPE_STRING, (const uint8_t *)"value", 5, 0) == ND_STORE_HELD);
    ND_ASSERT(nd_store_take_modified_flag(s) && !nd_store_take_modified_flag(s));
    ND_ASSERT(nd_store_put(s, 1, &key, ND_TYPE_STRING, (const uint8_t *)"other", 5, 0) == ND_STORE_HELD);
    ND_ASSERT(nd_store_del(s, 1, &key) == ND_STORE_HELD && nd_store_set_expire(s, 1, &key, 5) == ND_STORE_HELD);
    ND_ASSERT(nd_store_edit_begin(s, 1, &key, ND_TYPE_STRING, 0, 1, 5, &p) == ND_STORE_HELD);
    ND_ASSERT(nd_store_splice(s, 1, ND_TYPE_STRING, &key, &spot, 0, 1, 1, &p) == ND_STORE_HELD);
    ND_ASSERT(nd_store_page_put(s, 1, &key, (const uint8_t *)"page", 4) == ND_STORE_HELD);
    ND_ASSERT(nd_store_rename(s, 1, &key, &none) == ND_STORE_HELD && nd_store_clear_vshard(s, 1) == ND_STORE_HELD);
    ND_ASSERT(nd_store_hash(s, 1) == hash && nd_store_count(s, 1) == 1);
    nd_store_hold_writes(s, false);
    ND_ASSERT(nd_store_del(s, 1, &key) == 1 && nd_store_count(s, 1) == 0);
    end_both(ws);
}

/* ---- clients ---- */

static void what_changes_nothing_stays_out_of_the_log(void)
{
    worker ws[WORKERS];
    start(ws);
    worker *w = &ws[0];
    char text[256];
    const char *k = key_of(0, 1);
    client c = connect_to(w);
    sprintf(text, "sadd %s a\nsadd %s a\n", k, k);
    expect(w, &c, text, ":1\r\n:0\r\n"); /* the second one has shown that such a thing happens */
    uint64_t before = entries(w);
    sprintf(text, "sadd %s a\nsadd %s a\n", k, k);
    for (int i = 0; i < 20; i++)
        expect(w, &c, text, ":0\r\n:0\r\n");
    ND_ASSERT(entries(w) == before && w->engine->m->commands_noop == 40);
    sprintf(text, "sadd %s b\n", k);
    expect(w, &c, text, ":1\r\n");
    ND_ASSERT(entries(w) == before + 1);
    client_end(&c);
    end_both(ws);
}

/* Its own writes that the log still has decide what it changes, and its answers keep their order. */
static void a_clients_earlier_writes_come_first(void)
{
    worker ws[WORKERS];
    start(ws);
    worker *w = &ws[0];
    char text[512];
    const char *k = key_of(0, 1);
    client c = connect_to(w);
    sprintf(text, "sadd %s a\nsadd %s a\nsadd %s a\n", k, k, k);
    expect(w, &c, text, ":1\r\n:0\r\n:0\r\n");
    sprintf(text, "sadd %s a\nsrem %s a\nsadd %s a\nsadd %s a\nget none\nsrem %s x\n", k, k, k, k, k);
    for (int i = 0; i < 5; i++)
        expect(w, &c, text, ":0\r\n:1\r\n:1\r\n:0\r\n$-1\r\n:0\r\n");
    client_end(&c);
    end_both(ws);
}

/* While the log waits for its disk, who waits for a lock adds nothing to it and is answered. */
static void who_waits_for_a_lock_does_not_wait_for_the_log(void)
{
    worker ws[WORKERS];
    start(ws);
    worker *w = &ws[0];
    char text[256];
    const char *k = key_of(0, 1);
    client owner = connect_to(w), other = connect_to(w);
    sprintf(text, "set %s mine nx px 60000\nset %s mine nx px 60000\n", k, k);
    expect(w, &owner, text, "+OK\r\n$-1\r\n");
    w->stopped = true;
    sprintf(text, "set %s free\n", k);
    say_raw(&owner, text);
    listen_only(w, &owner);
    sprintf(text, "set %s yours nx px 60000\n", k);
    expect(w, &other, text, "$-1\r\n");
    ND_ASSERT(nd_engine_pending_count(w->engine) == 1);
    client_end(&owner);
    client_end(&other);
    end_both(ws);
}

static void a_row_whose_time_has_passed_is_a_change(void)
{
    worker ws[WORKERS];
    start(ws);
    worker *w = &ws[0];
    char text[256];
    const char *k = key_of(0, 1);
    client c = connect_to(w);
    sprintf(text, "set %s a nx px 50\nset %s b nx px 50\nset %s b nx px 50\n", k, k, k);
    expect(w, &c, text, "+OK\r\n$-1\r\n$-1\r\n");
    sprintf(text, "set %s b nx px 50\n", k);
    expect(w, &c, text, "$-1\r\n");
    now_us += 51000;
    expect(w, &c, text, "+OK\r\n");
    expect(w, &c, text, "$-1\r\n");
    client_end(&c);
    end_both(ws);
}

/* A full disk, or a store that is behind, refuses what would take room, and nothing else. */
static void only_changes_are_refused_for_lack_of_space(void)
{
    worker ws[WORKERS];
    start(ws);
    worker *w = &ws[0];
    char text[256];
    const char *k = key_of(0, 1);
    client c = connect_to(w);
    sprintf(text, "sadd %s a\n", k);
    expect(w, &c, text, ":1\r\n");
    nd_engine_refuse_writes(w->engine, ND_TEXT_NOSPACE);
    for (int i = 0; i < 3; i++)
        expect(w, &c, text, ":0\r\n");
    sprintf(text, "sadd %s b\nsadd %s a\nsadd %s b\n", k, k, k);
    expect(w, &c, text, "-NOSPACE\r\n:0\r\n-NOSPACE\r\n");
    nd_engine_refuse_writes(w->engine, -1);
    expect(w, &c, text, ":1\r\n:0\r\n:0\r\n");
    client_end(&c);
    end_both(ws);
}

static void another_workers_clients_are_answered_likewise(void)
{
    worker ws[WORKERS];
    start(ws);
    char text[256];
    const char *k = key_of(1, 1);
    client c = connect_to(&ws[0]);
    sprintf(text, "sadd %s a\nsadd %s a\n", k, k);
    say_raw(&c, text);
    serve(ws, &c, 1, 2);
    uint64_t before = entries(&ws[1]);
    say_raw(&c, text);
    serve(ws, &c, 1, 4);
    ND_ASSERT(memcmp(c.in, ":1\r\n:0\r\n:0\r\n:0\r\n", 16) == 0 && entries(&ws[1]) == before);
    client_end(&c);
    end_both(ws);
}

/* A leader that others may have replaced does not know whether the member is still there: the log decides. */
static void without_a_lease_the_log_is_asked(void)
{
    worker ws[WORKERS];
    start(ws);
    worker *w = &ws[0];
    char text[256];
    const char *k = key_of(0, 1);
    nd_arg key = {(const uint8_t *)k, (uint32_t)strlen(k)};
    uint32_t group = nd_vshard_of_key(&key) * GROUPS / ND_VSHARDS;
    client c = connect_to(w);
    w->has_members = true;
    nd_engine_set_replicated(w->engine, group, 1);
    nd_engine_set_role(w->engine, group, 1, UINT64_MAX, 1, 1);
    sprintf(text, "sadd %s a\nsadd %s a\n", k, k);
    expect(w, &c, text, ":1\r\n:0\r\n");
    uint64_t before = entries(w);
    sprintf(text, "sadd %s a\n", k);
    expect(w, &c, text, ":0\r\n");
    ND_ASSERT(entries(w) == before);
    nd_engine_set_role(w->engine, group, 1, 1, 1, 1);
    expect(w, &c, text, ":0\r\n");
    ND_ASSERT(entries(w) == before + 1);
    client_end(&c);
    end_both(ws);
}

/* ---- the same with and without ---- */

static uint64_t state;

static uint32_t draw(uint32_t n)
{
    state = state * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)(state >> 33) % n;
}

/* A line of a random write. Members are long, so that some collections have pages. */
static void draw_command(const char *tag, char *to)
{
    static const char *const members[] = {"%s {%s}%c %060u", "%s {%s}%c %060u %060u"};
    const char *name = functions[draw(sizeof functions / sizeof *functions)];
    char key = (char)('a' + draw(6));
    uint32_t x = draw(30), y = draw(30);
    if (strcmp(name, "zadd") == 0)
        sprintf(to, "%s {%s}%c %u %060u", name, tag, key, y % 3, x);
    else if (name[0] == 'h' && strcmp(name, "hdel") != 0)
        sprintf(to, "%s {%s}%c %060u %u", name, tag, key, x, y % 3);
    else if (strstr(name, "pexpire") || strstr(name, "expire"))
        sprintf(to, "%s {%s}%c %u", name, tag, key, name[0] == 'p' ? 1 + x : 1 + x / 15);
    else if (strstr(name, "rename") || strcmp(name, "copy") == 0)
        sprintf(to, "%s {%s}%c {%s}%c", name, tag, key, tag, 'a' + draw(6));
    else if (strcmp(name, "smove") == 0 || strcmp(name, "sinterstore") == 0)
        sprintf(to, "%s {%s}%c {%s}%c %s%060u", name, tag, key, tag, 'a' + draw(6), name[1] == 'm' ? "" : tag, x);
    else if (strcmp(name, "lrem") == 0 || strcmp(name, "ltrim") == 0)
        sprintf(to, "%s {%s}%c 0 %060u", name, tag, key, x);
    else if (strstr(name, "pop") || strcmp(name, "persist") == 0 || strcmp(name, "getex") == 0)
        sprintf(to, "%s {%s}%c", name, tag, key);
    else
        sprintf(to, members[name[0] == 's' && draw(4) == 0 && strcmp(name, "setnx") != 0], name, tag, key, x, y);
}

/* Bytes of the reply at p, 0 = it is not all there. */
static size_t reply_bytes(const uint8_t *p, size_t n)
{
    const uint8_t *end = n ? memchr(p, '\n', n) : NULL;
    size_t size = end ? (size_t)(end - p) + 1 : 0;
    long count = end ? strtol((const char *)p + 1, NULL, 10) : 0;
    if (size && *p == '$' && count >= 0)
        size += (size_t)count + 2;
    for (; size && size <= n && *p == '*' && count > 0; count--) {
        size_t one = reply_bytes(p + size, n - size);
        size = one ? size + one : 0;
    }
    return size <= n ? size : 0;
}

/* The last of so many replies. */
static nd_arg last_reply(worker *w, client *c, uint32_t wanted)
{
    for (;;) {
        size_t at = 0, size = 0;
        uint32_t n = 0;
        for (; n < wanted && (size = reply_bytes(c->in + at, c->in_len - at)); n++)
            at += size;
        if (n == wanted)
            return (nd_arg){c->in + at - size, (uint32_t)size};
        if (!client_io(c) && !turn_if_called(w, 0))
            ND_ASSERT(poll(&(struct pollfd){.fd = c->fd, .events = POLLIN}, 1, 2000) == 1);
    }
}

typedef struct trace {
    uint64_t answers, rows, noops, entries;
} trace;

/* Random writes, one after the other; `logged`: as transactions, which the log always takes. */
static trace run_commands(uint64_t seed, bool logged)
{
    worker ws[WORKERS];
    trace t = {0};
    char command[512], text[600];
    state = seed;
    now_us = 1000000;
    start(ws);
    worker *w = &ws[0];
    client c = connect_to(w);
    const char *tag = key_of(0, 1);
    nd_arg key = {(const uint8_t *)tag, (uint32_t)strlen(tag)};
    for (uint32_t i = 0; i < OPERATIONS; i++) {
        now_us += 1000;
        draw_command(tag, command);
        sprintf(text, logged ? "multi\n%s\nexec\n" : "%s\n", command);
        c.in_len = 0;
        say_raw(&c, text);
        nd_arg answer = last_reply(w, &c, logged ? 3 : 1);
        if (logged) { /* in an array of one */
            ND_ASSERT(memcmp(answer.ptr, "*1\r\n", 4) == 0);
            answer = (nd_arg){answer.ptr + 4, answer.len - 4};
        }
        t.answers = t.answers * 31 + nd_rowhash_key(answer.ptr, answer.len);
        t.rows = t.rows * 31 + nd_store_hash(w->store, nd_vshard_of_key(&key));
    }
    t.noops = w->engine->m->commands_noop;
    t.entries = entries(w);
    client_end(&c);
    end_both(ws);
    return t;
}

static void answers_and_rows_are_those_of_a_log_that_takes_everything(void)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        trace some = run_commands(seed, false), all = run_commands(seed, true);
        printf("%lu of %lu entries spared by %lu tries\n", all.entries - some.entries, all.entries, some.noops);
        ND_ASSERT(some.answers == all.answers && some.rows == all.rows);
        ND_ASSERT(some.noops > OPERATIONS / 10 && some.entries + some.noops == all.entries);
    }
}

int main(void)
{
    a_held_store_keeps_its_rows();
    what_changes_nothing_stays_out_of_the_log();
    a_clients_earlier_writes_come_first();
    who_waits_for_a_lock_does_not_wait_for_the_log();
    a_row_whose_time_has_passed_is_a_change();
    only_changes_are_refused_for_lack_of_space();
    another_workers_clients_are_answered_likewise();
    without_a_lease_the_log_is_asked();
    answers_and_rows_are_those_of_a_log_that_takes_everything();
    return 0;
}
