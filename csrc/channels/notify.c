/* notify.c: see notify.h. The order of a command's events is that of Redis 7.0. */
#include "channels/notify.h"
#include "commands/stream/stream.h"

#include <string.h>

#include "base/slot.h"
#include "channels/pubsub.h"
#include "clients/databases.h"
#include "commands/cmd_util.h"
#include "engine/entry.h"
#include "engine/store_failure.h"
#include "store/coll.h"
#include "store/rowhash.h"

#define PREFIX_CHARS 24 /* __keyspace@15__: and the like */

void nd_engine_set_keyspace_events(nd_engine *e, uint32_t classes)
{
    e->notify->classes = classes & (ND_NOTIFY_KEYSPACE | ND_NOTIFY_KEYEVENT) ? classes : 0;
}

void notify_free(nd_engine *e)
{
    free(e->notify->keys);
    free(e->notify->channel.p);
}

/* ---- publishing ---- */

static void publish_on_channel(nd_engine *e, const char *kind, uint32_t db, const nd_arg *about, const nd_arg *message)
{
    bytes *b = &e->notify->channel;
    b->len = 0;
    uint8_t *p = bytes_reserve(b, PREFIX_CHARS + about->len);
    int prefix = snprintf((char *)p, PREFIX_CHARS, "__%s@%u__:", kind, db);
    memcpy(p + prefix, about->ptr, about->len);
    pubsub_publish_internal(e, &(nd_arg){p, (uint32_t)prefix + about->len}, message);
}

static void send_event(nd_engine *e, uint32_t class, const nd_arg *event, const nd_arg *key)
{
    if (!(e->notify->classes & class) || nd_key_is_hidden(key))
        return;
    const nd_arg name = nd_db_strip_prefix(key);
    if (e->notify->classes & ND_NOTIFY_KEYSPACE)
        publish_on_channel(e, "keyspace", nd_db_of_key(key), &name, event);
    if (e->notify->classes & ND_NOTIFY_KEYEVENT)
        publish_on_channel(e, "keyevent", nd_db_of_key(key), event, &name);
}

static void emit_event(nd_engine *e, uint32_t class, const char *event, const nd_arg *key)
{
    const nd_arg word = {(const uint8_t *)event, (uint32_t)strlen(event)};
    if (!e->notify->recorded) {
        send_event(e, class, &word, key);
    } else if (class != ND_NOTIFY_EXPIRED) { /* the write to the real key reports the expiry */
        const nd_cmdrow *row = e->notify->event_row;
        const nd_arg argv[4] = {command_name_arg(row), *key, {(const uint8_t *)&class, sizeof class}, word};
        log_encode(e->notify->recorded, row->id, (uint16_t)nd_vshard_of_key(key), argv, 4);
    }
}

/* ---- keys before and after ---- */

/* Returns the state of the key's row, even if it has expired. */
static noted_key read_key_state(nd_engine *e, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    nd_row row;
    int found = nd_store_get_header(e->store, vshard, key, INT64_MIN, false, &row);
    store_failed(e, found);
    if (found != 1)
        return (noted_key){.key = *key};
    return (noted_key){.key = *key, .there = row.expire_ms == 0 || row.expire_ms > now_ms, .expire_ms = row.expire_ms};
}

static void record_key_state(nd_engine *e, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    notify *n = e->notify;
    if (n->n == n->cap) {
        n->cap = n->cap ? 2 * n->cap : 16;
        n->keys = realloc(n->keys, n->cap * sizeof *n->keys);
        ND_ASSERT(n->keys);
    }
    n->keys[n->n++] = read_key_state(e, vshard, key, now_ms);
}

static bool needs_stream_state(const nd_keyevent *event)
{
    return event->rule == ND_TELL_ADDED || event->rule == ND_TELL_JOINED;
}

static uint64_t set_cardinality(nd_engine *e, uint32_t vshard, const nd_arg *set, int64_t now_ms)
{
    int failed = 0;
    nd_coll h = {.type = ND_TYPE_SET, .fatal = &failed};
    int found = nd_coll_open(&h, e->store, vshard, set, ND_TYPE_SET, now_ms, (nd_origin){0}, &failed);
    store_failed(e, failed);
    return found == 1 ? nd_coll_count(&h) : 0;
}

