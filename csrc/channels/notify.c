/* notify.c: see notify.h. The order of a command's events is that of Redis 7.0. */
#include "channels/notify.h"
#include "commands/stream/stream.h"

#include <string.h>

#include "channels/pubsub.h"
#include "clients/databases.h"
#include "commands/cmd_util.h"
#include "store/coll.h"
#include "store/rowhash.h"

#define PREFIX_CHARS 24 /* __keyspace@15__: and the like */

void nd_engine_notify(nd_engine *e, uint32_t classes)
{
    e->notify->classes = classes & (ND_NOTIFY_KEYSPACE | ND_NOTIFY_KEYEVENT) ? classes : 0;
}

void notify_free(nd_engine *e)
{
    free(e->notify->keys);
    free(e->notify->channel.p);
}

/* ---- telling ---- */

static void say(nd_engine *e, const char *kind, uint32_t db, const nd_arg *about, const nd_arg *message)
{
    bytes *b = &e->notify->channel;
    b->len = 0;
    uint8_t *p = bytes_room(b, PREFIX_CHARS + about->len);
    int prefix = snprintf((char *)p, PREFIX_CHARS, "__%s@%u__:", kind, db);
    memcpy(p + prefix, about->ptr, about->len);
    pubsub_say(e, &(nd_arg){p, (uint32_t)prefix + about->len}, message);
}

static void tell(nd_engine *e, uint32_t class, const char *event, const nd_arg *key)
{
    if (!(e->notify->classes & class) || nd_key_is_hidden(key))
        return;
    nd_arg name = nd_db_name(key), word = {(const uint8_t *)event, (uint32_t)strlen(event)};
    if (e->notify->classes & ND_NOTIFY_KEYSPACE)
        say(e, "keyspace", nd_db_of(key), &name, &word);
    if (e->notify->classes & ND_NOTIFY_KEYEVENT)
        say(e, "keyevent", nd_db_of(key), &word, &name);
}

/* ---- keys before and after ---- */

/* As the row is, its time passed or not. */
static noted_key look(nd_engine *e, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    nd_row row;
    int found = nd_store_get(e->store, vshard, key, INT64_MIN, false, &row);
    if (found < 0 && !e->fatal)
        e->fatal = found;
    if (found != 1)
        return (noted_key){.key = *key};
    return (noted_key){.key = *key, .there = row.expire_ms == 0 || row.expire_ms > now_ms, .expire_ms = row.expire_ms};
}

static void note(nd_engine *e, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    notify *n = e->notify;
    if (n->n == n->cap) {
        n->cap = n->cap ? 2 * n->cap : 16;
        n->keys = realloc(n->keys, n->cap * sizeof *n->keys);
        ND_ASSERT(n->keys);
    }
    n->keys[n->n++] = look(e, vshard, key, now_ms);
}

static bool looks_into_streams(const nd_keyevent *event)
{
    return event->rule == ND_TELL_ADDED || event->rule == ND_TELL_JOINED;
}

static uint64_t members_of(nd_engine *e, uint32_t vshard, const nd_arg *set, int64_t now_ms)
{
    nd_coll h = {.type = ND_TYPE_SET, .fatal = &e->fatal};
    int found = nd_coll_open(&h, e->store, vshard, set, ND_TYPE_SET, now_ms, (nd_origin){0}, &e->fatal);
    return found == 1 ? nd_coll_count(&h) : 0;
}

static void mark_again(notify *n)
{
    uint32_t cap = 4;
    while (cap < 2 * n->n)
        cap *= 2;
    uint32_t *places = calloc(cap, sizeof *places); /* 1 + number of a key */
    ND_ASSERT(places);
    for (uint32_t i = 0; i < n->n; i++) {
        const nd_arg *key = &n->keys[i].key;
        uint32_t at = (uint32_t)nd_rowhash_key(key->ptr, key->len) & (cap - 1);
        while (places[at] && !nd_same(&n->keys[places[at] - 1].key, key))
            at = (at + 1) & (cap - 1);
        n->keys[i].again = places[at] != 0;
        places[at] = i + 1;
    }
    free(places);
}

void notify_before(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                   int64_t now_ms)
{
    uint32_t at;
    const nd_cmdrow *inner = nd_cmdtab_inner(e->tab, row, argv, argc, &at);
    e->notify->n = 0;
    for (uint32_t i = 0, k; (k = nd_cmdrow_key(inner, argv + at, argc - at, i)) != 0; i++)
        note(e, vshard, &argv[at + k], now_ms);
    nd_arg to;
    if (e->notify->n == 1 && databases_moves_to(inner, argv + at, argc - at, &to))
        note(e, vshard, &to, now_ms);
    const nd_keyevent *event = nd_cmdtab_event_of(e->tab, inner);
    for (uint32_t i = 0; looks_into_streams(event) && i < e->notify->n; i++) {
        noted_key *k = &e->notify->keys[i];
        stream_meta m = stream_peek(e->store, vshard, &k->key, now_ms, &e->fatal);
        k->entries = m.length;
        k->numbers = m.numbers;
    }
    if (event->rule == ND_TELL_EACH && e->notify->n > 1)
        mark_again(e->notify);
    if (event->rule == ND_TELL_PAIR && event->class == ND_NOTIFY_SET)
        e->notify->members = members_of(e, vshard, &e->notify->keys[1].key, now_ms);
}

