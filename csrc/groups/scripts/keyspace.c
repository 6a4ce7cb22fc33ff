/* keyspace.c: see keyspace.h. */
#include "groups/scripts/keyspace.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/slot.h"
#include "channels/monitor.h"
#include "commands/cmd_util.h"
#include "engine/entry.h"
#include "groups/scripts/interpreter.h"
#include "store/rowhash.h"

#define STEP_LISTS_MAX 16               /* so many results may be steps of SCAN, beside the 64 that any script gets */
#define LISTS_MAX (64 + STEP_LISTS_MAX) /* most prefetched KEYS, SCAN and DBSIZE results per script call */
#define STEPS_MAX 4  /* each fetched step of SCAN restarts the script, so one that takes more gets all keys */
#define HASH_BITS 19 /* of a position in a list; a client's cursor within a vShard is larger (commands/cmd_node.c) */
/* A script that lists all keys anew to resume another's SCAN gets at least this fraction of them, up to a number
 * that Lua's unpack takes with ease. */
#define RESUMED_DIVISOR 16
#define RESUMED_KEYS_MAX 2000
#define OFFSET_BITS 24
#define LISTS_BYTES_MAX (1u << OFFSET_BITS)

static const char TOO_MANY[] = "-ERR these keys exceed what a script can receive: ask for fewer\r\n";
/* The internal error by which a script asks for the result of a KEYS, SCAN or DBSIZE; never sent to a client. The
 * request to run follows if it fits, in hexadecimal with the digits 'a' to 'p'. */
static const char NEEDS_LIST[] = "-ND.UNLISTED \x01";
static const char NOT_LISTED[] =
    "ERR with several workers, a script must call KEYS, SCAN, DBSIZE and RANDOMKEY by name, at most 64 times; in a "
    "pipeline or MULTI, their patterns must not depend on what it reads";
static const char OUTDATED[] =
    "ERR with several workers, KEYS, SCAN, DBSIZE and RANDOMKEY cannot see a script's own writes: call them first";

/* ---- key lists: pairs of a request and its reply, each after a u32 length; the last reply may be pending ---- */

static bool next_list_field(const nd_arg *lists, size_t *at, nd_arg *part)
{
    const size_t left = lists->len - *at;
    if (left < 4 || get32(lists->ptr + *at) > left - 4)
        return false;
    *part = (nd_arg){lists->ptr + *at + 4, get32(lists->ptr + *at)};
    *at += 4 + part->len;
    return true;
}

static void append_list_field(bytes *lists, const void *p, size_t n)
{
    put32(bytes_reserve(lists, 4), (uint32_t)n);
    lists->len += 4;
    bytes_add(lists, p, n);
}

/* Whether the last KEYS or DBSIZE request in `lists` still lacks its reply. If so, sets *of to that request. */
static bool find_pending_request(const nd_arg *lists, nd_arg *request)
{
    nd_arg reply;
    for (size_t at = 0; next_list_field(lists, &at, request);)
        if (!next_list_field(lists, &at, &reply))
            return true;
    return false;
}

static uint32_t count_key_listings(nd_arg lists)
{
    uint32_t parts = 0;
    nd_arg part;
    for (size_t at = 0; next_list_field(&lists, &at, &part);)
        parts++;
    return parts / 2;
}

static bool has_room_for_key_listing(const conn *c) { return count_key_listings(bytes_view(&c->lists)) < LISTS_MAX; }

static bool find_key_listing(const nd_arg *lists, const bytes *request, nd_arg *reply)
{
    nd_arg one;
    for (size_t at = 0; next_list_field(lists, &at, &one) && next_list_field(lists, &at, reply);)
        if (one.len == request->len && memcmp(one.ptr, request->p, request->len) == 0)
            return true;
    return false;
}

/* ---- a script's KEYS, SCAN and DBSIZE commands ---- */

typedef struct scan_range {
    uint64_t cursor;
    int64_t count;
} scan_range;

