/* tracking.c: see tracking.h. Messages between workers (little-endian, unaligned, any number of items in one):
 *
 *   u8 what, u32 conn, u32 gen, u32 length, bytes
 *
 *   FOLLOWS   conn: 1 = clients here track keys, 0 = none do any more; gen: number of this announcement
 *   KNOWN     gen: the number, once changes are reported
 *   CHANGED   the key's name; conn and gen: the client that changed it, if it is one of the receiver, else 0
 *   ALL       conn: 1 = a database was emptied, 0 = changes were missed
 *   TELL      to conn, gen in place of a client here: u32 conn, u32 gen of that, u8 how, names as in tracker.names
 *   NOBODY    conn and gen of a client of the receiver: its REDIRECT target has gone
 */
#include "channels/tracking.h"

#include "base/serial.h"

#include <string.h>

#include "base/database.h"
#include "clients/backpressure.h"
#include "clients/clients.h"
#include "clients/key_names.h"
#include "engine/entry.h"
#include "store/rowhash.h"

#define CAP_MIN 1024
#define ITEM_BYTES 13
#define TELL_BYTES 9
#define NAMES_BYTES_MAX 4194304   /* above so many pending bytes for a client, everything is invalidated */
#define CHANGES_BYTES_MAX 8388608 /* above this many pending bytes for a worker, everything is invalidated */
#define CHANNEL "__redis__:invalidate"

enum { FOLLOWS = 1, KNOWN = 2, CHANGED = 3, ALL = 4, TELL = 5, NOBODY = 6 };
enum how { EACH = 0, TOGETHER = 1, EVERYTHING = 2 }; /* one message for each name, or one for all of them */

typedef struct reader { /* a client that has read a key */
    uint32_t conn, gen;
    uint32_t reviews; /* conn.reviews at the time of the read */
} reader;

struct tracked_key {
    tracked_key *next;
    uint64_t hash;
    reader *readers;
    uint32_t n, cap, len;
    uint8_t name[];
};

typedef struct invalidations { /* pending for one client */
    bytes names;               /* u32 length, name … */
    uint32_t n;
    bool all;
    uint32_t place; /* the invalidations follow the replies before this slot */
} invalidations;

typedef struct tracker { /* one per tracking connection */
    uint32_t flags;
    nd_track_to to;
    bytes prefixes; /* u32 length, prefix … */
    uint32_t prefixes_n;
    invalidations now, next; /* `next` waits for later replies than `now` */
    bool read;               /* the client has read a key since the last full invalidation */
    bool new;                /* the reply to CLIENT TRACKING has not been sent */
    uint64_t invalidated_us; /* time of the last full invalidation */
} tracker;

#define SAME_FLUSH_US 200000 /* the workers' reports of one FLUSHALL arrive within this time */

/* ---- tracked keys ---- */

static tracked_key **find_tracked_key(const tracking *t, const nd_arg *name, uint64_t hash)
{
    tracked_key **at = &t->buckets[hash & (t->cap - 1)];
    while (*at && !((*at)->hash == hash && (*at)->len == name->len && memcmp((*at)->name, name->ptr, name->len) == 0))
        at = &(*at)->next;
    return at;
}

static void grow_key_table(tracking *t)
{
    uint32_t cap = t->cap ? t->cap * 2 : CAP_MIN;
    tracked_key **bigger = calloc(cap, sizeof *bigger);
    ND_ASSERT(bigger);
    for (uint32_t i = 0; i < t->cap; i++)
        for (tracked_key *f = t->buckets[i], *next; f; f = next) {
            next = f->next;
            f->next = bigger[f->hash & (cap - 1)];
            bigger[f->hash & (cap - 1)] = f;
        }
    free(t->buckets);
    t->buckets = bigger;
    t->cap = cap;
}

static void drop_tracked_key(tracking *t, tracked_key **at)
{
    tracked_key *gone = *at;
    *at = gone->next;
    t->n--;
    t->items -= gone->n;
    free(gone->readers);
    free(gone);
}

static void drop_all_tracked_keys(tracking *t)
{
    for (uint32_t i = 0; i < t->cap && t->n; i++)
        while (t->buckets[i])
            drop_tracked_key(t, &t->buckets[i]);
}

/* ---- pending invalidations ---- */

static bool has_no_invalidations(const invalidations *x) { return x->n == 0 && !x->all; }

static void invalidate_everything(invalidations *x)
{
    x->names.len = x->n = 0;
    x->all = true;
}