static stream_meta read_stream_meta(nd_engine *e, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    int failed = 0;
    const stream_meta meta = stream_peek_meta(e->store, vshard, key, now_ms, &failed);
    store_failed(e, failed);
    return meta;
}

static void mark_repeated_keys(notify *n)
{
    uint32_t cap = 4;
    while (cap < 2 * n->n)
        cap *= 2;
    uint32_t *places = calloc(cap, sizeof *places); /* hash table of key indexes plus 1 */
    ND_ASSERT(places);
    for (uint32_t i = 0; i < n->n; i++) {
        const nd_arg *key = &n->keys[i].key;
        uint32_t at = (uint32_t)nd_rowhash_key(key->ptr, key->len) & (cap - 1);
        while (places[at] && !nd_bytes_equal(&n->keys[places[at] - 1].key, key))
            at = (at + 1) & (cap - 1);
        n->keys[i].again = places[at] != 0;
        places[at] = i + 1;
    }
    free(places);
}

void notify_before_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                         int64_t now_ms)
{
    uint32_t at;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    e->notify->n = 0;
    for (uint32_t i = 0, k; (k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, i)) != 0; i++)
        record_key_state(e, vshard, &argv[at + k], now_ms);
    nd_arg to;
    if (e->notify->n == 1 && databases_find_destination(inner, argv + at, argc - at, &to))
        record_key_state(e, vshard, &to, now_ms);
    const nd_keyevent *event = nd_cmdtab_event_of(e->tab, inner);
    for (uint32_t i = 0; needs_stream_state(event) && i < e->notify->n; i++) {
        noted_key *k = &e->notify->keys[i];
        stream_meta m = read_stream_meta(e, vshard, &k->key, now_ms);
        k->entries = m.length;
        k->numbers = m.numbers;
    }
    if (event->rule == ND_TELL_EACH && e->notify->n > 1)
        mark_repeated_keys(e->notify);
    if (event->rule == ND_TELL_PAIR && event->class == ND_NOTIFY_SET)
        e->notify->members = set_cardinality(e, vshard, &e->notify->keys[1].key, now_ms);
}

/* ---- events of a write ---- */

/* Whether the reply shows a change: it is not an error, nil, empty, or a number below one. */
static bool reply_shows_change(const uint8_t *reply)
{
    switch (reply[0]) {
    case '-':
    case '_':
        return false;
    case '$':
        return reply[1] != '-';
    case ':':
    case '*':
    case '~':
        return reply[1] != '-' && reply[1] != '0';
    default:
        return true;
    }
}

typedef struct applied_write { /* a write that has run */
    nd_engine *e;
    const nd_keyevent *event;
    uint32_t vshard, argc;
    const nd_arg *argv;
    uint32_t behind; /* index of the first argument after its keys */
    int64_t now_ms;
    bool did, changed;
} applied_write;

static bool command_has_option(const applied_write *w, uint32_t first, const char *word)
{
    for (uint32_t i = first; i < w->argc; i++)
        if (cmd_is_word(&w->argv[i], word))
            return true;
    return false;
}

/* Whether ZADD has the INCR option. */
static bool has_incr_option(const applied_write *w)
{
    static const char *const others[] = {"nx", "xx", "gt", "lt", "ch"};
    for (uint32_t i = 2, k; i < w->argc; i++) {
        if (cmd_is_word(&w->argv[i], "incr"))
            return true;
        for (k = 0; k < 5 && !cmd_is_word(&w->argv[i], others[k]); k++)
            ;
        if (k == 5)
            return false;
    }
    return false;
}

/* Returns the event for the opposite end of the collection if argv[i] names that end, otherwise `event`. */
static const char *event_for_side_argument(const applied_write *w, const char *event, uint32_t i)
{
    if (i < w->argc && cmd_is_word(&w->argv[i], "right"))
        return strcmp(event, "lpop") == 0 ? "rpop" : "rpush";
    return i < w->argc && cmd_is_word(&w->argv[i], "max") ? "zpopmax" : event;
}