/* Parses the options of SCAN. Returns NULL, or the error for invalid options. */
static const char *parse_scan_options(const nd_arg *argv, uint32_t argc, nd_arg *pattern, nd_arg *type, int64_t *count)
{
    for (uint32_t i = 2; i < argc; i += 2) {
        if (i + 1 == argc)
            return "ERR syntax error";
        if (cmd_is_word(&argv[i], "match"))
            *pattern = argv[i + 1];
        else if (cmd_is_word(&argv[i], "type"))
            *type = argv[i + 1];
        else if (!cmd_is_word(&argv[i], "count"))
            return "ERR syntax error";
        else if (!nd_parse_i64(argv[i + 1].ptr, argv[i + 1].len, count))
            return "ERR value is not an integer or out of range";
        if (*count < 1)
            return "ERR syntax error";
    }
    return NULL;
}

/* Encodes the request that prefetches the result of this KEYS, SCAN or DBSIZE. Returns NULL, or the command's error. */
static const char *encode_list_request(script_run *t, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                       bytes *request, scan_range *range)
{
    const nd_arg all = {(const uint8_t *)"*", 1};
    nd_arg pattern = argc > 1 ? argv[1] : all, type = {0};
    bytes_add(request, &t->db, 1);
    if (row->traits & ND_TRAIT_DRAWS_KEY) { /* RANDOMKEY: a serial number makes each request distinct */
        t->randomkey_calls++;
        append_list_field(request, "randomkey", 9);
        append_list_field(request, &t->randomkey_calls, sizeof t->randomkey_calls);
        return NULL;
    }
    if (row->traits & ND_TRAIT_COUNTS_KEYS) {
        append_list_field(request, "dbsize", 6);
        return NULL;
    }
    if (row->traits & ND_TRAIT_SCANS_KEYS) {
        if (!nd_parse_u64(argv[1].ptr, argv[1].len, &range->cursor))
            return "ERR invalid cursor";
        pattern = all;
        const char *problem = parse_scan_options(argv, argc, &pattern, &type, &range->count);
        if (problem)
            return problem;
    }
    append_list_field(request, "keys", 4);
    append_list_field(request, pattern.ptr, pattern.len);
    if (type.ptr) {
        append_list_field(request, "type", 4);
        append_list_field(request, type.ptr, type.len);
    }
    return NULL;
}

typedef struct scan_order { /* the keys of one list, sorted by position */
    struct scan_order *next;
    const uint8_t *list;
    size_t n;
    uint64_t keys
        []; /* the position, which a Lua number holds exactly, and then OFFSET_BITS for the key's offset in the list */
} scan_order;

/* Decodes the bulk string at offset *at of a list, and advances *at. Returns false at the end. */
static bool next_listed_key(const nd_arg *list, size_t *at, nd_arg *key)
{
    const uint8_t *end = *at < list->len ? memchr(list->ptr + *at, '\r', list->len - *at) : NULL;
    uint64_t len;
    if (!end || list->ptr[*at] != '$' ||
        !nd_parse_u64(list->ptr + *at + 1, (uint32_t)(end - list->ptr - *at - 1), &len))
        return false;
    *key = (nd_arg){end + 2, (uint32_t)len};
    *at = (size_t)(end - list->ptr) + key->len + 4;
    return *at <= list->len;
}

static int compare_u64(const void *a, const void *b) { return (get64(a) > get64(b)) - (get64(a) < get64(b)); }

static bool is_list_cursor(uint64_t cursor) { return cursor >= ND_VSHARDS && cursor / ND_VSHARDS >> HASH_BITS == 0; }

static uint64_t position_of_key(const nd_arg *key)
{
    const uint64_t hash = nd_rowhash_key(key->ptr, key->len);
    return nd_vshard_of_key(key) << HASH_BITS | hash % (1u << HASH_BITS);
}

