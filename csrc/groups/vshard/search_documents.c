/* search_documents.c: see search_documents.h. */
#include "groups/vshard/search_documents.h"

#include <string.h>

#include "base/slot.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/engines/feed.h"
#include "groups/rows/run.h"
#include "groups/vshard/follower_read.h"

#define ANSWER_BYTES 1048576 /* no more documents are added once the result has this size */
#define HEAD_BYTES 5
#define ARRAY 0xdd /* MessagePack type bytes; ARRAY, TEXT and BYTES are followed by a 32-bit length */
#define TEXT 0xdb
#define BYTES 0xc6
#define NIL 0xc0

static void put_msgpack_header(uint8_t *p, uint8_t form, uint32_t n)
{
    p[0] = form;
    for (uint32_t i = 0; i < 4; i++)
        p[1 + i] = (uint8_t)(n >> (24 - 8 * i));
}

static void add_msgpack_value(bytes *out, uint8_t form, uint32_t n, const uint8_t *value, uint32_t len)
{
    uint8_t *p = bytes_reserve(out, HEAD_BYTES + (size_t)len);
    put_msgpack_header(p, form, n);
    if (len)
        memcpy(p + HEAD_BYTES, value, len);
    out->len += HEAD_BYTES + len;
}

static void add_nil(bytes *out)
{
    *bytes_reserve(out, 1) = NIL;
    out->len++;
}

/* Parses the number in the RESP line at p, and sets *next to the following line. */
static int64_t parse_resp_number(const uint8_t *p, const uint8_t **next)
{
    int64_t n = 0;
    const bool minus = p[1] == '-';
    for (p += 1 + minus; *p != '\r'; p++)
        n = 10 * n + (*p - '0');
    *next = p + 2;
    return minus ? -n : n;
}

/* Adds the RESP error at p, which is the last line of its reply. */
static void add_error(bytes *out, const uint8_t *p, const uint8_t *end)
{
    const uint32_t len = (uint32_t)(end - p) - 3;
    add_msgpack_value(out, TEXT, len, p + 1, len);
}

/* Converts a RESP2 reply to MessagePack. The reply is an array of strings and nils, a nil, or an error. An error that
 * interrupts the array replaces the whole document. */
static void add_document(bytes *out, const nd_reply *r)
{
    const uint8_t *p = r->buf, *end = r->buf + r->len;
    const size_t before = out->len;
    if (*p == '-') {
        add_error(out, p, end);
        return;
    }
    const int64_t n = parse_resp_number(p, &p);
    if (n < 0) {
        add_nil(out);
        return;
    }
    add_msgpack_value(out, ARRAY, (uint32_t)n, NULL, 0);
    while (p < end) {
        if (*p == '-') {
            out->len = before;
            add_error(out, p, end);
            return;
        }
        const int64_t len = parse_resp_number(p, &p);
        if (len < 0) {
            add_nil(out);
            continue;
        }
        add_msgpack_value(out, BYTES, (uint32_t)len, p, (uint32_t)len);
        p += len + 2;
    }
}

static nd_arg next_arg(const uint8_t *p, uint64_t *at)
{
    const nd_arg arg = {p + *at + 4, get32(p + *at)};
    *at += 4 + arg.len;
    return arg;
}

uint32_t nd_engine_read_documents(nd_engine *e, const uint8_t *keys, uint64_t keys_len, const uint8_t *names,
                                  uint64_t names_len, uint64_t since_us, const uint8_t **p, uint64_t *len)
{
    bytes *out = &e->feed[ND_FEED_SEARCH].out;
    uint32_t argc = 2, n = 0;
    for (uint64_t at = 0; at < names_len; argc++)
        next_arg(names, &at);
    nd_arg *argv = calloc(argc, sizeof *argv);
    ND_ASSERT(argv);
    argv[0] = (nd_arg){(const uint8_t *)"nd.document", 11};
    for (uint64_t at = 0, i = 2; at < names_len; i++)
        argv[i] = next_arg(names, &at);
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    nd_reply reply;
    nd_reply_init(&reply);
    reply.resp = 2;
    out->len = 0;
    add_msgpack_value(out, ARRAY, 0, NULL, 0);
    for (uint64_t at = 0; at < keys_len && out->len < ANSWER_BYTES; n++) {
        argv[1] = next_arg(keys, &at);
        const uint32_t vshard = nd_vshard_of_key(&argv[1]);
        reply.len = 0;
        const group *g = replicated_group_of(e, vshard);
        const bool is_current = g && follower_read_check_replica(e, g, since_us) == ND_REPLICAS_CURRENT;
        if (vshard < e->vshard_first || vshard > e->vshard_last ||
            !run_read_under_lease(e, is_current ? NULL : g, row, vshard, argv, argc, &reply))
            break;
        add_document(out, &reply);
    }
    put_msgpack_header(out->p, ARRAY, n);
    nd_reply_free(&reply);
    free(argv);
    *p = out->p;
    *len = out->len;
    return n;
}
