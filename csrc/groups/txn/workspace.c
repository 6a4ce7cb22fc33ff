/* workspace.c: see workspace.h. */
#include "groups/txn/workspace.h"

#include <stdio.h>
#include <string.h>

#include "base/slot.h"
#include "channels/notify.h"
#include "clients/costs.h"
#include "clients/databases.h"
#include "commands/rdb/dump.h"
#include "commands/rdb/outline.h"
#include "engine/entry.h"
#include "groups/requests/encoding.h"
#include "groups/rows/run.h"
#include "groups/txn/coordinator_state.h"
#include "store/fetch.h"

#define IDLE_BYTES_MAX (4u << 20)  /* most memory that the worker's scratch store keeps between uses */
#define COMMAND_NUMBERS (1u << 24) /* modulus of the command counter in new page ids; higher bits are reserved */

#define REMEDY "give the keys a common {tag} or a key family ([keys] families) to lift this limit"
static const char TOO_LARGE[] = "ERR the values of these keys total more than 17 MiB: " REMEDY;
static const char ONE_TOO_LARGE[] = "ERR a value is larger than 17 MiB, and the keys are in several vShards: " REMEDY;
static_assert(sizeof ONE_TOO_LARGE <= WORKSPACE_ERROR_BYTES, "callers copy the error");

static void record_store_error(nd_engine *e, int rc)
{
    if (rc < 0 && !e->fatal)
        e->fatal = rc;
}

/* ---- the keys to copy into the workspace ---- */

static void add_key(borrowed_keys *keys, const nd_arg *name, bool written)
{
    if (keys->n == keys->cap) {
        keys->cap = keys->cap ? 2 * keys->cap : 8;
        keys->v = realloc(keys->v, keys->cap * sizeof *keys->v);
        ND_ASSERT(keys->v);
    }
    keys->v[keys->n++] = (borrowed_key){.name = *name, .vshard = (uint16_t)nd_vshard_of_key(name), .written = written};
}

void borrowed_add_command_keys(const nd_engine *e, borrowed_keys *keys, const nd_cmdrow *row, const nd_arg *argv,
                               uint32_t argc)
{
    uint32_t at;
    nd_arg target;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    if (!inner)
        return;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, n)) != 0; n++)
        add_key(keys, &argv[at + k], nd_cmdrow_writes_key(inner, n));
    if (databases_find_destination(inner, argv + at, argc - at, &target))
        add_key(keys, &target, true);
}

static int compare_key_names(const void *a, const void *b)
{
    const nd_arg *x = &((const borrowed_key *)a)->name, *y = &((const borrowed_key *)b)->name;
    int d = memcmp(x->ptr, y->ptr, x->len < y->len ? x->len : y->len);
    return d ? d : (x->len > y->len) - (x->len < y->len);
}

void borrowed_drop_duplicates(borrowed_keys *keys)
{
    if (keys->n == 0)
        return;
    qsort(keys->v, keys->n, sizeof *keys->v, compare_key_names);
    uint32_t kept = 0;
    for (uint32_t i = 1; i < keys->n; i++) {
        if (compare_key_names(&keys->v[kept], &keys->v[i]) == 0)
            keys->v[kept].written |= keys->v[i].written;
        else
            keys->v[++kept] = keys->v[i];
    }
    keys->n = kept + 1;
}

/* ---- the scratch store ---- */

void nd_engine_set_partial_copy_threshold(nd_engine *e, uint32_t bytes_max)
{
    e->coordinator->copy_bytes_max = bytes_max;
}

void workspace_open(nd_engine *e, workspace *w, int64_t now_ms)
{
    if (!w->store)
        w->store = nd_store_new_private();
    ND_ASSERT(w->store);
    w->now_ms = now_ms;
    w->seed = random_seed_for_read(e);
    w->partials.e = e;
    w->partials.store = w->store;
}

void workspace_free(workspace *w)
{
    if (w->store)
        nd_store_close(w->store);
    partials_free(&w->partials);
    *w = (workspace){0};
}

workspace *workspace_acquire(nd_engine *e, int64_t now_ms)
{
    workspace *w = &e->coordinator->workspace;
    workspace_open(e, w, now_ms);
    partials_begin_run(&w->partials, 0);
    w->partials.real = e->store;
    const size_t kept = nd_store_savepoint(w->store);
    ND_ASSERT(kept == 0);
    return w;
}

void workspace_release(nd_engine *e, workspace *w)
{
    if (nd_store_bytes(w->store) > IDLE_BYTES_MAX) {
        workspace_free(w);
        return;
    }
    record_store_error(e, nd_store_rollback(w->store, 0));
    for (uint32_t i = 0; i < w->partials.n; i++)
        if (w->partials.v[i])
            partial_copy_delete(&w->partials, w->partials.v[i]);
}