static uint64_t position_of_cursor(uint64_t cursor)
{
    return cursor % ND_VSHARDS << HASH_BITS | (is_list_cursor(cursor) ? cursor / ND_VSHARDS : 0);
}

/* Returns the cursor after the first `end` keys. Between two vShards, it suits both ways of scanning. */
static uint64_t cursor_after(const scan_order *o, size_t end)
{
    const uint64_t next = end < o->n ? o->keys[end] >> OFFSET_BITS : 0, vshard = next >> HASH_BITS;
    if (next == 0)
        return next;
    return o->keys[end - 1] >> OFFSET_BITS >> HASH_BITS < vshard ? vshard
                                                                 : next % (1u << HASH_BITS) * ND_VSHARDS + vshard;
}

static const scan_order *scan_order_of(nd_engine *e, const nd_arg *list)
{
    script_run *t = &e->script->run;
    for (const scan_order *known = t->scans; known; known = known->next)
        if (known->list == list->ptr)
            return known;
    const uint8_t *first = memchr(list->ptr, '$', list->len);
    bytes all = {0};
    nd_arg key;
    bytes_add(&all, &(scan_order){.next = t->scans, .list = list->ptr}, sizeof(scan_order));
    for (size_t at = first ? (size_t)(first - list->ptr) : list->len, end = at; next_listed_key(list, &end, &key);
         at = end) {
        const uint64_t place = position_of_key(&key) << OFFSET_BITS | at;
        bytes_add(&all, &place, 8);
    }
    t->scans = (scan_order *)all.p;
    t->scans->n = (all.len - sizeof(scan_order)) / 8;
    qsort(t->scans->keys, t->scans->n, 8, compare_u64);
    return t->scans;
}

void keyspace_end_script(script_run *t)
{
    for (scan_order *next; t->scans; t->scans = next) {
        next = t->scans->next;
        free(t->scans);
    }
    free(t->written_keys.p);
    t->written_keys = (bytes){0};
}

static void reply_to_scan(nd_engine *e, const nd_arg *list, const scan_range *range, nd_reply *reply)
{
    const bool resumes = range->cursor && !e->script->run.scans;
    const scan_order *o = scan_order_of(e, list);
    const size_t least = o->n / RESUMED_DIVISOR < RESUMED_KEYS_MAX ? o->n / RESUMED_DIVISOR : RESUMED_KEYS_MAX;
    const size_t count = resumes && (size_t)range->count < least ? least : (size_t)range->count;
    size_t first = 0, end = o->n;
    while (first < end) {
        const size_t middle = (first + end) / 2;
        if (o->keys[middle] >> OFFSET_BITS < position_of_cursor(range->cursor))
            first = middle + 1;
        else
            end = middle;
    }
    end = count < o->n - first ? first + count : o->n;
    while (end < o->n && o->keys[end] >> OFFSET_BITS == o->keys[end - 1] >> OFFSET_BITS)
        end++;
    char cursor[ND_I64_CHARS];
    nd_reply_array(reply, 2);
    nd_reply_bulk(reply, cursor, nd_print_i64(cursor, (int64_t)cursor_after(o, end)));
    nd_reply_array(reply, end - first);
    for (size_t i = first; i < end; i++) {
        nd_arg key = {list->ptr, 0};
        size_t key_at = o->keys[i] % LISTS_BYTES_MAX;
        next_listed_key(list, &key_at, &key);
        nd_reply_bulk(reply, key.ptr, key.len);
    }
}

static bool fits_in_error(const script_run *t, const bytes *request)
{
    return sizeof NEEDS_LIST - 1 + 2 * request->len <= sizeof t->abort_error;
}