/* Returns the list for a new invalidation, which follows the replies to all commands so far. */
static invalidations *pending_invalidations(nd_engine *e, conn *c)
{
    tracker *k = c->tracker;
    invalidations *x = has_no_invalidations(&k->now) || k->now.place == c->tail ? &k->now : &k->next;
    x->place = c->tail;
    conn_schedule_flush(e, c);
    return x;
}

static void queue_invalidation(nd_engine *e, conn *c, const nd_arg *name)
{
    invalidations *x = pending_invalidations(e, c);
    if (x->all)
        return;
    uint8_t *p = bytes_reserve(&x->names, 4 + name->len);
    put32(p, name->len);
    memcpy(p + 4, name->ptr, name->len);
    x->names.len += 4 + name->len;
    x->n++;
    if (x->names.len > NAMES_BYTES_MAX)
        invalidate_everything(x);
}

static void queue_full_invalidation(nd_engine *e, conn *c)
{
    invalidate_everything(pending_invalidations(e, c));
    c->tracker->invalidated_us = e->now_us;
    c->tracker->read = false;
}

/* Returns the reader's connection, or NULL if it no longer tracks the key. */
static conn *find_tracking_client(const nd_engine *e, const reader *r)
{
    conn *c = conn_find(e, r->conn, r->gen);
    return c && c->tracker && !(c->tracker->flags & ND_TRACK_BCAST) && c->reviews == r->reviews ? c : NULL;
}

void tracking_on_acl_change(nd_engine *e, conn *c)
{
    if (c->tracker && (c->tracker->read || (c->tracker->flags & ND_TRACK_BCAST)))
        queue_full_invalidation(e, c);
}

/* Invalidates everything. After a flush (`emptied`), that includes clients that have read nothing. BCAST clients are
 * always included, as they may cache what other connections have read. */
static void invalidate_all_clients(nd_engine *e, bool emptied)
{
    tracking *t = e->tracking;
    drop_all_tracked_keys(t);
    for (uint32_t i = 0; i < t->clients.n; i++) {
        conn *c = e->conns[t->clients.v[i]];
        tracker *k = c->tracker;
        if (!k->read &&
            (emptied ? e->now_us - k->invalidated_us <= SAME_FLUSH_US : k->new || !(k->flags & ND_TRACK_BCAST)))
            continue;
        queue_full_invalidation(e, c);
    }
}

static bool has_prefix(const nd_arg *name, const bytes *prefixes)
{
    for (size_t at = 0; at < prefixes->len;) {
        uint32_t n = get32(prefixes->p + at);
        if (n <= name->len && memcmp(prefixes->p + at + 4, name->ptr, n) == 0)
            return true;
        at += 4 + n;
    }
    return prefixes->len == 0;
}

/* Reads are recorded when they arrive, so the write that is under way may precede one that has been recorded. */
static bool may_read_after_write(const conn *c) { return c->pipeline || c->solo; }

/* Invalidates a key. `by` is the writer if it is a client of this worker, and has gen 0 otherwise. */
static void invalidate_key(nd_engine *e, const nd_arg *name, reader by)
{
    tracking *t = e->tracking;
    tracked_key **at = t->n ? find_tracked_key(t, name, nd_rowhash_key(name->ptr, name->len)) : NULL;
    tracked_key *key = at ? *at : NULL;
    uint32_t kept = 0;
    for (uint32_t i = 0; key && i < key->n; i++) {
        const reader r = key->readers[i];
        conn *c = find_tracking_client(e, &r);
        if (c && !((c->tracker->flags & ND_TRACK_NOLOOP) && r.conn == by.conn && r.gen == by.gen))
            queue_invalidation(e, c, name);
        else if (c && may_read_after_write(c))
            key->readers[kept++] = r;
    }
    if (kept) {
        t->items -= key->n - kept;
        key->n = kept;
    } else if (key) {
        drop_tracked_key(t, at);
    }
    for (uint32_t i = 0; i < t->broadcast.n; i++) {
        conn *c = e->conns[t->broadcast.v[i]];
        if (has_prefix(name, &c->tracker->prefixes) && (!c->user || acl_may_read(c->user, name)) &&
            key_name_is_visible(c->user, name) &&
            !((c->tracker->flags & ND_TRACK_NOLOOP) && c->idx == by.conn && c->origin.gen == by.gen))
            queue_invalidation(e, c, name);
    }
}

