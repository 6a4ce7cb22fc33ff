/* multikey.c: see multikey.h. */
#include "groups/scripts/multikey.h"

#include "base/num.h"
#include "base/slot.h"
#include "clients/key_names.h"
#include "engine/entry.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/replay.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/element_move.h"
#include "groups/txn/workspace.h"

#include <string.h>
#include <strings.h>

#define ARGS_MAX 8
#define LOCAL_FACTOR 32 /* a command that copies so many times [clients] stage_bytes runs at the coordinator */
#define SCAN_STEP "8192"

/* Runs one step of a multi-key command, overwriting `reply`. Returns false on an error reply or a store failure. */
static bool run_command_step(nd_engine *e, uint32_t vshard, nd_reply *reply, const nd_arg *argv, uint32_t argc)
{
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    ND_ASSERT(row && nd_cmdrow_arity_fits(row, argc));
    reply->len = 0;
    speculate_run_parts(e, row, vshard, argv, argc, reply);
    return !e->fatal && reply->len && reply->buf[0] != '-';
}

static bool run_step_on_key(nd_engine *e, nd_reply *reply, const char *name, const nd_arg *key, const nd_arg *value)
{
    nd_arg argv[3] = {text_arg(name), *key};
    if (value)
        argv[2] = *value;
    return run_command_step(e, nd_vshard_of_key(key), reply, argv, value ? 3 : 2);
}

static bool is_zero_reply(const nd_reply *r) { return r->len >= 2 && r->buf[0] == ':' && r->buf[1] == '0'; }

/* Returns the contents of a bulk string reply. `ptr` is NULL for nil or any other type of reply. */
static nd_arg bulk_contents(const nd_reply *r)
{
    const uint8_t *eol = memchr(r->buf, '\n', r->len);
    if (r->buf[0] != '$' || r->buf[1] == '-')
        return (nd_arg){0};
    return (nd_arg){eol + 1, (uint32_t)strtoull((const char *)r->buf + 1, NULL, 10)};
}

/* ---- moves and pops ---- */

/* Moves an element between lists. Pushes before it pops, so that keyspace events have the same order as in Redis. */
static void move_element(nd_engine *e, const nd_arg *from, const nd_arg *to, bool from_left, bool to_left,
                         nd_reply *reply)
{
    const nd_arg place = text_arg(from_left ? "0" : "-1");
    if (!run_step_on_key(e, reply, "lindex", from, &place))
        return;
    const nd_arg element = bulk_contents(reply);
    if (!element.ptr)
        return;
    nd_reply step;
    nd_reply_init(&step);
    step.resp = reply->resp;
    if (!run_step_on_key(e, &step, to_left ? "lpush" : "rpush", to, &element)) {
        reply->len = 0;
        nd_reply_raw(reply, step.buf, step.len);
        reply->refused = step.refused;
    } else if (!run_step_on_key(e, &step, from_left ? "lpop" : "rpop", from, NULL)) {
        speculate_abort(e, &(nd_arg){step.buf, (uint32_t)step.len});
    }
    nd_reply_free(&step);
}

static void move_member(nd_engine *e, const nd_arg *from, const nd_arg *to, const nd_arg *member, nd_reply *reply)
{
    if (nd_bytes_equal(from, to)) { /* removing the last member would drop the key's expiry */
        run_step_on_key(e, reply, "sismember", from, member);
        return;
    }
    if (!run_step_on_key(e, reply, "scard", from, NULL) || is_zero_reply(reply))
        return;
    if (!run_step_on_key(e, reply, "scard", to, NULL) || !run_step_on_key(e, reply, "srem", from, member) ||
        is_zero_reply(reply))
        return;
    if (!run_step_on_key(e, reply, "sadd", to, member)) {
        speculate_abort(e, &(nd_arg){reply->buf, (uint32_t)reply->len});
        return;
    }
    reply->len = 0;
    nd_reply_int(reply, 1);
}

/* Runs a multi-key pop, such as LMPOP, on the first of its keys that exists. That key replaces all other keys in the
 * arguments, so that the command stays within one vShard. */
