/* transfer.c: see transfer.h. */
#include "groups/txn/transfer.h"

#include "base/database.h"
#include "base/long_work.h"
#include "base/slot.h"
#include "clients/progress.h"
#include "commands/cmd_staging.h"
#include "engine/entry.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/lending.h"
#include "groups/txn/participants.h"
#include "store/staged.h"

#define NAME_BYTES 64
#define PAGE_BYTES 1024        /* the typical size of a page */
#define FIRST_CHUNK_DIVISOR 16 /* the first chunk is this fraction of [clients] stage_bytes */
#define RUNNING_MAX 8          /* further transfers wait, which bounds the bytes in flight */

typedef struct page {
    uint64_t number;      /* the page's number in the source collection */
    uint64_t hash;        /* hash of the page as the source has it */
    size_t saved;         /* offset of its bytes in transfer.saved, after their u32 length; 0 if it must be exported */
    uint32_t first_child; /* an index into transfer.pages */
    uint8_t height;
} page;

struct transfer {
    transfer *next;
    uint32_t id, vshard;
    enum transfer_state state;
    bool installed, freed;
    char error[WORKSPACE_ERROR_BYTES];
    uint8_t name[NAME_BYTES]; /* the key of the staging row */
    uint32_t name_len;
    bytes source;
    bool has_version;
    uint64_t version; /* the source key's version (changes_key_version) */
    nd_coll trees;    /* the renumbered roots; `paged` is false if the value is a single row */
    install_terms terms;
    page *pages; /* the pages found so far; a page's new number is its index + 1 */
    uint32_t n, cap;
    uint32_t sent; /* pages that are staged, or in the current request */
    bytes saved;
    size_t chunk_bytes; /* adapts, so that a chunk takes a small part of the deadline */
    uint64_t chunk_ms;  /* when the chunk was begun */
    /* The current request: */
    enum { EXPORT_ROW, EXPORT_PAGES, STAGE } step;
    uint16_t request; /* serial number, by which replies to earlier requests are ignored */
    bytes body;
    uint64_t send_ms;            /* when to send or resend the request */
    uint64_t seen_ms, waited_ms; /* when the timeout was last checked; how long the request has waited */
};

/* ---- walking the trees ---- */

/* Queues a page of the source for copying, and returns its number in the target. */
static uint64_t add_page(transfer *t, uint64_t number, uint8_t height)
{
    if (t->n == t->cap) {
        t->cap = t->cap ? 2 * t->cap : 64;
        t->pages = realloc(t->pages, t->cap * sizeof *t->pages);
        ND_ASSERT(t->pages);
    }
    t->pages[t->n] = (page){.number = number, .height = height};
    return ++t->n;
}

static void add_tree_root_pages(transfer *t, const uint8_t *row)
{
    nd_pages_open(&t->trees, NULL, t->vshard, row);
    for (uint32_t i = 0; i < 2; i++)
        t->trees.root[i] = t->trees.height[i] ? add_page(t, t->trees.root[i], t->trees.height[i]) : 0;
}

/* Appends page i to a list of pages. The children of a branch get their new numbers. */
static void append_renumbered_page(transfer *t, uint32_t i, const uint8_t *p, uint32_t len, bytes *to)
{
    const uint8_t height = t->pages[i].height;
    t->pages[i].hash = nd_rowhash_key(p, len);
    t->pages[i].first_child = t->n;
    bytes_add(to, (const uint8_t *)&len, sizeof len);
    bytes_add(to, p, len);
    for (uint32_t at = 0, entry = 0; height && at < len; entry = at)
        nd_branch_set_child(to->p + to->len - len, entry, add_page(t, nd_branch_child(p, &at), height - 1));
}

static void save_page(transfer *t, uint32_t i, const nd_row *row)
{
    t->pages[i].saved = t->saved.len + 4;
    append_renumbered_page(t, i, row->val, row->len, &t->saved);
    nd_long_work_report_progress();
}

/* Whether page i and the pages below it are as they were exported, as far as the scratch store has them. */
static bool is_subtree_unchanged(const transfer *t, const nd_coll *copy, uint32_t i)
{
    nd_row row;
    const page *p = &t->pages[i];
    if (nd_pages_get(copy, p->number, &row) != 1)
        return true;
    bool same = nd_rowhash_key(row.val, row.len) == p->hash;
    for (uint32_t at = 0, child = p->first_child; same && p->height && at < row.len; child++)
        same = nd_branch_child(row.val, &at) == t->pages[child].number && is_subtree_unchanged(t, copy, child);
    return same;
}

