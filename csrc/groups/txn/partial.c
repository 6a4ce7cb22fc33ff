/* partial.c: see partial.h. */
#include "groups/txn/partial.h"

#include "base/long_work.h"
#include "commands/rdb/outline.h"
#include "engine/entry.h"
#include "groups/requests/encoding.h"
#include "store/fetch.h"
#include "store/sparse.h"

#define CALLS_BYTES_MAX (8u << 20) /* most bytes of commands in a request to the key's owner */
#define REQUEST_BYTES (8 * 4096)   /* most bytes of page numbers in a request */
#define ROUND_COST (32u << 10)     /* a request takes about as long as copying this many bytes */
#define COMMAND_COST 256           /* repeating a command takes about as long as copying this many bytes */
#define UNCERTAIN_MISSES_MAX 16    /* pages fetched for a command that may not happen */
#define COSTLY_LOOKUPS 32768       /* from this number on, page lookups count towards the cost of a run */
#define REPEATED_BYTES_MAX 4096    /* duplicates are removed from a list of page numbers that has grown by more */
#define LEAVES_PER_USE 2           /* leaves prefetched from each end for each command on the key */

static void record_store_error(partials *ps, int rc)
{
    if (rc < 0 && !ps->e->fatal)
        ps->e->fatal = rc;
}

static nd_page_id page_id(const partial *p, uint64_t page) { return (nd_page_id){p->stamp, p->slot, page}; }

static bool open_partial_collection(partials *ps, const nd_arg *key, nd_coll *h)
{
    return nd_coll_open_paged(h, ps->store, ND_VSHARD_PRIVATE, key, &ps->e->fatal);
}

/* ---- loading and dropping ---- */

static void store_page(partials *ps, partial *p, uint64_t page, const nd_arg *content)
{
    const nd_page_id id = page_id(p, page);
    record_store_error(ps, nd_page_load(ps->store, &id, content));
    bytes_add(&p->stored, &page, 8);
}

static void store_records(partials *ps, partial *p, const nd_arg *from, size_t at)
{
    while (at < from->len) {
        ND_ASSERT(from->len - at >= PAGE_RECORD_HEADER);
        const nd_page_id id = page_id(p, get64(from->ptr + at));
        const nd_arg content = {from->ptr + at + PAGE_RECORD_HEADER, get32(from->ptr + at + 8)};
        nd_row row;
        at += PAGE_RECORD_HEADER + (size_t)(content.len == PAGE_LEFT_OUT ? 0 : content.len);
        ND_ASSERT(at <= from->len);
        if (nd_page_get(ps->store, ND_VSHARD_PRIVATE, &id, &row) == 1)
            continue;
        if (content.len == PAGE_LEFT_OUT)
            bytes_add(&p->wanted, &id.page, 8);
        else
            store_page(ps, p, id.page, &content);
    }
}

static uint32_t allocate_copy_index(partials *ps)
{
    if (ps->vacant.n)
        return ps->vacant.v[--ps->vacant.n];
    partial **v = realloc(ps->v, (ps->n + 1) * sizeof(partial *));
    ND_ASSERT(v);
    ps->v = v;
    return ps->n++;
}

partial *partial_copy_from_outline(partials *ps, const nd_arg *key, uint32_t vshard, int64_t expire_ms,
                                   const nd_arg *outline)
{
    partial *p = malloc(sizeof *p);
    ND_ASSERT(p && outline->len >= OUTLINE_HEADER && outline->len - OUTLINE_HEADER >= outline->ptr[2]);
    const nd_row row = {
        .val = outline->ptr + OUTLINE_HEADER, .len = outline->ptr[2], .type = outline->ptr[1], .expire_ms = expire_ms};
    *p = (partial){.key = *key,
                   .vshard = (uint16_t)vshard,
                   .slot = allocate_copy_index(ps),
                   .stamp = ND_PARTIAL_STAMP | (++ps->serial & ~ND_CLONE_BITS),
                   .holder = ps->holder,
                   .estimate = get64(outline->ptr + 3),
                   .torn_run = UINT64_MAX};
    ps->v[p->slot] = p;
    const nd_page_id origin = page_id(p, 0);
    p->sparse = nd_sparse_supports_type(row.type);
    if (p->sparse) {
        const nd_row header = {.len = (uint32_t)p->estimate, .type = row.type, .expire_ms = expire_ms};
        p->next = nd_sparse_page_count(header.len);
        record_store_error(ps, nd_sparse_put(ps->store, key, &header, &origin));
        return p;
    }
    nd_coll h;
    record_store_error(ps, nd_coll_import_root_row(ps->store, key, &row, &origin));
    p->next = open_partial_collection(ps, key, &h) ? h.next : 0;
    store_records(ps, p, outline, OUTLINE_HEADER + row.len);
    return p;
}