/* ---- what was done ---- */

/* Not an error, nothing, none, or a number below one. */
static bool did_something(const uint8_t *reply)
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

typedef struct deed { /* a write that was done */
    nd_engine *e;
    const nd_keyevent *event;
    uint32_t vshard, argc;
    const nd_arg *argv;
    uint32_t behind; /* the argument behind its keys */
    int64_t now_ms;
    bool did, changed;
} deed;

static bool has_word(const deed *w, uint32_t first, const char *word)
{
    for (uint32_t i = first; i < w->argc; i++)
        if (cmd_word(&w->argv[i], word))
            return true;
    return false;
}

/* INCR stands among ZADD's options. */
static bool adds_scores(const deed *w)
{
    static const char *const others[] = {"nx", "xx", "gt", "lt", "ch"};
    for (uint32_t i = 2, k; i < w->argc; i++) {
        if (cmd_word(&w->argv[i], "incr"))
            return true;
        for (k = 0; k < 5 && !cmd_word(&w->argv[i], others[k]); k++)
            ;
        if (k == 5)
            return false;
    }
    return false;
}

/* The event of the other end, if argv[i] names that. */
static const char *turned(const deed *w, const char *event, uint32_t i)
{
    if (i < w->argc && cmd_word(&w->argv[i], "right"))
        return strcmp(event, "lpop") == 0 ? "rpop" : "rpush";
    return i < w->argc && cmd_word(&w->argv[i], "max") ? "zpopmax" : event;
}

/* SET with a time that has passed: Redis stores the value, and deletes it when it is looked for. */
static void tell_passed(const deed *w, const noted_key *before)
{
    if (!before->there)
        tell(w->e, ND_NOTIFY_NEW, "new", &before->key);
    tell(w->e, ND_NOTIFY_STRING, "set", &before->key);
    tell(w->e, ND_NOTIFY_GENERIC, "expire", &before->key);
    tell(w->e, ND_NOTIFY_EXPIRED, "expired", &before->key);
}

/* An event of one key, with what goes before it and behind. */
static void tell_key(const deed *w, const noted_key *before, const char *event)
{
    noted_key after = look(w->e, w->vshard, &before->key, w->now_ms);
    bool was_there = before->again ? after.there : before->there, gone = was_there && !after.there;
    if (w->event->rule == ND_TELL_SET && !after.there) {
        tell_passed(w, before);
        return;
    }
    if (!was_there && after.there)
        tell(w->e, ND_NOTIFY_NEW, "new", &before->key);
    if (after.there || (gone && w->event->class != ND_NOTIFY_GENERIC && w->event->rule != ND_TELL_STORED))
        tell(w->e, w->event->class, event, &before->key);
    if (gone && w->event->class != ND_NOTIFY_EVICTED)
        tell(w->e, ND_NOTIFY_GENERIC, "del", &before->key);
    bool retimed = w->event->class == ND_NOTIFY_STRING && after.expire_ms != before->expire_ms;
    bool timed = w->event->rule == ND_TELL_TIMED || (w->event->rule == ND_TELL_SET && !has_word(w, 3, "keepttl"));
    if ((timed || retimed) && after.expire_ms)
        tell(w->e, ND_NOTIFY_GENERIC, "expire", &before->key);
    else if (retimed && after.there && w->event->rule == ND_TELL_CHANGED)
        tell(w->e, ND_NOTIFY_GENERIC, "persist", &before->key);
}

/* SET's conditions, as its reply may be the value before. */
static bool was_set(const deed *w, const noted_key *key)
{
    if (has_word(w, 3, "ifeq") || has_word(w, 3, "ifne") || has_word(w, 3, "ifdeq") || has_word(w, 3, "ifdne"))
        return has_word(w, 3, "get") ? w->changed : w->did;
    return !(key->there && has_word(w, 3, "nx")) && !(!key->there && has_word(w, 3, "xx"));
}

static void tell_getex(const deed *w, const noted_key *before)
{
    noted_key after = look(w->e, w->vshard, &before->key, w->now_ms);
    if (!before->there || w->argc == 2)
        return;
    if (!after.there)
        tell(w->e, ND_NOTIFY_GENERIC, "del", &before->key);
    else if (after.expire_ms)
        tell(w->e, ND_NOTIFY_GENERIC, "expire", &before->key);
    else if (before->expire_ms)
        tell(w->e, ND_NOTIFY_GENERIC, "persist", &before->key);
}

