/* cmd_state.c: see state.h. A page: u64 version, then the document. */
#include "commands/state.h"

#include <stdlib.h>

#include "commands/txn_records.h"
#include "commands/cmd_util.h"

#define NAME "state/0"
#define VERSION_BYTES 8

static nd_arg document_page_name(uint32_t number, uint8_t name[sizeof NAME])
{
    memcpy(name, NAME, sizeof NAME);
    name[sizeof NAME - 2] = (uint8_t)('0' + number);
    return (nd_arg){name, sizeof NAME - 1};
}

int64_t nd_state_get(nd_store *s, uint32_t number, const uint8_t **p, uint32_t *len)
{
    ND_ASSERT(number < ND_STATE_DOCUMENTS);
    uint8_t name[sizeof NAME];
    nd_arg key = document_page_name(number, name);
    nd_spot spot = {0};
    nd_row row;
    uint64_t version;
    int found = nd_store_find(s, ND_STATE_VSHARD, ND_TYPE_PAGE, &key, &spot, &row);
    if (found <= 0)
        return found;
    memcpy(&version, row.val, VERSION_BYTES);
    *p = row.val + VERSION_BYTES;
    *len = row.len - VERSION_BYTES;
    return (int64_t)version;
}

int nd_state_put(nd_store *s, uint32_t number, uint64_t version, const uint8_t *p, uint32_t len)
{
    uint8_t name[sizeof NAME], *page = malloc(VERSION_BYTES + (size_t)len);
    nd_arg key = document_page_name(number, name);
    ND_ASSERT(page);
    memcpy(page, &version, VERSION_BYTES);
    memcpy(page + VERSION_BYTES, p, len);
    int rc = nd_store_page_put(s, ND_STATE_VSHARD, &key, page, VERSION_BYTES + len);
    free(page);
    return rc < 0 ? rc : 0;
}

/* ---- pages that survive a flush ---- */

typedef struct kept_page {
    struct kept_page *next;
    uint32_t name_len, len;
    uint8_t bytes[]; /* name, contents */
} kept_page;

typedef struct flush {
    nd_store *store;
    uint32_t vshard;
    kept_page *pages;
} flush;

static int save_page_across_flush(void *ctx, const nd_arg *name)
{
    flush *f = ctx;
    nd_spot spot = {0};
    nd_row row;
    int found = nd_store_find(f->store, f->vshard, ND_TYPE_PAGE, name, &spot, &row);
    if (found <= 0)
        return found;
    kept_page *k = malloc(sizeof *k + name->len + row.len);
    ND_ASSERT(k);
    *k = (kept_page){f->pages, name->len, row.len};
    memcpy(k->bytes, name->ptr, name->len);
    memcpy(k->bytes + name->len, row.val, row.len);
    f->pages = k;
    return 0;
}

int nd_flush_vshard_keeping_metadata(nd_store *s, uint32_t vshard)
{
    flush f = {s, vshard, NULL};
    int rc = nd_visit_txn_record_pages(s, vshard, save_page_across_flush, &f);
    for (uint32_t i = 0; i < ND_STATE_DOCUMENTS && vshard == ND_STATE_VSHARD && rc >= 0; i++) {
        uint8_t name[sizeof NAME];
        nd_arg key = document_page_name(i, name);
        rc = save_page_across_flush(&f, &key);
    }
    if (rc >= 0)
        rc = save_page_across_flush(&f, &ND_FENCE_PAGE);
    if (rc >= 0)
        rc = nd_store_clear_vshard(s, vshard);
    while (f.pages) {
        kept_page *k = f.pages;
        nd_arg name = {k->bytes, k->name_len};
        if (rc >= 0)
            rc = nd_store_page_put(s, vshard, &name, k->bytes + k->name_len, k->len);
        f.pages = k->next;
        free(k);
    }
    return rc < 0 ? rc : 0;
}

/* nd.state.set number version bytes */
static void cmd_nd_state_set(nd_cmd *c)
{
    int64_t number, expected;
    const uint8_t *p;
    uint32_t len;
    if (!cmd_parse_int(c, &c->argv[1], &number) || !cmd_parse_int(c, &c->argv[2], &expected))
        return;
    if (number < 0 || number >= ND_STATE_DOCUMENTS) {
        nd_reply_error(c->reply, ERR_SYNTAX);
        return;
    }
    int64_t version = nd_state_get(c->store, (uint32_t)number, &p, &len);
    int rc = version < 0 ? (int)version : 0;
    if (expected == -1 && version >= 0)
        expected = version;
    if (version == expected)
        rc = nd_state_put(c->store, (uint32_t)number, (uint64_t)version + 1, c->argv[3].ptr, c->argv[3].len);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    else
        nd_reply_int(c->reply, version == expected);
}

/* nd.state.get number known */
void cmd_nd_state_get(nd_cmd *c)
{
    int64_t number, known;
    const uint8_t *p = (const uint8_t *)"";
    uint32_t len = 0;
    if (!cmd_parse_int(c, &c->argv[1], &number) || !cmd_parse_int(c, &c->argv[2], &known))
        return;
    if (number < 0 || number >= ND_STATE_DOCUMENTS) {
        nd_reply_error(c->reply, ERR_SYNTAX);
        return;
    }
    const int64_t version = nd_state_get(c->store, (uint32_t)number, &p, &len);
    if (version < 0) {
        cmd_record_store_error(c, (int)version);
        return;
    }
    nd_reply_array(c->reply, 2);
    nd_reply_int(c->reply, version);
    nd_reply_bulk(c->reply, p, version > known ? len : 0);
}

const nd_cmd_reg nd_cmds_state[] = {
    {"nd_state_set", cmd_nd_state_set}, {"nd_state_get", cmd_nd_state_get}, {NULL, NULL}};