static void pop_from_first_existing(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                    nd_reply *reply)
{
    nd_arg *same = malloc(argc * sizeof *same), key = {0};
    bool found = false;
    ND_ASSERT(same);
    memcpy(same, argv, argc * sizeof *same);
    for (uint32_t n = 0, k; !found && !e->fatal && (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++) {
        key = argv[k];
        found =
            !run_step_on_key(e, reply, "exists", &key, NULL) || !is_zero_reply(reply); /* the pop repeats an error */
    }
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        same[k] = key;
    run_command_step(e, nd_vshard_of_key(&key), reply, same, argc);
    free(same);
}

/* Runs the command on empty keys to check its arguments. Returns false, and leaves the error in `reply`, if one is wrong. */
static bool has_valid_arguments(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    workspace *w = workspace_acquire(e, e->script->run.setup.now_ms);
    workspace_run(e, w, row, argv, argc, reply);
    workspace_release(e, w);
    const bool valid = reply->len == 0 || reply->buf[0] != '-';
    if (valid)
        reply->len = 0;
    return valid;
}

bool multikey_run_as_steps(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    element_move move;
    if ((row->flags & ND_CMD_BLOCKS) && !row->key_streams && !has_valid_arguments(e, row, argv, argc, reply))
        return true;
    if (row->traits & ND_TRAIT_POPS_FIRST)
        pop_from_first_existing(e, row, argv, argc, reply);
    else if (!(row->traits & (ND_TRAIT_MOVES_ELEMENT | ND_TRAIT_MOVES_MEMBER)))
        return false;
    else if (!element_move_parse(&(command){.row = row, .argc = argc, .argv = argv}, &move))
        nd_reply_error(reply, "ERR syntax error");
    else if (move.of_list)
        move_element(e, &move.from, &move.to, move.from_left, move.to_left, reply);
    else
        move_member(e, &move.from, &move.to, &move.member, reply);
    return true;
}

/* ---- writes that run on copies of the values, in a scratch store ---- */

/* Runs the commands in `encoded` as commands of the script. Appends each reply to `replies`, prefixed by its u32
 * length. Must not use e->argv, which may hold the script's own arguments. */
static void run_encoded_commands(nd_engine *e, const bytes *encoded, nd_reply *replies)
{
    for (size_t at = 0; at < encoded->len && !e->fatal;) {
        const uint8_t *p = encoded->p + at;
        const uint32_t argc = get32(p + 4);
        const size_t begun = replies->len;
        nd_arg *argv = args_decode(p + COMMAND_HEADER, argc);
        nd_reply_raw(replies, &(uint32_t){0}, 4);
        speculate_run_parts(e, nd_cmdtab_by_id(e->tab, get16(p)), get16(p + 2), argv, argc, replies);
        put32(replies->buf + begun, (uint32_t)(replies->len - begun - 4));
        at += logged_command_size(argv, argc);
        free(argv);
    }
}

static const char *load_keys(nd_engine *e, workspace *w, borrowed_keys *keys, nd_reply *values, char *error)
{
    const char *problem = NULL;
    bytes reads = {0};
    for (uint32_t i = 0; i < keys->n; i++)
        workspace_request_value(e, &keys->v[i], &reads);
    run_encoded_commands(e, &reads, values);
    free(reads.p);
    size_t at = 0;
    for (uint32_t i = 0; i < keys->n && !problem && !e->fatal; i++) {
        const nd_arg value = {values->buf + at + 4, get32(values->buf + at)};
        problem = workspace_load_fetched_value(e, w, &keys->v[i], &value, error);
        at += 4 + value.len;
    }
    return problem;
}

static void write_keys(nd_engine *e, const bytes *writes, nd_reply *replies)
{
    replies->len = 0;
    run_encoded_commands(e, writes, replies);
    for (size_t at = 0; at < replies->len; at += 4 + get32(replies->buf + at)) {
        const nd_arg one = {replies->buf + at + 4, get32(replies->buf + at)};
        if (one.len && one.ptr[0] == '-')
            speculate_abort(e, &one);
    }
}

/* Has the keys that a command only overwrites written back even with an equal value, which WATCH must notice. */
static void forget_overwritten_values(const command *c, borrowed_keys *keys)
{
    for (uint32_t n = 0, k; n < 2 && (k = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, n)) != 0; n++)
        for (uint32_t i = 0; i < keys->n && c->row->key_access[n] == ND_ACL_WRITE; i++)
            if (keys->v[i].value.len && nd_bytes_equal(&keys->v[i].name, &c->argv[k]))
                keys->v[i].value = (nd_arg){0};
}

/* Runs a write on copies of its keys in the scratch store, and then writes the changed keys to the real rows. If a key
 * cannot be loaded or encoded for writing back, the script is aborted. Returns as multikey_run_across_vshards does. */