/* Something went from one key to another. */
static void tell_pair(const deed *w, const noted_key *from, const noted_key *to)
{
    const char *taken = w->event->name, *given = w->event->other;
    bool itself = nd_same(&from->key, &to->key);
    if (w->event->class == ND_NOTIFY_LIST) {
        tell_key(w, to, turned(w, given, 4));
        tell_key(w, from, turned(w, taken, 3));
    } else if (!itself && w->event->class == ND_NOTIFY_SET) {
        tell_key(w, from, taken);
        if (members_of(w->e, w->vshard, &to->key, w->now_ms) != w->e->notify->members)
            tell_key(w, to, given);
    } else if (!itself) { /* whole keys */
        tell(w->e, ND_NOTIFY_NEW, "new", &to->key);
        if (*taken)
            tell(w->e, w->event->class, taken, &from->key);
        tell(w->e, w->event->class, given, &to->key);
    }
}

/* A stream's events: it got an entry and perhaps lost others, or a group has a new consumer. */
static void tell_stream(const deed *w, const noted_key *before)
{
    const stream_meta now = stream_peek(w->e->store, w->vshard, &before->key, w->now_ms, &w->e->fatal);
    const bool added = w->event->rule == ND_TELL_ADDED;
    if (added || now.numbers > before->numbers)
        tell_key(w, before, w->event->name);
    if (added && now.length <= before->entries)
        tell(w->e, w->event->class, w->event->other, &before->key);
}

static void tell_write(const deed *w, const noted_key *keys, uint32_t n, bool word_key)
{
    const char *name = w->event->name;
    uint32_t i = 0;
    switch (w->event->rule) {
    case ND_TELL_EACH:
        for (; w->did && i < n; i++)
            tell_key(w, &keys[i], name);
        return;
    case ND_TELL_ADDED:
    case ND_TELL_JOINED:
        for (; w->changed && i < n; i++)
            tell_stream(w, &keys[i]);
        return;
    case ND_TELL_POPPED: /* from the first that had any */
        while (i + 1 < n && !keys[i].there)
            i++;
        if (w->did)
            tell_key(w, &keys[i], turned(w, name, w->behind));
        return;
    case ND_TELL_PAIR:
        if (w->did && n == 2)
            tell_pair(w, &keys[0], &keys[1]);
        return;
    case ND_TELL_STORED:
        if (n > word_key)
            tell_key(w, &keys[word_key], name);
        return;
    case ND_TELL_GETEX:
        tell_getex(w, keys);
        return;
    case ND_TELL_CHANGED:
        if (w->changed)
            tell_key(w, keys, w->event->class == ND_NOTIFY_ZSET && adds_scores(w) ? "zincr" : name);
        return;
    case ND_TELL_SET:
        if (was_set(w, keys))
            tell_key(w, keys, name);
        return;
    case ND_TELL_BYTES:
        if (w->argv[3].len)
            tell_key(w, keys, name);
        return;
    case ND_TELL_DONE:
        if (!w->did)
            return;
        break;
    default:
        break;
    }
    tell_key(w, keys, name);
}

/* A row whose time had passed has gone, or another one has taken its place. */
static void tell_expired(const deed *w, const noted_key *before)
{
    bool was_due = !before->there && before->expire_ms;
    if (was_due && look(w->e, w->vshard, &before->key, w->now_ms).expire_ms != before->expire_ms)
        tell(w->e, ND_NOTIFY_EXPIRED, "expired", &before->key);
}

void notify_after(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                  int64_t now_ms, const uint8_t *reply, bool changed)
{
    uint32_t at, n = e->notify->n;
    const nd_cmdrow *inner = nd_cmdtab_inner(e->tab, row, argv, argc, &at);
    if (e->fatal || n == 0 || (at && !changed)) /* ONCE, and it was done before */
        return;
    deed w = {.e = e,
              .event = nd_cmdtab_event_of(e->tab, inner),
              .vshard = vshard,
              .argc = argc - at,
              .argv = argv + at,
              .behind = nd_cmdrow_key(inner, argv + at, argc - at, n - 1) + 1,
              .now_ms = now_ms,
              .did = did_something(reply),
              .changed = changed};
    for (uint32_t i = 0; changed && i < n; i++)
        tell_expired(&w, &e->notify->keys[i]);
    if (w.event->rule && reply[0] != '-')
        tell_write(&w, e->notify->keys, n, inner->key_word != 0);
}

void notify_misses(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    if (strchr(row->name, '|')) /* OBJECT and MEMORY look at keys without using them */
        return;
    int64_t now_ms = (int64_t)(e->stamp >> 16);
    for (uint32_t i = 0, k; (k = nd_cmdrow_key(row, argv, argc, i)) != 0; i++)
        if (!look(e, vshard, &argv[k], now_ms).there)
            tell(e, ND_NOTIFY_MISS, "keymiss", &argv[k]);
}