/* ---- sending invalidations ---- */

static void write_invalidation_header(nd_reply *r, const conn *to, bool null, uint32_t n)
{
    if (to->resp == 3) {
        nd_reply_raw(r, ">2\r\n", 4);
        nd_reply_bulk(r, "invalidate", 10);
    } else {
        nd_reply_array(r, 3);
        nd_reply_bulk(r, "message", 7);
        nd_reply_bulk(r, CHANNEL, sizeof CHANNEL - 1);
    }
    if (null)
        nd_reply_nil(r);
    else
        nd_reply_array(r, n);
}

static void push_invalidations(nd_engine *e, conn *to, enum how how, const uint8_t *names, size_t len)
{
    nd_reply *r = &e->tracking->message;
    if (to->resp != 3 && !to->listens)
        return;
    r->len = 0;
    r->resp = to->resp;
    uint32_t n = 0;
    for (size_t at = 0; at < len; n++)
        at += 4 + get32(names + at);
    if (how != EACH)
        write_invalidation_header(r, to, how == EVERYTHING, n);
    for (size_t at = 0; at < len; at += 4 + get32(names + at)) {
        if (how == EACH)
            write_invalidation_header(r, to, false, 1);
        nd_reply_bulk(r, names + at + 4, get32(names + at));
    }
    conn_send_push_message(e, to, r->buf, r->len);
}

static uint8_t *append_ring_item(bytes *b, uint8_t what, uint32_t conn, uint32_t gen, uint32_t len)
{
    uint8_t *p = bytes_reserve(b, ITEM_BYTES + len);
    p[0] = what;
    put32(p + 1, conn);
    put32(p + 5, gen);
    put32(p + 9, len);
    b->len += ITEM_BYTES + len;
    return p + ITEM_BYTES;
}

static void on_redirect_broken(nd_engine *e, conn *c)
{
    nd_reply *r = &e->tracking->message;
    tracker *k = c->tracker;
    k->flags |= ND_TRACK_BROKEN;
    if (c->resp != 3)
        return;
    r->len = 0;
    r->resp = 3;
    nd_reply_raw(r, ">2\r\n", 4);
    nd_reply_bulk(r, "tracking-redir-broken", 21);
    nd_reply_int(r, (int64_t)k->to.worker << 40 | k->to.gen);
    conn_send_push_message(e, c, r->buf, r->len);
}

static void send_invalidations(nd_engine *e, conn *c, const invalidations *x)
{
    const tracker *k = c->tracker;
    enum how how = x->all ? EVERYTHING : k->flags & ND_TRACK_BCAST ? TOGETHER : EACH;
    if (k->to.gen == 0) {
        push_invalidations(e, c, how, x->names.p, x->names.len);
    } else if (k->to.worker == e->cfg.self) {
        conn *to = conn_find(e, k->to.conn, k->to.gen);
        if (to)
            push_invalidations(e, to, how, x->names.p, x->names.len);
        else
            on_redirect_broken(e, c);
    } else {
        bytes *notices = &e->tracking->peers[k->to.worker].notices;
        uint8_t *p = append_ring_item(notices, TELL, k->to.conn, k->to.gen, TELL_BYTES + (uint32_t)x->names.len);
        put32(p, c->idx);
        put32(p + 4, c->origin.gen);
        p[8] = (uint8_t)how;
        if (x->names.len)
            memcpy(p + TELL_BYTES, x->names.p, x->names.len);
        e->tells = true;
    }
}

/* Whether all replies that must precede the invalidations are in the output. */
static bool invalidations_are_due(const conn *c, const invalidations *x)
{
    /* Invalidations are sent as soon as the head has reached their place, so the two are close. */
    return !has_no_invalidations(x) && serial_distance(c->head, x->place) >= 0 && c->python == PY_NONE;
}

bool tracking_delays_output(nd_engine *e, conn *c)
{
    tracker *k = c->tracker;
    for (uint32_t w = 0; k->new && w < e->cfg.workers; w++)
        if (e->tracking->peers[w].unacknowledged)
            return true;
    k->new = false;
    while (invalidations_are_due(c, &k->now)) {
        send_invalidations(e, c, &k->now);
        invalidations done = k->now;
        k->now = k->next;
        done.names.len = done.n = 0;
        done.all = false;
        k->next = done;
    }
    return false;
}