static nd_arg run_in_workspace(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    char error[WORKSPACE_ERROR_BYTES];
    borrowed_keys keys = {0};
    const command c = {.row = row, .argv = argv, .argc = argc};
    const bool rewritten = replay_can_rewrite_command(row);
    bytes writes = {0}, events = {0};
    nd_reply values;
    borrowed_add_command_keys(e, &keys, row, argv, argc);
    borrowed_drop_duplicates(&keys);
    nd_reply_init(&values);
    values.resp = 2;
    workspace *w = workspace_acquire(e, e->script->run.setup.now_ms);
    w->partials.allowance = (int64_t)e->coordinator->stage_bytes * LOCAL_FACTOR;
    const char *problem = load_keys(e, w, &keys, &values, error);
    const bool changed = !problem && !e->fatal && workspace_run_recorded(e, w, &c, reply, rewritten ? NULL : &events);
    const nd_arg result = {reply->buf, (uint32_t)reply->len};
    if (changed && rewritten)
        replay_encode_deterministic_writes(e, &c, &result, &writes);
    forget_overwritten_values(&c, &keys);
    for (uint32_t i = 0; i < keys.n && changed && !rewritten && !problem; i++)
        if (keys.v[i].written)
            problem = workspace_write_back(e, w, &keys.v[i], &writes, error);
    const bool too_large = w->partials.allowance < 0 || workspace_is_size_error(problem) ||
                           e->script->run.effects.len + writes.len > TXN_BYTES_MAX;
    workspace_release(e, w);
    nd_arg large = {0};
    if (too_large) {
        large = keys.v[0].name;
    } else if (problem) {
        speculate_abort_with_refusal(e, problem);
    } else {
        write_keys(e, &writes, &values);
        write_keys(e, &events, &values);
    }
    nd_reply_free(&values);
    free(writes.p);
    free(events.p);
    free(keys.v);
    return large;
}

nd_arg multikey_run_across_vshards(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                   nd_reply *reply)
{
    if (!(row->flags & ND_CMD_WRITE))
        speculate_run_parts(e, row, ND_VSHARD_ANY, argv, argc, reply);
    else if (!multikey_run_as_steps(e, row, argv, argc, reply))
        return run_in_workspace(e, row, argv, argc, reply);
    return (nd_arg){0};
}

/* ---- commands about all keys: KEYS, SCAN, DBSIZE and RANDOMKEY ---- */

bool multikey_is_keyspace_command(const nd_cmdrow *row)
{
    return row->traits & (ND_TRAIT_LISTS_KEYS | ND_TRAIT_SCANS_KEYS | ND_TRAIT_COUNTS_KEYS | ND_TRAIT_DRAWS_KEY);
}

static void reply_key_count(nd_engine *e, nd_reply *reply)
{
    uint64_t rows = 0, expiring;
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++)
        rows += nd_store_db_key_count(e->store, v, e->script->run.db, &expiring);
    nd_reply_int(reply, (int64_t)rows);
}

/* Draws a key of each group, and replies with one of them, weighted by the groups' numbers of keys. */
static void reply_random_key(nd_engine *e, nd_reply *reply)
{
    char db[8];
    uint64_t total = 0;
    nd_reply drawn; /* an array of the group's number of keys, and a key or nil */
    nd_reply_init(&drawn);
    drawn.resp = 2;
    snprintf(db, sizeof db, "%u", e->script->run.db);
    nd_reply_nil(reply);
    for (uint32_t i = 0; i < e->groups_n; i++) {
        if (!run_command_step(e, e->groups[i].first, &drawn, (const nd_arg[]){text_arg("nd.randomkey"), text_arg(db)},
                              2)) {
            reply->len = 0;
            if (drawn.len)
                nd_reply_raw(reply, drawn.buf, drawn.len);
            break;
        }
        char *end;
        const uint64_t rows = strtoull((const char *)drawn.buf + strlen("*2\r\n:"), &end, 10);
        const size_t at = (size_t)((uint8_t *)end + 2 - drawn.buf);
        const nd_arg key = bulk_contents(&(nd_reply){.buf = drawn.buf + at, .len = drawn.len - at});
        if (!key.ptr)
            continue;
        total += rows;
        if (random_seed_for_read(e) % total < rows) {
            reply->len = 0;
            nd_reply_bulk(reply, key.ptr, key.len);
        }
    }
    nd_reply_free(&drawn);
}

typedef struct listing { /* the keys found so far, encoded in RESP */
    bytes found;
    uint64_t n, cursor; /* number of keys, and the next cursor, which is 0 when the scan is complete */
} listing;

/* Runs one step of the internal scan command (nd.scan), which replies with the next cursor and an array of keys, and
 * adds the keys to `l`. Returns false on an error, whose reply is left in `piece`. */