static void free_partial(partial *p)
{
    free(p->stored.p);
    free(p->read.p);
    free(p->wanted.p);
    free(p->calls.p);
    free(p->kinds.p);
    free(p);
}

void partial_copy_delete(partials *ps, partial *p)
{
    for (size_t at = 0; at < p->stored.len; at += 8) {
        const nd_page_id id = page_id(p, get64(p->stored.p + at));
        record_store_error(ps, nd_page_unload(ps->store, &id));
        nd_long_work_report_progress();
    }
    ps->v[p->slot] = NULL;
    list_push(&ps->vacant, p->slot);
    free_partial(p);
}

void partials_free(partials *ps)
{
    for (uint32_t i = 0; i < ps->n; i++)
        if (ps->v[i])
            free_partial(ps->v[i]);
    free(ps->v);
    free(ps->vacant.v);
    free(ps->used.v);
}

bool key_holds_partial_copy(partials *ps, const nd_arg *key)
{
    nd_coll h;
    nd_row row;
    if (!ps->n || nd_store_get_header(ps->store, ND_VSHARD_PRIVATE, key, INT64_MIN, false, &row) != 1)
        return false;
    return !row.val || (open_partial_collection(ps, key, &h) && h.pages.stamp >= ND_PARTIAL_STAMP);
}

/* ---- running commands ---- */

void partials_begin_run(partials *ps, uint64_t holder)
{
    ps->run++;
    ps->allowance = INT64_MAX;
    ps->holder = holder;
    ps->commands = ps->lookups = 0;
    ps->run_is_void = ps->missed = ps->miss_is_certain = false;
}

void partial_reset_fetch_state(partial *p)
{
    p->wanted.len = p->calls.len = p->kinds.len = 0;
    p->fetch_max = p->ticket = 0;
    p->uses = 0;
}

static bool is_locked_by_run(const partials *ps, const partial *p) { return ps->holder && p->holder == ps->holder; }

/* Copies a page from this worker's store. Returns false if it is damaged, or the run may copy no more bytes. */
static bool copy_local_page(partials *ps, partial *p, const nd_page_id *wanted)
{
    lent_value value;
    nd_row row;
    if (ps->allowance < 0 || !lending_open_value(&value, ps->real, p->vshard, &p->key) ||
        !lending_read_page(&value, wanted->page, &row))
        return false;
    const nd_arg content = {row.val, row.len};
    if (wanted->stamp == p->stamp)
        store_page(ps, p, wanted->page, &content);
    else /* a clone's pages go when its command is undone */
        record_store_error(ps, nd_page_put(ps->store, wanted, &content));
    ps->allowance -= row.len;
    ps->e->m->transactions_copied_bytes += row.len;
    return true;
}

static void record_read(partial *p, uint64_t page)
{
    if (page >= p->next || !p->holder)
        return;
    bytes_add(&p->read, &page, 8);
    if (p->read.len > 2 * p->stored.len + REPEATED_BYTES_MAX)
        page_numbers_sort(&p->read);
}