bool tracking_delays_input(nd_engine *e, conn *c)
{
    return !tracking_delays_output(e, c) && !has_no_invalidations(&c->tracker->now);
}

/* ---- reading ---- */

static void evict_tracked_key(nd_engine *e)
{
    tracking *t = e->tracking;
    while (!t->buckets[t->at & (t->cap - 1)])
        t->at++;
    tracked_key *f = t->buckets[t->at++ & (t->cap - 1)];
    nd_arg name = {f->name, f->len};
    for (uint32_t i = 0; i < f->n; i++) {
        conn *c = find_tracking_client(e, &f->readers[i]);
        if (c)
            queue_invalidation(e, c, &name);
    }
    drop_tracked_key(t, find_tracked_key(t, &name, f->hash));
}

static void track_key(nd_engine *e, const conn *c, const nd_arg *name)
{
    tracking *t = e->tracking;
    if (t->n >= t->cap)
        grow_key_table(t);
    uint64_t hash = nd_rowhash_key(name->ptr, name->len);
    tracked_key **at = find_tracked_key(t, name, hash), *f = *at;
    if (!f) {
        f = calloc(1, sizeof *f + name->len + 1);
        ND_ASSERT(f);
        f->hash = hash;
        f->len = name->len;
        memcpy(f->name, name->ptr, name->len);
        *at = f;
        t->n++;
    }
    for (uint32_t i = 0; i < f->n; i++) {
        if (f->readers[i].conn != c->idx)
            continue;
        f->readers[i] = (reader){c->idx, c->origin.gen, c->reviews}; /* the index may have been reused */
        return;
    }
    if (f->n == f->cap) {
        f->cap = f->cap ? 2 * f->cap : 1;
        f->readers = realloc(f->readers, f->cap * sizeof *f->readers);
        ND_ASSERT(f->readers);
    }
    f->readers[f->n++] = (reader){c->idx, c->origin.gen, c->reviews};
    t->items++;
    if (t->max && t->n > t->max)
        evict_tracked_key(e);
}

static bool should_track_command(const tracker *k, uint32_t command_flags)
{
    bool caching = k->flags & ND_TRACK_CACHING;
    if (!(command_flags & (ND_CMD_READ | ND_CMD_SCRIPT)) || ((k->flags & ND_TRACK_OPTIN) && !caching))
        return false;
    return !((k->flags & ND_TRACK_OPTOUT) && caching);
}

bool tracking_covers_script_keys(const conn *c)
{
    return c->tracker && !(c->tracker->flags & ND_TRACK_BCAST) && should_track_command(c->tracker, ND_CMD_SCRIPT);
}

static void track_read(nd_engine *e, const conn *c, const nd_arg *key)
{
    const nd_arg name = nd_db_strip_prefix(key);
    if (!(c->tracker->flags & ND_TRACK_BCAST) && name.len <= ND_KEY_BYTES_MAX) /* KEYS may carry data */
        track_key(e, c, &name);
}

void tracking_record_txn_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (!should_track_command(c->tracker, row->flags))
        return;
    c->tracker->read = true;
    for (uint32_t i = 0, n; (n = nd_cmdrow_nth_key_index(row, argv, argc, i)) != 0; i++)
        track_read(e, c, &argv[n]);
}

void tracking_record_reads(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (c->solo == SOLO_WAITS || c->queueing || !row || strncmp(row->name, "client", 6) == 0)
        return; /* its keys are tracked when it runs; CACHING applies to the next command */
    tracking_record_txn_command(e, c, row, argv, argc);
    c->tracker->flags &= ~(uint32_t)ND_TRACK_CACHING;
}

void tracking_record_txn_script(nd_engine *e, conn *c, const nd_arg *keys, uint32_t n)
{
    if (!should_track_command(c->tracker, ND_CMD_SCRIPT))
        return;
    c->tracker->read = true;
    for (uint32_t i = 0; i < n; i++)
        track_read(e, c, &keys[i]);
}

/* ---- changes ---- */