/* Publishes the events of a SET whose expiry is in the past. Redis stores the value, and deletes it on access. */
static void emit_set_with_past_expiry(const applied_write *w, const noted_key *before)
{
    if (!before->there)
        emit_event(w->e, ND_NOTIFY_NEW, "new", &before->key);
    emit_event(w->e, ND_NOTIFY_STRING, "set", &before->key);
    emit_event(w->e, ND_NOTIFY_GENERIC, "expire", &before->key);
    emit_event(w->e, ND_NOTIFY_EXPIRED, "expired", &before->key);
}

/* Publishes one key's event, with the implied events before and after it. */
static void emit_key_event(const applied_write *w, const noted_key *before, const char *event)
{
    noted_key after = read_key_state(w->e, w->vshard, &before->key, w->now_ms);
    bool was_there = before->again ? after.there : before->there, gone = was_there && !after.there;
    if (w->event->rule == ND_TELL_SET && !after.there) {
        emit_set_with_past_expiry(w, before);
        return;
    }
    if (!was_there && after.there)
        emit_event(w->e, ND_NOTIFY_NEW, "new", &before->key);
    if (after.there || (gone && w->event->class != ND_NOTIFY_GENERIC && w->event->rule != ND_TELL_STORED))
        emit_event(w->e, w->event->class, event, &before->key);
    if (gone && w->event->class != ND_NOTIFY_EVICTED)
        emit_event(w->e, ND_NOTIFY_GENERIC, "del", &before->key);
    bool retimed = w->event->class == ND_NOTIFY_STRING && after.expire_ms != before->expire_ms;
    bool timed =
        w->event->rule == ND_TELL_TIMED || (w->event->rule == ND_TELL_SET && !command_has_option(w, 3, "keepttl"));
    if ((timed || retimed) && after.expire_ms)
        emit_event(w->e, ND_NOTIFY_GENERIC, "expire", &before->key);
    else if (retimed && after.there && w->event->rule == ND_TELL_CHANGED)
        emit_event(w->e, ND_NOTIFY_GENERIC, "persist", &before->key);
}

/* Whether SET took effect. This evaluates its conditions, because its reply may be the old value. */
static bool set_took_effect(const applied_write *w, const noted_key *key)
{
    if (command_has_option(w, 3, "ifeq") || command_has_option(w, 3, "ifne") || command_has_option(w, 3, "ifdeq") ||
        command_has_option(w, 3, "ifdne"))
        return command_has_option(w, 3, "get") ? w->changed : w->did;
    return !(key->there && command_has_option(w, 3, "nx")) && !(!key->there && command_has_option(w, 3, "xx"));
}

static void emit_getex_events(const applied_write *w, const noted_key *before)
{
    noted_key after = read_key_state(w->e, w->vshard, &before->key, w->now_ms);
    if (!before->there || w->argc == 2)
        return;
    if (!after.there)
        emit_event(w->e, ND_NOTIFY_GENERIC, "del", &before->key);
    else if (after.expire_ms)
        emit_event(w->e, ND_NOTIFY_GENERIC, "expire", &before->key);
    else if (before->expire_ms)
        emit_event(w->e, ND_NOTIFY_GENERIC, "persist", &before->key);
}

/* Publishes the events of a move from one key to another. */
static void emit_source_and_target_events(const applied_write *w, const noted_key *from, const noted_key *to)
{
    const char *taken = w->event->name, *given = w->event->other;
    bool itself = nd_bytes_equal(&from->key, &to->key);
    if (w->event->class == ND_NOTIFY_LIST) {
        emit_key_event(w, to, event_for_side_argument(w, given, 4));
        emit_key_event(w, from, event_for_side_argument(w, taken, 3));
    } else if (!itself && w->event->class == ND_NOTIFY_SET) {
        emit_key_event(w, from, taken);
        if (set_cardinality(w->e, w->vshard, &to->key, w->now_ms) != w->e->notify->members)
            emit_key_event(w, to, given);
    } else if (!itself) { /* the command moves or copies a whole key */
        emit_event(w->e, ND_NOTIFY_NEW, "new", &to->key);
        if (*taken)
            emit_event(w->e, w->event->class, taken, &from->key);
        emit_event(w->e, w->event->class, given, &to->key);
    }
}