static int on_page_lookup(void *ctx, const nd_page_id *id, const nd_row *row)
{
    partials *ps = ctx;
    ps->lookups++;
    if (id->stamp < ND_PARTIAL_STAMP)
        return row != NULL;
    partial *p = ps->v[id->number];
    if (!p || p->stamp != (id->stamp & ~ND_CLONE_BITS)) { /* the copy was renamed, and has been dropped since */
        ps->command_missed = true;
        return ND_STORE_DEFERRED;
    }
    if (!p->used)
        list_push(&ps->used, p->slot);
    p->used = true;
    if (p->torn_run != ps->run) {
        if (row) {
            record_read(p, id->page);
            return 1;
        }
        if (id->page >= p->next) { /* the command checks that the number of a new page is free */
            bytes_add(&p->stored, &id->page, 8);
            return 0;
        }
        if (ps->real && copy_local_page(ps, p, id))
            return ND_PAGE_LOADED;
        if (is_locked_by_run(ps, p) && (!ps->run_is_void || p->sparse || p->misses < UNCERTAIN_MISSES_MAX))
            bytes_add(&p->wanted, &id->page, 8);
        if (p->sparse && p->wanted.len > 2 * 8 * p->next) /* a loop may ask for the same pages again and again */
            page_numbers_sort(&p->wanted);
    }
    p->misses++;
    ps->command_missed = true;
    return ND_STORE_DEFERRED;
}

void partials_begin_command(partials *ps, const nd_cmdrow *row)
{
    ps->command_missed = false;
    ps->commands++;
    if (!ps->n)
        return;
    nd_store_set_page_hook(ps->store, on_page_lookup, ps);
    /* No owner can try a command on several keys, such as SINTER, so the command must find all absent pages itself. */
    const bool only_searches =
        !(row->flags & ND_CMD_WRITE) || nd_cmdtab_event_of(ps->e->tab, row)->rule == ND_TELL_STORED;
    if (only_searches && !nd_cmdrow_has_one_key(row))
        nd_store_ignore_missing_pages(ps->store);
}

static void append_call_kind(partial *p, uint8_t kind, uint64_t seed)
{
    bytes_add(&p->kinds, &kind, 1);
    bytes_add(&p->kinds, &seed, 8);
}

static void record_call(const partials *ps, partial *p, const command *c, uint64_t seed)
{
    if (!lending_supports_command(ps->e, c, &p->key) ||
        p->calls.len + logged_command_size(c->argv, c->argc) > CALLS_BYTES_MAX)
        return;
    log_encode(&p->calls, c->row->id, p->vshard, c->argv, c->argc);
    append_call_kind(p, !p->misses ? CALL_REPLAYED : ps->run_is_void ? CALL_LIKELY : CALL_CERTAIN, seed);
}

bool partials_end_command(partials *ps, const command *c, uint64_t seed, bool changed)
{
    nd_store_set_page_hook(ps->store, NULL, NULL);
    while (ps->used.n) {
        partial *p = ps->v[ps->used.v[--ps->used.n]];
        p->uses += is_locked_by_run(ps, p) && !ps->missed;
        if (is_locked_by_run(ps, p) && !p->sparse && (changed || p->misses))
            record_call(ps, p, c, seed);
        if (ps->command_missed && !p->sparse && (c->row->flags & ND_CMD_WRITE))
            p->torn_run = ps->run;
        p->used = false;
        p->misses = 0;
    }
    ps->miss_is_certain |= ps->command_missed && !ps->run_is_void;
    ps->missed |= ps->command_missed;
    ps->run_is_void |= ps->command_missed;
    return ps->command_missed;
}

/* ---- fetching ---- */

static int request_page_if_absent(void *ctx, const nd_page_id *id, const nd_row *row)
{
    partial *p = ctx;
    if (!row)
        bytes_add(&p->wanted, &id->page, 8);
    return row != NULL;
}

static void want_page_if_absent(partials *ps, partial *p, uint64_t page)
{
    const nd_page_id id = page_id(p, page);
    nd_row row;
    if (nd_page_get(ps->store, ND_VSHARD_PRIVATE, &id, &row) != 1)
        bytes_add(&p->wanted, &page, 8);
}

void partial_want_pages_of(partials *ps, partial *p, const partial *other)
{
    for (size_t at = 0; at < other->read.len; at += 8)
        want_page_if_absent(ps, p, get64(other->read.p + at));
    page_numbers_sort(&p->wanted);
}