void tracking_on_key_change(nd_engine *e, const nd_arg *key)
{
    tracking *t = e->tracking;
    if (nd_key_is_hidden(key))
        return;
    const nd_arg name = nd_db_strip_prefix(key);
    const dest *by = e->clients->served;
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        tracking_peer *p = &t->peers[w];
        if (!p->follows)
            continue;
        if (p->changes.len > CHANGES_BYTES_MAX) { /* the worker is overloaded */
            p->changes.len = 0;
            append_ring_item(&p->changes, ALL, 0, 0, 0);
        }
        bool its = by && by->src == w + 1 && !(by->conn & CONN_CALL);
        memcpy(append_ring_item(&p->changes, CHANGED, its ? by->conn : 0, its ? by->gen : 0, name.len), name.ptr,
               name.len);
    }
    bool own = by && by->src == SRC_LOCAL && !(by->conn & CONN_CALL);
    if (t->clients.n)
        invalidate_key(e, &name, own ? (reader){.conn = by->conn, .gen = by->gen} : (reader){0});
}

void tracking_on_flushdb(nd_engine *e) { e->tracking->flushed = tracking_is_active(e->tracking); }

void tracking_on_missed_changes(nd_engine *e) { e->tracking->lost = tracking_is_active(e->tracking); }

void tracking_flush_full_invalidations(nd_engine *e)
{
    tracking *t = e->tracking;
    if (__builtin_expect(!t->flushed && !t->lost, 1))
        return;
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (t->peers[w].follows)
            append_ring_item(&t->peers[w].changes, ALL, t->flushed, 0, 0);
    invalidate_all_clients(e, t->flushed);
    t->flushed = t->lost = false;
}

/* ---- clients that track ---- */

static void recount_tracking_workers(nd_engine *e)
{
    tracking *t = e->tracking;
    t->listeners = t->clients.n != 0;
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        t->listeners += t->peers[w].follows;
}

static void announce_tracking(nd_engine *e, uint32_t worker)
{
    tracking *t = e->tracking;
    t->announced += t->announced + 1 ? 1 : 2; /* 0 is reserved */
    t->peers[worker].unacknowledged = t->announced;
    append_ring_item(&t->peers[worker].notices, FOLLOWS, t->clients.n != 0, t->announced, 0);
    e->tells = true;
}

static void announce_tracking_to_all(nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (w != e->cfg.self)
            announce_tracking(e, w);
    recount_tracking_workers(e);
}

void tracking_disable_for_conn(nd_engine *e, conn *c)
{
    tracking *t = e->tracking;
    tracker *k = c->tracker;
    if (!k)
        return;
    list_remove_value(&t->clients, c->idx);
    list_remove_value(&t->broadcast, c->idx);
    e->m->info.tracked_prefixes -= k->prefixes_n;
    free(k->prefixes.p);
    free(k->now.names.p);
    free(k->next.names.p);
    free(k);
    c->tracker = NULL;
    if (t->clients.n == 0) {
        drop_all_tracked_keys(t);
        announce_tracking_to_all(e);
    }
}

void nd_engine_set_tracking(nd_engine *e, uint32_t idx, uint32_t gen, uint32_t flags, const nd_track_to *to)
{
    conn *c = conn_find(e, idx, gen);
    if (!c)
        return;
    if (!flags) {
        tracking_disable_for_conn(e, c);
        return;
    }
    if (!c->tracker) {
        c->tracker = calloc(1, sizeof *c->tracker);
        ND_ASSERT(c->tracker);
        c->tracker->new = true;
        list_push(&e->tracking->clients, idx);
        if (flags & ND_TRACK_BCAST)
            list_push(&e->tracking->broadcast, idx);
        if (e->tracking->clients.n == 1)
            announce_tracking_to_all(e);
    }
    c->tracker->flags = flags;
    c->tracker->to = *to;
}

void nd_engine_track_prefix(nd_engine *e, uint32_t idx, uint32_t gen, const uint8_t *p, uint64_t n)
{
    conn *c = conn_find(e, idx, gen);
    if (!c || !c->tracker)
        return;
    uint8_t *q = bytes_reserve(&c->tracker->prefixes, 4 + n);
    put32(q, (uint32_t)n);
    memcpy(q + 4, p, n);
    c->tracker->prefixes.len += 4 + n;
    c->tracker->prefixes_n++;
    e->m->info.tracked_prefixes++;
}

void nd_engine_set_client_caching(nd_engine *e, uint32_t idx, uint32_t gen)
{
    const conn *c = conn_find(e, idx, gen);
    if (c && c->tracker)
        c->tracker->flags |= ND_TRACK_CACHING;
}

uint32_t nd_engine_tracking_flags(nd_engine *e, uint32_t idx, uint32_t gen)
{
    const conn *c = conn_find(e, idx, gen);
    return c && c->tracker ? c->tracker->flags : 0;
}