static bool scan_one_step(nd_engine *e, listing *l, const nd_arg *options, uint32_t n, nd_reply *piece)
{
    char db[8], from[24];
    nd_arg argv[ARGS_MAX + 4] = {text_arg("nd.scan")};
    uint32_t argc = 2;
    snprintf(from, sizeof from, "%llu", (unsigned long long)l->cursor);
    snprintf(db, sizeof db, "%u", e->script->run.db);
    argv[1] = text_arg(from);
    for (uint32_t i = 0; i < n; i++)
        argv[argc++] = options[i];
    argv[argc++] = text_arg("nd.db");
    argv[argc++] = text_arg(db);
    if (!run_command_step(e, (uint32_t)(l->cursor & (ND_VSHARDS - 1)), piece, argv, argc))
        return false;
    nd_arg next = bulk_contents(&(nd_reply){.buf = piece->buf + 4, .len = piece->len - 4});
    const uint8_t *end = piece->buf + piece->len, *count = next.ptr + next.len + 2;
    const uint8_t *keys = (const uint8_t *)memchr(count, '\n', (size_t)(end - count)) + 1;
    uint64_t size = (uint64_t)(end - keys);
    l->cursor = strtoull((const char *)next.ptr, NULL, 10);
    l->n += strtoull((const char *)count + 1, NULL, 10);
    l->n -= key_names_filter(e->script->run.call->user, piece->buf + (keys - piece->buf), &size);
    if (size)
        memcpy(bytes_reserve(&l->found, size), keys, size);
    l->found.len += size;
    return true;
}

/* Scans until it has at least `wanted` keys, the scan ends or the reply limit is reached. Replies with the keys,
 * preceded by the next cursor if `with_cursor` is set. */
static void list_keys(nd_engine *e, uint64_t cursor, const nd_arg *options, uint32_t n, uint64_t wanted,
                      bool with_cursor, nd_reply *reply)
{
    listing l = {.cursor = cursor};
    nd_reply piece;
    bool good = true;
    nd_reply_init(&piece);
    piece.resp = 2;
    do
        good = scan_one_step(e, &l, options, n, &piece);
    while (good && l.cursor != 0 && l.n < wanted && l.found.len < max_reply_size(e));
    if (!good) {
        nd_reply_raw(reply, piece.buf, piece.len);
        reply->refused = piece.refused;
    } else {
        char next[24];
        if (with_cursor) {
            nd_reply_array(reply, 2);
            nd_reply_bulk(reply, next, (size_t)snprintf(next, sizeof next, "%llu", (unsigned long long)l.cursor));
        }
        nd_reply_array(reply, l.n);
        if (l.found.len)
            nd_reply_raw(reply, l.found.p, l.found.len);
    }
    nd_reply_free(&piece);
    free(l.found.p);
}

/* Draws a key. If the user may not see its name, replies with the first visible key from a random vShard on. */
static void reply_visible_random_key(nd_engine *e, nd_reply *reply)
{
    reply_random_key(e, reply);
    const nd_arg drawn = reply->len && reply->buf[0] == '$' ? bulk_contents(reply) : (nd_arg){0};
    if (key_name_is_visible(e->script->run.call->user, &drawn))
        return;
    listing l = {.cursor = random_seed_for_read(e) % ND_VSHARDS};
    bool good = true;
    for (uint32_t ends = 0; good && l.n == 0 && ends < 2; ends += l.cursor == 0)
        good = scan_one_step(e, &l, NULL, 0, reply);
    if (good) {
        reply->len = 0;
        if (l.n) {
            const nd_arg first = bulk_contents(&(nd_reply){.buf = l.found.p, .len = l.found.len});
            nd_reply_bulk(reply, first.ptr, first.len);
        } else {
            nd_reply_nil(reply);
        }
    }
    free(l.found.p);
}

/* Returns the value of SCAN's COUNT option, or the default of 10. */
static uint64_t parse_scan_count(const nd_arg *options, uint32_t n)
{
    uint64_t count = 10;
    for (uint32_t i = 0; i + 1 < n; i += 2)
        if (options[i].len == 5 && strncasecmp((const char *)options[i].ptr, "count", 5) == 0)
            nd_parse_u64(options[i + 1].ptr, options[i + 1].len, &count);
    return count;
}

void multikey_run_keyspace_command(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                   nd_reply *reply)
{
    uint64_t cursor = 0;
    if (row->traits & ND_TRAIT_COUNTS_KEYS)
        reply_key_count(e, reply);
    else if (row->traits & ND_TRAIT_DRAWS_KEY)
        reply_visible_random_key(e, reply);
    else if (row->traits & ND_TRAIT_LISTS_KEYS)
        list_keys(e, 0, (const nd_arg[]){text_arg("match"), argv[1], text_arg("count"), text_arg(SCAN_STEP)}, 4,
                  UINT64_MAX, false, reply);
    else if (argc > ARGS_MAX)
        nd_reply_error(reply, "ERR syntax error");
    else if (!nd_parse_u64(argv[1].ptr, argv[1].len, &cursor))
        nd_reply_error(reply, "ERR invalid cursor");
    else
        list_keys(e, cursor, argv + 2, argc - 2, parse_scan_count(argv + 2, argc - 2), true, reply);
}