/* Runs a write on e->store, which is a scratch store, and appends its keyspace events to `events`. */
static void run_and_record_events(nd_engine *e, const command *c, const entry_time *when, nd_reply *reply,
                                  bytes *events)
{
    const uint64_t hash = nd_store_hash(e->store, ND_VSHARD_PRIVATE);
    const size_t begun = reply->len;
    notify_before_write(e, c->row, ND_VSHARD_PRIVATE, c->argv, c->argc, when->now_ms);
    run(e, c->row, ND_VSHARD_PRIVATE, c->argv, c->argc, when, reply);
    e->notify->recorded = events;
    if (reply->len > begun)
        notify_after_write(e, c->row, ND_VSHARD_PRIVATE, c->argv, c->argc, when->now_ms, reply->buf + begun,
                           nd_store_hash(e->store, ND_VSHARD_PRIVATE) != hash);
    e->notify->recorded = NULL;
}

/* Writes a substitute reply for a command that needed a page which the partial copy lacks. */
static void reply_after_missing_page(nd_engine *e, const workspace *w, const command *c, nd_reply *reply)
{
    if (w == &e->coordinator->workspace) { /* the real page cannot be read, or the caller discards the reply */
        nd_reply_non_redis_error(reply, KEY_DAMAGED);
        return;
    }
    workspace *empty = workspace_acquire(e, w->now_ms);
    workspace_run(e, empty, c->row, c->argv, c->argc, reply);
    workspace_release(e, empty);
}

bool workspace_run_recorded(nd_engine *e, workspace *w, const command *c, nd_reply *reply, bytes *events)
{
    const entry_time when = {e->stamp, w->now_ms, nd_mix64(++w->seed)};
    const bool writes = (c->row->flags & ND_CMD_WRITE) != 0;
    const size_t begun = reply->len;
    nd_store *real = e->store;
    e->command = ++w->commands % COMMAND_NUMBERS;
    e->store = w->store;
    e->reach = w->reach;
    (void)nd_store_take_modified_flag(w->store);
    partials_begin_command(&w->partials, c->row);
    if (events && writes && e->notify->classes)
        run_and_record_events(e, c, &when, reply, events);
    else
        run(e, c->row, ND_VSHARD_PRIVATE, c->argv, c->argc, &when, reply);
    e->store = real;
    e->reach = NULL;
    const bool changed = writes && nd_store_take_modified_flag(w->store);
    if (!partials_end_command(&w->partials, c, when.seed, changed))
        return changed;
    /* A command on a range has finished on zeros. On an empty key, it would create a string as long as its offset. */
    if (!e->fatal && nd_cmdrow_has_one_key(c->row) && w != &e->coordinator->workspace)
        return false;
    e->fatal = e->fatal == ND_STORE_DEFERRED ? 0 : e->fatal;
    reply->len = begun;
    reply_after_missing_page(e, w, c, reply);
    return false;
}

bool workspace_run(nd_engine *e, workspace *w, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    const command c = {.row = row, .argv = argv, .argc = argc};
    return workspace_run_recorded(e, w, &c, reply, NULL);
}

/* ---- loading values and writing them back ---- */

void workspace_request_value_with_command(const nd_engine *e, const nd_cmdrow *row, const nd_arg *key,
                                          const nd_arg *version, bytes *reads)
{
    const nd_arg argv[5] = {
        command_name_arg(row), *key, *version, {(const uint8_t *)&e->coordinator->copy_bytes_max, 4}, text_arg("")};
    /* A command on several keys uses all of a string that it only reads. */
    log_encode(reads, row->id, (uint16_t)nd_vshard_of_key(key), argv, version->len ? 5 : 4);
}

void workspace_request_value(const nd_engine *e, const borrowed_key *key, bytes *reads)
{
    const nd_arg purpose = text_arg(key->written ? "w" : "");
    workspace_request_value_with_command(e, e->copy_row, &key->name, &purpose, reads);
}

/* Returns the text of a RESP error reply. Errors about sizes are translated to ones that name the remedy. */
static const char *extract_error(const uint8_t *reply, size_t len, char error[WORKSPACE_ERROR_BYTES])
{
    snprintf(error, WORKSPACE_ERROR_BYTES, "%.*s", (int)(len - 3), (const char *)reply + 1);
    if (strcmp(error, ERR_DUMP_TOO_LARGE) == 0)
        return ONE_TOO_LARGE;
    return strcmp(error, TXN_LEFT_OUT) == 0 ? TOO_LARGE : error;
}

bool workspace_is_size_error(const char *error) { return error == ONE_TOO_LARGE || error == TOO_LARGE; }