/* Rolls the script back, so that the client's worker can run the KEYS or DBSIZE request and restart the script. */
static void abort_for_key_listing(nd_engine *e, const bytes *request)
{
    bytes reply = {0};
    bytes_add(&reply, NEEDS_LIST, sizeof NEEDS_LIST - 1);
    const bool fits = fits_in_error(&e->script->run, request);
    for (size_t i = 0; fits && i < request->len; i++)
        bytes_add(&reply, (uint8_t[]){'a' + (request->p[i] >> 4), 'a' + (request->p[i] & 15)}, 2);
    bytes_add(&reply, "\r\n", 2);
    const nd_arg view = bytes_view(&reply);
    speculate_abort(e, &view);
    free(reply.p);
}

/* Answers a SCAN with the reply to that one step, or has it fetched. Returns false if the script needs all keys. */
static bool reply_with_scan_step(nd_engine *e, const nd_arg *argv, uint32_t argc, uint64_t cursor, nd_reply *reply)
{
    script_run *t = &e->script->run;
    if (!(t->call->flags & CALL_UNLISTED) || is_list_cursor(cursor) || t->scan_calls++ >= STEPS_MAX)
        return false;
    bytes request = {0};
    nd_arg step;
    bool taken = true;
    bytes_add(&request, &t->db, 1);
    append_list_field(&request, "scan", 4);
    for (uint32_t i = 1; i < argc; i++)
        append_list_field(&request, argv[i].ptr, argv[i].len);
    if (find_key_listing(&t->call->lists, &request, &step)) {
        nd_reply_raw(reply, step.ptr, step.len);
        reply->refused = step.ptr[0] == '-';
    } else if (fits_in_error(t, &request) && count_key_listings(t->call->lists) < STEP_LISTS_MAX) {
        abort_for_key_listing(e, &request); /* this only ends a dry run, whose cursor may be wrong */
    } else {
        taken = false;
    }
    free(request.p);
    return taken;
}

bool keyspace_try_reply(nd_engine *e, const command *c, nd_reply *reply, bytes *wanted)
{
    script_run *t = &e->script->run;
    const bool scans = c->row->traits & ND_TRAIT_SCANS_KEYS;
    nd_arg list;
    scan_range range = {.count = 10};
    wanted->len = 0;
    const char *problem = encode_list_request(t, c->row, c->argv, c->argc, wanted, &range);
    if (problem) {
        nd_reply_error(reply, problem);
    } else if (find_key_listing(&t->call->lists, wanted, &list)) {
        if (scans && list.ptr[0] != '-')
            reply_to_scan(e, &list, &range, reply);
        else if (list.ptr[0] == '_' ||
                 (list.ptr[0] == '$' && list.ptr[1] == '-')) /* encode nil in the script's RESP version */
            nd_reply_nil(reply);
        else
            nd_reply_raw(reply, list.ptr, list.len);
        reply->refused = list.ptr[0] == '-'; /* encode_list_request has accepted the arguments */
    } else if (!scans || !reply_with_scan_step(e, c->argv, c->argc, range.cursor, reply)) {
        return false;
    }
    wanted->len = 0;
    return true;
}

void keyspace_note_command(script_run *t, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (!t->call->script->lists || !(row->flags & ND_CMD_WRITE))
        return;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        if (nd_cmdrow_writes_key(row, n))
            append_list_field(&t->written_keys, argv[k].ptr, argv[k].len);
}

/* Whether the writes so far may have changed the command's result. A SCAN that is under way may miss them. */
static bool is_outdated(const script_run *t, const command *c)
{
    nd_arg pattern = text_arg("*"), key;
    if (c->row->traits & ND_TRAIT_LISTS_KEYS) {
        pattern = c->argv[1];
    } else if (c->row->traits & ND_TRAIT_SCANS_KEYS) {
        if (!cmd_is_word(&c->argv[1], "0") || parse_scan_options(c->argv, c->argc, &pattern, &key, &(int64_t){1}))
            return false;
    }
    const nd_arg written = bytes_view(&t->written_keys);
    for (size_t at = 0; next_list_field(&written, &at, &key);) {
        const nd_arg name = nd_db_strip_prefix(&key);
        if (nd_db_of_key(&key) == t->db && cmd_glob(pattern.ptr, pattern.len, name.ptr, name.len))
            return true;
    }
    return t->follows_write;
}

