/* key_journal.c: see key_journal.h. */
#include "groups/vshard/key_journal.h"

#include <errno.h>
#include <string.h>

#include "base/database.h"
#include "base/slot.h"
#include "commands/cmd_node.h"
#include "commands/cmd_util.h"
#include "commands/typed.h"
#include "engine/entry.h"
#include "groups/rows/run.h"
#include "store/rowhash.h"

#define NAMES_BYTES_MAX (128u << 20) /* a journal that outgrows this is closed */
#define TAKEN_KEYS_MAX 8192
#define RECENT 4096

typedef struct key_journal {
    struct key_journal *next;
    uint64_t token;
    uint32_t db;
    bool dumps;
    bytes pattern;
    bytes names;             /* a stack: each name is followed by its u32 length */
    uint32_t recent[RECENT]; /* by a name's hash: where it may end in `names`, so that hot keys are seldom repeated */
} key_journal;

static key_journal **find_journal(nd_engine *e, uint64_t token)
{
    key_journal **at = &e->key_journals;
    while (*at && (*at)->token != token)
        at = &(*at)->next;
    return at;
}

static void close_journal(key_journal **at)
{
    key_journal *journal = *at;
    *at = journal->next;
    free(journal->pattern.p);
    free(journal->names.p);
    free(journal);
}

void nd_engine_open_key_journal(nd_engine *e, uint64_t token, uint32_t db, const uint8_t *pattern, uint32_t n,
                                bool dumps)
{
    key_journal *journal = malloc(sizeof *journal);
    ND_ASSERT(journal);
    *journal = (key_journal){.next = e->key_journals, .token = token, .db = db, .dumps = dumps};
    if (n)
        bytes_add(&journal->pattern, pattern, n);
    e->key_journals = journal;
}

void nd_engine_close_key_journal(nd_engine *e, uint64_t token)
{
    key_journal **at = find_journal(e, token);
    if (*at)
        close_journal(at);
}

void key_journals_free(nd_engine *e)
{
    while (e->key_journals)
        close_journal(&e->key_journals);
}

static nd_arg name_ending_at(const key_journal *journal, size_t end)
{
    const uint32_t len = get32(journal->names.p + end - 4);
    return (nd_arg){journal->names.p + end - 4 - len, len};
}

static uint32_t *recent_end(key_journal *journal, const nd_arg *key)
{
    return &journal->recent[nd_rowhash_key(key->ptr, key->len) % RECENT];
}

static void record_key(key_journal *journal, const nd_arg *key)
{
    const nd_arg name = nd_db_strip_prefix(key), pattern = bytes_view(&journal->pattern);
    if (!journal->dumps &&
        (nd_db_of_key(key) != journal->db || !cmd_glob(pattern.ptr, pattern.len, name.ptr, name.len)))
        return;
    uint32_t *end = recent_end(journal, key);
    const nd_arg last = *end ? name_ending_at(journal, *end) : (nd_arg){0};
    if (*end && nd_bytes_equal(&last, key))
        return;
    if (key->len)
        bytes_add(&journal->names, key->ptr, key->len);
    bytes_add(&journal->names, &key->len, 4);
    *end = (uint32_t)journal->names.len;
}

void key_journals_on_key_change(nd_engine *e, const nd_arg *key)
{
    for (key_journal **at = &e->key_journals; *at && !nd_key_is_hidden(key);) {
        record_key(*at, key);
        if ((*at)->names.len > NAMES_BYTES_MAX)
            close_journal(at);
        else
            at = &(*at)->next;
    }
}

static bool has_vshard(const uint8_t vshards[128], uint32_t vshard) { return vshards[vshard / 8] >> vshard % 8 & 1; }

int nd_engine_take_changed_keys(nd_engine *e, uint64_t token, const uint8_t vshards[128], const uint8_t **p,
                                uint64_t *n)
{
    key_journal *journal = *find_journal(e, token);
    if (!journal)
        return -ENOENT;
    const entry_time when = time_for_read(e);
    nd_reply error;
    nd_reply_init(&error);
    nd_cmd c = {.store = e->store,
                .tab = e->tab,
                .level = e->level,
                .stamp = when.stamp,
                .now_ms = when.now_ms,
                .reply = &error,
                .max_reply_size = SIZE_MAX,
                .reads = true};
    e->reply.len = 0;
    for (uint32_t i = 0; i < TAKEN_KEYS_MAX && journal->names.len && e->reply.len < ND_RECORDS_PART_BYTES; i++) {
        const nd_arg key = name_ending_at(journal, journal->names.len);
        *recent_end(journal, &key) = 0;
        journal->names.len -= 4 + key.len;
        c.vshard = nd_vshard_of_key(&key);
        if (has_vshard(vshards, c.vshard) && !cmd_stopped(&c))
            cmd_records_put_entry(&c, &key, journal->dumps, &e->reply);
    }
    const bool failed = cmd_stopped(&c);
    if (failed) { /* a failure of the store is left to the commands that meet it */
        e->reply.len = 0;
        if (error.len)
            nd_reply_raw(&e->reply, error.buf, error.len);
        else
            nd_reply_error(&e->reply, "ERR a key could not be read");
    }
    nd_reply_free(&error);
    *p = e->reply.buf;
    *n = e->reply.len;
    return failed ? -EINVAL : journal->names.len != 0;
}

uint64_t nd_engine_count_keys(nd_engine *e, uint32_t db, const uint8_t vshards[128])
{
    uint64_t keys = 0, expiring;
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++)
        keys += has_vshard(vshards, v) ? nd_store_db_key_count(e->store, v, db, &expiring) : 0;
    return keys;
}