/* Parses the reply to a value fetch (nd.copy): the key's expiry time, and then the value, nil or an error. */
static const char *parse_fetched_value(borrowed_key *key, const nd_arg *reply, char error[WORKSPACE_ERROR_BYTES])
{
    if (reply->ptr[0] == '-')
        return extract_error(reply->ptr, reply->len, error);
    const uint8_t *end = reply->ptr + reply->len, *line = memchr(reply->ptr, '\n', reply->len);
    ND_ASSERT(line && line + 1 < end);
    const uint8_t *value = line + 1;
    if (value[0] == '-')
        return extract_error(value, (size_t)(end - value), error);
    key->expire_ms = strtoll((const char *)reply->ptr + 1, NULL, 10);
    key->value = text_arg("");
    if (value[0] == '$' && value[1] != '-') {
        line = memchr(value, '\n', (size_t)(end - value));
        key->value = (nd_arg){line + 1, (uint32_t)strtoull((const char *)value + 1, NULL, 10)};
    }
    return NULL;
}

static void build_restore_args(const nd_engine *e, const borrowed_key *key, char expires[24], nd_arg argv[6])
{
    snprintf(expires, 24, "%lld", (long long)(key->expire_ms > 0 ? key->expire_ms : 0));
    argv[0] = command_name_arg(e->coordinator->restore_row);
    argv[1] = key->name;
    argv[2] = text_arg(expires);
    argv[3] = key->value;
    argv[4] = text_arg("ABSTTL");
    argv[5] = text_arg("REPLACE");
}

const char *workspace_load_fetched_value(nd_engine *e, workspace *w, borrowed_key *key, const nd_arg *reply,
                                         char error[WORKSPACE_ERROR_BYTES])
{
    const char *problem = parse_fetched_value(key, reply, error);
    if (problem)
        return problem;
    record_store_error(e, nd_store_del(w->store, ND_VSHARD_PRIVATE, &key->name));
    e->m->transactions_copied_bytes += reply->len;
    const uint8_t *value = (const uint8_t *)memchr(reply->ptr, '\n', reply->len) + 1;
    if (value[0] == OUTLINE_MARK) {
        const nd_arg outline = {value, (uint32_t)(reply->ptr + reply->len - value)};
        key->partial = partial_copy_from_outline(&w->partials, &key->name, key->vshard, key->expire_ms, &outline);
        key->value = (nd_arg){0};
    }
    if (key->value.len == 0)
        return NULL;
    nd_reply restored;
    char expires[24];
    nd_arg argv[6];
    nd_reply_init(&restored);
    build_restore_args(e, key, expires, argv);
    const costs_attempt attempt = costs_begin_attempt(e);
    workspace_run(e, w, e->coordinator->restore_row, argv, 6, &restored);
    costs_end_attempt(e, attempt, false); /* no client has sent this command */
    if (restored.len && restored.buf[0] == '-')
        problem = extract_error(restored.buf, restored.len, error);
    nd_reply_free(&restored);
    return problem;
}

static bool is_unchanged(const borrowed_key *before, const borrowed_key *now)
{
    return before->value.ptr && nd_bytes_equal(&now->value, &before->value) &&
           (now->expire_ms == before->expire_ms || now->value.len == 0);
}

static void encode_write(const nd_engine *e, const borrowed_key *key, bytes *writes)
{
    char expires[24];
    nd_arg argv[6];
    const coordinator *all = e->coordinator;
    const nd_cmdrow *row = e->notify->classes ? all->silent_restore_row : all->restore_row;
    if (key->value.len == 0)
        row = e->notify->classes ? all->silent_delete_row : e->delete_row;
    build_restore_args(e, key, expires, argv);
    argv[0] = command_name_arg(row);
    log_encode(writes, row->id, key->vshard, argv, key->value.len ? 6 : 2);
    e->m->transactions_copied_bytes += key->value.len;
}

/* Returns NULL, or the error with which the key's vShard would refuse the value. */
static const char *check_restorable(const nd_engine *e, const borrowed_key *key, char error[WORKSPACE_ERROR_BYTES])
{
    nd_reply refusal;
    nd_reply_init(&refusal);
    const bool accepted = key->value.len == 0 || dump_is_restorable(&key->value, e->level, &refusal);
    const char *problem = accepted ? NULL : extract_error(refusal.buf, refusal.len, error);
    nd_reply_free(&refusal);
    return problem;
}

const char *workspace_write_back(nd_engine *e, workspace *w, const borrowed_key *key, bytes *writes,
                                 char error[WORKSPACE_ERROR_BYTES])
{
    nd_reply found;
    borrowed_key now = {.name = key->name, .vshard = key->vshard};
    const nd_cmdrow *row = e->copy_row;
    nd_reply_init(&found);
    found.resp = 2;
    workspace_run(e, w, row, (nd_arg[]){command_name_arg(row), key->name, text_arg("w")}, 3, &found);
    const char *problem = e->fatal ? NULL : parse_fetched_value(&now, &(nd_arg){found.buf, (uint32_t)found.len}, error);
    const bool changed = !problem && !e->fatal && !is_unchanged(key, &now);
    if (changed)
        problem = check_restorable(e, &now, error);
    if (changed && !problem)
        encode_write(e, &now, writes);
    nd_reply_free(&found);
    return problem;
}