nd_called keyspace_reply_from_prefetch(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    if (is_outdated(&e->script->run, c)) {
        speculate_abort_with_refusal(e, OUTDATED);
        return ND_CALL_ENDS;
    }
    bytes wanted = {0};
    const bool is_missing = !keyspace_try_reply(e, c, reply, &wanted);
    const bool may_restart = e->script->run.call->flags & CALL_UNLISTED;
    if (is_missing && may_restart)
        abort_for_key_listing(e, &wanted);
    free(wanted.p);
    if (!is_missing || may_restart)
        return ND_CALL_DONE;
    reply->refused = true;
    return speculate_refuse_call(error, NOT_LISTED);
}

/* ---- fetching key lists before the script runs ---- */

static bool needs_key_listings(const nd_engine *e, const script_call *call)
{
    return call->script->lists && (e->cfg.workers > 1 || e->shared_n);
}

/* A script cannot be restarted if pipelined commands could overtake it, or if MONITOR or client tracking would see it
 * twice. */
bool keyspace_may_restart_script(const nd_engine *e, const conn *c, const script_call *call)
{
    const bool is_alone = c->head == c->tail && !c->piped && !c->quiet && !c->tracker;
    return needs_key_listings(e, call) && is_alone && !c->lists_final && has_room_for_key_listing(c) &&
           !monitor_is_active(e);
}

bool keyspace_take_request(conn *c, const uint8_t *reply, size_t n)
{
    const size_t start = sizeof NEEDS_LIST - 1;
    if (n < start + 2 || memcmp(reply, NEEDS_LIST, start) != 0)
        return false;
    bytes request = {0};
    for (size_t at = start; at + 2 <= n - 2; at += 2)
        bytes_add(&request, &(uint8_t){(uint8_t)((reply[at] & 31) * 16 + (reply[at + 1] & 31) - 17)}, 1);
    if (request.len)
        append_list_field(&c->lists, request.p, request.len);
    /* Give up restarting the script if the error had no room for its KEYS request, and a dry run has already looked for
     * the request. */
    c->lists_final = request.len == 0 && c->asked;
    free(request.p);
    return true;
}

bool keyspace_attach_lists(const nd_engine *e, conn *c, script_call *call)
{
    if (!c->asked)
        keyspace_free(c);
    if (!needs_key_listings(e, call))
        return false;
    call->lists = bytes_view(&c->lists);
    return !find_pending_request(&call->lists, &(nd_arg){0}) && has_room_for_key_listing(c);
}

bool keyspace_needs_prefetch(conn *c, const script_call *call, const bytes *wanted)
{
    if (wanted->len)
        append_list_field(&c->lists, wanted->p, wanted->len);
    return wanted->len || find_pending_request(&call->lists, &(nd_arg){0});
}

void keyspace_free(conn *c)
{
    free(c->lists.p);
    c->lists = (bytes){0};
    c->lists_final = false;
}

const uint8_t *nd_engine_pending_keyspace_request(nd_engine *e, uint32_t idx, uint32_t gen, uint64_t *n)
{
    const conn *c = conn_find(e, idx, gen);
    const nd_arg lists = c ? bytes_view(&c->lists) : (nd_arg){0};
    nd_arg request;
    if (!find_pending_request(&lists, &request))
        return NULL;
    *n = request.len;
    return request.ptr;
}

void nd_engine_answer_keyspace_request(nd_engine *e, uint32_t idx, uint32_t gen, const uint8_t *reply, uint64_t n)
{
    conn *c = conn_find(e, idx, gen);
    if (!c)
        return;
    if (c->lists.len + n <= LISTS_BYTES_MAX)
        append_list_field(&c->lists, reply, n);
    else
        append_list_field(&c->lists, TOO_MANY, sizeof TOO_MANY - 1);
}