/* Publishes a stream's events: an added entry and possibly a trim, or a new consumer. */
static void emit_stream_events(const applied_write *w, const noted_key *before)
{
    const stream_meta now = read_stream_meta(w->e, w->vshard, &before->key, w->now_ms);
    const bool added = w->event->rule == ND_TELL_ADDED;
    if (added || now.numbers > before->numbers)
        emit_key_event(w, before, w->event->name);
    if (added && now.length <= before->entries)
        emit_event(w->e, w->event->class, w->event->other, &before->key);
}

static void emit_write_events(const applied_write *w, const noted_key *keys, uint32_t n, bool word_key)
{
    const char *name = w->event->name;
    uint32_t i = 0;
    switch (w->event->rule) {
    case ND_TELL_EACH:
        for (; w->did && i < n; i++)
            emit_key_event(w, &keys[i], name);
        return;
    case ND_TELL_ADDED:
    case ND_TELL_JOINED:
        for (; w->changed && i < n; i++)
            emit_stream_events(w, &keys[i]);
        return;
    case ND_TELL_POPPED: /* the event is for the first key that had elements */
        while (i + 1 < n && !keys[i].there)
            i++;
        if (w->did)
            emit_key_event(w, &keys[i], event_for_side_argument(w, name, w->behind));
        return;
    case ND_TELL_PAIR:
        if (w->did && n == 2)
            emit_source_and_target_events(w, &keys[0], &keys[1]);
        return;
    case ND_TELL_STORED:
        if (n > word_key)
            emit_key_event(w, &keys[word_key], name);
        return;
    case ND_TELL_GETEX:
        emit_getex_events(w, keys);
        return;
    case ND_TELL_CHANGED:
        for (; w->changed && i < n; i++)
            emit_key_event(w, &keys[i], w->event->class == ND_NOTIFY_ZSET && has_incr_option(w) ? "zincr" : name);
        return;
    case ND_TELL_SET:
        if (set_took_effect(w, keys))
            emit_key_event(w, keys, name);
        return;
    case ND_TELL_BYTES:
        if (w->argv[3].len)
            emit_key_event(w, keys, name);
        return;
    case ND_TELL_DONE:
        if (!w->did)
            return;
        break;
    default:
        break;
    }
    emit_key_event(w, keys, name);
}

/* Publishes `expired` if the write has deleted or replaced an expired row. */
static void emit_expired_events(const applied_write *w, const noted_key *before)
{
    bool was_due = !before->there && before->expire_ms;
    if (was_due && read_key_state(w->e, w->vshard, &before->key, w->now_ms).expire_ms != before->expire_ms)
        emit_event(w->e, ND_NOTIFY_EXPIRED, "expired", &before->key);
}

void notify_after_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                        int64_t now_ms, const uint8_t *reply, bool changed)
{
    uint32_t at, n = e->notify->n;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    if (e->fatal || n == 0 || (at && !changed)) /* a repeated ONCE command changes nothing */
        return;
    if (row == e->notify->event_row && argv[2].len == 4)
        send_event(e, get32(argv[2].ptr), &argv[3], &argv[1]);
    applied_write w = {.e = e,
                       .event = nd_cmdtab_event_of(e->tab, inner),
                       .vshard = vshard,
                       .argc = argc - at,
                       .argv = argv + at,
                       .behind = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, n - 1) + 1,
                       .now_ms = now_ms,
                       .did = reply_shows_change(reply),
                       .changed = changed};
    for (uint32_t i = 0; changed && i < n; i++)
        emit_expired_events(&w, &e->notify->keys[i]);
    if (w.event->rule && reply[0] != '-')
        emit_write_events(&w, e->notify->keys, n, inner->key_word != 0);
}

void notify_missed_keys(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    if (strchr(row->name, '|')) /* OBJECT and MEMORY look at keys without using them */
        return;
    int64_t now_ms = (int64_t)(e->stamp >> 16);
    for (uint32_t i = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, i)) != 0; i++)
        if (!read_key_state(e, vshard, &argv[k], now_ms).there)
            emit_event(e, ND_NOTIFY_MISS, "keymiss", &argv[k]);
}