/* ---- requests ---- */

static void begin_request(nd_engine *e, transfer *t, int step)
{
    t->state = TRANSFER_RUNNING;
    t->step = step;
    t->request++;
    t->body.len = 0;
    t->send_ms = t->seen_ms = t->waited_ms = 0;
    e->coordinator->due = true;
}

static void end_transfer(nd_engine *e, transfer *t, enum transfer_state state)
{
    t->state = state;
    free(t->saved.p);
    free(t->body.p);
    t->saved = t->body = (bytes){0};
    e->coordinator->due = true;
}

static void fail_transfer(nd_engine *e, transfer *t, const char *error, size_t len)
{
    snprintf(t->error, sizeof t->error, "%.*s", (int)len, error);
    end_transfer(e, t, strcmp(t->error, STAGING_LOST) == 0 ? TRANSFER_OUTDATED : TRANSFER_FAILED);
}

/* Builds the next chunk from saved pages and the list of `exported` ones. */
static void build_staging_chunk(nd_engine *e, transfer *t, nd_arg exported)
{
    begin_request(e, t, STAGE);
    for (; t->sent < t->n && (t->pages[t->sent].saved || exported.len); t->sent++) {
        const size_t saved = t->pages[t->sent].saved;
        const uint8_t *p = saved ? t->saved.p + saved - 4 : exported.ptr;
        const uint32_t size = 4 + get32(p);
        if (t->body.len && t->body.len + size > t->chunk_bytes)
            break;
        if (saved) {
            bytes_add(&t->body, p, size);
        } else {
            append_renumbered_page(t, t->sent, p + 4, size - 4, &t->body);
            exported = (nd_arg){p + size, exported.len - size};
        }
    }
}

static void begin_chunk(nd_engine *e, transfer *t)
{
    t->chunk_ms = dist_txn_now(e);
    if (t->pages[t->sent].saved) {
        build_staging_chunk(e, t, (nd_arg){0});
        return;
    }
    begin_request(e, t, EXPORT_PAGES);
    for (uint32_t i = t->sent; i < t->n && i - t->sent <= t->chunk_bytes / PAGE_BYTES; i++)
        if (!t->pages[i].saved)
            bytes_add(&t->body, (const uint8_t *)&t->pages[i].number, 8);
}

static void send_request(nd_engine *e, const transfer *t)
{
    const dest to = {.conn = CONN_CALL | t->id,
                     .gen = e->life,
                     .seq = call_seq(t->request, ASK_TRANSFER, 0),
                     .src = SRC_LOCAL,
                     .resp = 2,
                     .patient = true};
    const nd_cmdrow *export = e->export_row, *stage = e->stage_row;
    const nd_arg source = bytes_view(&t->source), name = {t->name, t->name_len};
    const uint64_t first = t->terms.pages + 1;
    bytes copy = {0}; /* an immediate reply replaces t->body */
    bytes_add(&copy, t->body.p, t->body.len);
    const nd_arg body = bytes_view(&copy);
    if (t->freed)
        participants_send_with_reply_dest(
            e, &(vshard_request){e->delete_row, t->vshard, 2, (nd_arg[]){command_name_arg(e->delete_row), name}, &to});
    else if (t->step == STAGE)
        participants_send_with_reply_dest(
            e, &(vshard_request){stage, t->vshard, 4,
                                 (nd_arg[]){command_name_arg(stage), name, {(const uint8_t *)&first, 8}, body}, &to});
    else
        participants_send_with_reply_dest(e,
                                          &(vshard_request){export, nd_vshard_of_key(&source), 3,
                                                            (nd_arg[]){command_name_arg(export), source, body}, &to});
    free(copy.p);
}