/* Adds the absent pages that present branches name to the wanted ones: all of them, or those at the ends. */
static void plan_prefetch(partials *ps, partial *p)
{
    nd_coll h;
    if (p->sparse) {
        for (uint64_t page = 0; p->fetch_max && page < p->next; page++)
            want_page_if_absent(ps, p, page);
        page_numbers_sort(&p->wanted);
        return;
    }
    if (!open_partial_collection(ps, &p->key, &h))
        return;
    nd_store_set_page_hook(ps->store, request_page_if_absent, p);
    if (p->fetch_max)
        nd_coll_visit(&h);
    else
        nd_coll_visit_outer_leaves(&h, p->uses * LEAVES_PER_USE);
    nd_store_set_page_hook(ps->store, NULL, NULL);
    page_numbers_sort(&p->wanted);
}

/* If the call that missed repeats earlier writes, adds it twice more for each of them. */
static void predict_repeated_calls(partials *ps, partial *p)
{
    const txn_request calls = {.commands = bytes_view(&p->calls)};
    size_t first = 0, end = 0, repeats = 0;
    command c;
    for (size_t kind = 0; next_command(ps->e, &calls, &end, &c) && p->kinds.p[kind] == CALL_REPLAYED; first = end)
        kind += PAGES_CALL_BYTES;
    const size_t size = end - first;
    for (size_t at = 0; size && at < first; next_command(ps->e, &calls, &at, &c))
        repeats += memcmp(p->calls.p + at, p->calls.p + first, size) == 0 ? 2 : 0;
    for (; repeats && p->calls.len + size <= CALLS_BYTES_MAX; repeats--) {
        uint8_t *room = bytes_reserve(&p->calls, size);
        memcpy(room, p->calls.p + first, size);
        p->calls.len += size;
        append_call_kind(p, CALL_LIKELY, repeats);
    }
}

void partial_plan_fetch(partials *ps, partial *p)
{
    const uint64_t spent = p->wasted + 2 * p->fetched;
    p->fetch_max = p->estimate <= spent ? p->fetched + 2 * spent : 0;
    p->wasted += ROUND_COST + (uint64_t)ps->commands * COMMAND_COST;
    if (ps->lookups >= COSTLY_LOOKUPS) /* the run has read through another large collection */
        p->wasted += (uint64_t)ps->lookups * COMMAND_COST;
    plan_prefetch(ps, p);
    predict_repeated_calls(ps, p);
}

/* Returns how many bytes of page numbers, from the end of p->wanted, go into one request. */
static size_t requested_bytes(const partial *p)
{
    return p->wanted.len < REQUEST_BYTES ? p->wanted.len : REQUEST_BYTES;
}

void partial_build_page_request(partials *ps, partial *p, pages_head head, bytes *buffer, nd_arg argv[PAGES_ARGS])
{
    const nd_arg kinds = bytes_view(&p->kinds);
    head.ticket = p->ticket = ++ps->serial << 32 | (p->slot + 1);
    buffer->len = 0;
    bytes_add(buffer, &head, sizeof head);
    bytes_add(buffer, kinds.ptr, kinds.len);
    argv[0] = command_name_arg(ps->e->pages_row);
    argv[1] = bytes_view(buffer);
    argv[2] = p->key;
    argv[3] = bytes_view(&p->calls);
    argv[4] = (nd_arg){p->wanted.p + p->wanted.len - requested_bytes(p), (uint32_t)requested_bytes(p)};
    ps->e->m->transactions_page_requests++;
}

void partials_store_reply(partials *ps, const nd_arg *reply)
{
    ND_ASSERT(reply->len >= PAGES_REPLY_HEADER);
    const uint64_t ticket = get64(reply->ptr + 1);
    const uint32_t slot = (uint32_t)ticket - 1;
    partial *p = slot < ps->n ? ps->v[slot] : NULL;
    if (!p || p->ticket != ticket)
        return;
    p->ticket = 0;
    p->wanted.len -= requested_bytes(p);
    p->calls.len = p->kinds.len = 0;
    p->fetched += reply->len;
    ps->e->m->transactions_copied_bytes += reply->len;
    store_records(ps, p, reply, PAGES_REPLY_HEADER);
    if (p->fetch_max && p->fetched > p->fetch_max) { /* the estimate was too low */
        p->estimate = p->wasted + 4 * p->fetched;
        p->wanted.len = 0;
    } else if (p->fetch_max && !p->wanted.len) {
        plan_prefetch(ps, p);
    }
}