void nd_engine_set_tracked_keys_max(nd_engine *e, uint64_t keys)
{
    e->tracking->max = keys;
    while (keys && e->tracking->n > keys)
        evict_tracked_key(e);
}

/* ---- other workers ---- */

/* Sends the bytes to a worker, or keeps them if its ring is full. */
static void push_to_ring(nd_engine *e, uint32_t worker, bytes *b)
{
    nd_arg part = {b->p, (uint32_t)b->len};
    if (b->len && nd_ringset_push(e->rings, worker + 1, MSG_TRACKING, 0, &part, 1) != 0)
        b->len = 0;
}

void tracking_send_to_worker(nd_engine *e, uint32_t worker)
{
    push_to_ring(e, worker, &e->tracking->peers[worker].changes); /* these must precede KNOWN */
    push_to_ring(e, worker, &e->tracking->peers[worker].notices);
}

/* Handles a worker's acknowledgement. It reports changes from now on, but earlier ones may have been missed. */
static void handle_acknowledgement(nd_engine *e, uint32_t worker, uint32_t number)
{
    if (e->tracking->peers[worker].unacknowledged != number)
        return;
    e->tracking->peers[worker].unacknowledged = 0;
    invalidate_all_clients(e, false);
    for (uint32_t i = 0; i < e->tracking->clients.n; i++)
        conn_schedule_flush(e, e->conns[e->tracking->clients.v[i]]);
}

static bool handle_redirected_invalidation(nd_engine *e, uint32_t worker, reader to, const uint8_t *p, uint32_t n)
{
    if (n < TELL_BYTES || p[8] > EVERYTHING)
        return false;
    conn *c = conn_find(e, to.conn, to.gen);
    if (c)
        push_invalidations(e, c, p[8], p + TELL_BYTES, n - TELL_BYTES);
    else
        append_ring_item(&e->tracking->peers[worker].notices, NOBODY, get32(p), get32(p + 4), 0);
    e->tells = true;
    return true;
}

static bool handle_ring_item(nd_engine *e, uint32_t worker, uint8_t what, reader who, const uint8_t *p, uint32_t n)
{
    tracking_peer *peer = &e->tracking->peers[worker];
    conn *c;
    switch (what) {
    case FOLLOWS:
        peer->follows = who.conn != 0;
        recount_tracking_workers(e);
        append_ring_item(&peer->notices, KNOWN, 0, who.gen, 0);
        e->tells = true;
        return true;
    case KNOWN:
        handle_acknowledgement(e, worker, who.gen);
        return true;
    case CHANGED:
        invalidate_key(e, &(nd_arg){p, n}, who);
        return true;
    case ALL:
        invalidate_all_clients(e, who.conn != 0);
        return true;
    case TELL:
        return handle_redirected_invalidation(e, worker, who, p, n);
    case NOBODY:
        c = conn_find(e, who.conn, who.gen);
        if (c && c->tracker)
            on_redirect_broken(e, c);
        return true;
    default:
        return false;
    }
}

bool tracking_receive_from_worker(nd_engine *e, uint32_t worker, const uint8_t *p, size_t n)
{
    while (n >= ITEM_BYTES && n - ITEM_BYTES >= get32(p + 9)) {
        uint32_t len = get32(p + 9);
        if (!handle_ring_item(e, worker, p[0], (reader){.conn = get32(p + 1), .gen = get32(p + 5)}, p + ITEM_BYTES,
                              len))
            return false;
        p += ITEM_BYTES + len;
        n -= ITEM_BYTES + len;
    }
    return n == 0;
}

void tracking_peer_started(nd_engine *e, uint32_t worker)
{
    if (e->tracking->clients.n)
        announce_tracking(e, worker);
}

/* Forgets a worker that died. The changes that it had not reported yet are lost, so everything counts as changed. */
void tracking_peer_died(nd_engine *e, uint32_t worker)
{
    tracking_peer *p = &e->tracking->peers[worker];
    p->notices.len = p->changes.len = 0;
    p->unacknowledged = 0;
    p->follows = false;
    recount_tracking_workers(e);
    invalidate_all_clients(e, false);
}

void tracking_free(nd_engine *e)
{
    tracking *t = e->tracking;
    drop_all_tracked_keys(t);
    free(t->buckets);
    free(t->clients.v);
    free(t->broadcast.v);
    nd_reply_free(&t->message);
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        free(t->peers[w].notices.p);
        free(t->peers[w].changes.p);
    }
}