static void send_or_time_out(nd_engine *e, transfer *t)
{
    const uint64_t now_ms = dist_txn_now(e);
    const uint64_t passed_ms = t->seen_ms ? now_ms - t->seen_ms : 0;
    t->waited_ms += passed_ms < ND_AGAIN_MS ? passed_ms : ND_AGAIN_MS; /* this worker's own stalls do not count */
    t->seen_ms = now_ms;
    if (t->waited_ms >= e->waits.timeouts.command_ms) {
        fail_transfer(e, t, e->texts[ND_TEXT_TRYAGAIN], strlen(e->texts[ND_TEXT_TRYAGAIN]));
    } else if (t->send_ms <= now_ms) {
        t->send_ms = now_ms + e->waits.timeouts.silence_ms;
        send_request(e, t);
    }
}

static void destroy_transfer(transfer *t)
{
    free(t->source.p);
    free(t->pages);
    free(t);
}

void transfers_run(nd_engine *e)
{
    uint32_t running = 0;
    for (transfer **at = &e->coordinator->transfers, *t; (t = *at);) {
        if (t->state == TRANSFER_RUNNING && (running++ < RUNNING_MAX || t->sent == t->n))
            send_or_time_out(e, t);
        if (!t->freed) {
            at = &t->next;
            continue;
        }
        *at = t->next;
        if (t->sent && !t->installed) /* if this request is lost, the row expires */
            send_request(e, t);
        destroy_transfer(t);
    }
}

/* ---- replies ---- */

static void on_export_reply(nd_engine *e, transfer *t, const nd_arg *pages, uint64_t version)
{
    const bool lacks_page = t->body.len && !pages->len;
    const bool changed = t->has_version ? version != t->version : lacks_page;
    t->has_version = true;
    t->version = version;
    if (changed) {
        fail_transfer(e, t, STAGING_LOST, strlen(STAGING_LOST));
    } else if (lacks_page) {
        fail_transfer(e, t, KEY_DAMAGED, strlen(KEY_DAMAGED));
    } else if (t->step == EXPORT_ROW) {
        add_tree_root_pages(t, pages->ptr + 4);
        begin_chunk(e, t);
    } else {
        build_staging_chunk(e, t, *pages);
    }
}

static void on_stage_reply(nd_engine *e, transfer *t, uint64_t index)
{
    e->m->transactions_staged_bytes += t->body.len;
    if (dist_txn_now(e) - t->chunk_ms > e->waits.timeouts.chunk_ms)
        t->chunk_bytes = (t->chunk_bytes + PAGE_BYTES) / 2;
    else
        t->chunk_bytes = 2 * t->chunk_bytes < STAGING_CHUNK_BYTES ? 2 * t->chunk_bytes : STAGING_CHUNK_BYTES;
    t->terms.index = index;
    t->terms.pages = t->sent;
    if (t->sent < t->n)
        begin_chunk(e, t);
    else
        end_transfer(e, t, TRANSFER_DONE);
}

void transfers_on_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n)
{
    transfer *t = e->coordinator->transfers;
    while (t && t->id != (to->conn & ~CONN_CALL))
        t = t->next;
    if (!t || t->state != TRANSFER_RUNNING || t->request != call_attempt(to))
        return;
    if (is_progress_notice(p, n)) {
        t->waited_ms = 0;
        t->send_ms = dist_txn_now(e) + e->waits.timeouts.silence_ms;
        return;
    }
    if (n < 9 || result_is_retryable(p, n))
        t->send_ms = dist_txn_now(e) + ND_LATER_MS;
    else if (p[0] != STAGING_DONE)
        fail_transfer(e, t, (const char *)p + 1, n - 3);
    else if (t->step == STAGE)
        on_stage_reply(e, t, get64(p + 1));
    else
        on_export_reply(e, t, &(nd_arg){p + 1, (uint32_t)n - 9}, get64(p + n - 8));
}

/* ---- beginning and end ---- */

/* Finds a unique name in the hidden database that belongs to the target's vShard. */
static void choose_staging_name(nd_engine *e, transfer *t)
{
    const uint32_t prefix = ND_OWN_PREFIX_BYTES + 1;
    uint32_t attempt = 0;
    memcpy(t->name, ND_OWN_PREFIX, ND_OWN_PREFIX_BYTES);
    t->name[ND_OWN_PREFIX_BYTES] = ND_DB_HIDDEN_MARK;
    do
        t->name_len =
            prefix + (uint32_t)snprintf((char *)t->name + prefix, NAME_BYTES - prefix, "staged{%u}%016llx%08x%08x",
                                        attempt++, (unsigned long long)e->stamp, (unsigned)e->life, t->id);
    while (nd_vshard_of_key(&(nd_arg){t->name, t->name_len}) != t->vshard);
}

static transfer *transfer_new(nd_engine *e, uint32_t vshard, const nd_arg *source)
{
    coordinator *all = e->coordinator;
    transfer *t = calloc(1, sizeof *t), **end = &all->transfers;
    ND_ASSERT(t);
    t->id = all->last_transfer = all->last_transfer % (CONN_CALL - 1) + 1;
    t->vshard = vshard;
    t->chunk_bytes = PAGE_BYTES + all->stage_bytes / FIRST_CHUNK_DIVISOR;
    choose_staging_name(e, t);
    if (source)
        bytes_add(&t->source, source->ptr, source->len);
    while (*end)
        end = &(*end)->next;
    return *end = t;
}

transfer *transfer_start_from_key(nd_engine *e, uint32_t vshard, const nd_arg *source)
{
    transfer *t = transfer_new(e, vshard, source);
    begin_request(e, t, EXPORT_ROW);
    bytes_add(&t->body, (const uint8_t[8]){0}, 8);
    return t;
}

transfer *transfer_start_from_value(nd_engine *e, uint32_t vshard, nd_store *scratch, const nd_row *row,
                                    const nd_arg *source)
{
    transfer *t = transfer_new(e, vshard, source);
    t->terms = (install_terms){.type = row->type, .expire_ms = row->expire_ms};
    if (nd_row_is_paged(row)) {
        nd_coll copy;
        nd_row found;
        nd_pages_open(&copy, scratch, ND_VSHARD_PRIVATE, row->val);
        add_tree_root_pages(t, row->val);
        for (uint32_t i = 0; i < t->n; i++)
            if (nd_pages_get(&copy, t->pages[i].number, &found) == 1)
                save_page(t, i, &found);
            else
                ND_ASSERT(source);
    } else {
        add_page(t, 0, 0);
        save_page(t, 0, row);
    }
    begin_chunk(e, t);
    return t;
}

bool transfer_reuse_if_same_value(nd_engine *e, transfer *t, uint32_t vshard, nd_store *scratch, const nd_row *row,
                                  const nd_arg *source)
{
    nd_coll copy;
    const nd_arg copied = bytes_view(&t->source);
    if (t->state != TRANSFER_DONE || t->vshard != vshard || !nd_bytes_equal(&copied, source))
        return false;
    nd_pages_open(&copy, scratch, ND_VSHARD_PRIVATE, row->val);
    for (uint32_t i = 0; i < 2; i++) {
        const uint32_t root = (uint32_t)t->trees.root[i] - 1;
        if (copy.height[i] != t->trees.height[i] ||
            (copy.height[i] && (copy.root[i] != t->pages[root].number || !is_subtree_unchanged(t, &copy, root))))
            return false;
    }
    t->terms.type = row->type;
    t->terms.expire_ms = row->expire_ms;
    begin_request(e, t, EXPORT_PAGES); /* an empty export and an empty chunk do the verification */
    return true;
}

enum transfer_state transfer_state(const transfer *t) { return t->state; }

const char *transfer_error(const transfer *t) { return t->error; }

void transfer_append_install_command(const nd_engine *e, transfer *t, const nd_arg *key, bytes *writes)
{
    const nd_cmdrow *install = e->coordinator->install_row;
    uint8_t row[ND_OWNER_BYTES_MAX];
    const nd_arg argv[5] = {command_name_arg(install),
                            *key,
                            {t->name, t->name_len},
                            {(const uint8_t *)&t->terms, sizeof t->terms},
                            {row, t->trees.paged ? nd_pages_encode_root_row(&t->trees, row) : 0}};
    log_encode(writes, install->id, (uint16_t)t->vshard, argv, 5);
    t->installed = true;
}

void transfer_free(nd_engine *e, transfer *t)
{
    end_transfer(e, t, TRANSFER_FAILED);
    t->freed = true;
}

void transfers_free(nd_engine *e)
{
    for (transfer *t; (t = e->coordinator->transfers);) {
        e->coordinator->transfers = t->next;
        transfer_free(e, t);
        destroy_transfer(t);
    }
}
