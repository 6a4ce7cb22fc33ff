/* cmd_staging.c: see cmd_staging.h. */
#include "commands/cmd_staging.h"

#include "commands/hash.h"
#include "commands/series/index.h"
#include "store/staged.h"

static uint64_t page_number_at(const nd_arg *numbers, uint32_t at)
{
    uint64_t number;
    memcpy(&number, numbers->ptr + at, sizeof number);
    return number;
}

void cmd_nd_export(nd_cmd *c)
{
    const nd_arg *key = &c->argv[1], *numbers = &c->argv[2];
    const size_t begun = c->reply->len;
    uint8_t own[ND_OWNER_BYTES_MAX];
    nd_coll h;
    nd_row row;
    int found = nd_store_get(c->store, c->vshard, key, INT64_MIN, false, &row);
    if (found == 1 && nd_row_is_paged(&row))
        nd_pages_open(&h, c->store, c->vshard, row.val);
    else if (found == 1)
        found = 0;
    const bool is_paged = found == 1;
    nd_reply_raw(c->reply, &(uint8_t){STAGING_DONE}, 1);
    for (uint32_t at = 0; found == 1 && at + 8 <= numbers->len; at += 8) {
        if (page_number_at(numbers, at))
            found = nd_pages_get(&h, page_number_at(numbers, at), &row);
        else
            row = (nd_row){.val = own, .len = nd_pages_encode_root_row(&h, own)};
        if (found != 1 || (at && c->reply->len - begun + row.len > STAGING_CHUNK_BYTES))
            break;
        nd_reply_raw(c->reply, &row.len, sizeof row.len);
        nd_reply_raw(c->reply, row.val, row.len);
    }
    if (is_paged && found >= 0) /* the list ends before an absent page, and the version shows whether that is damage */
        return;
    c->reply->len = begun;
    if (found < 0)
        cmd_record_store_error(c, found);
    cmd_error(c, STAGING_LOST);
}

static int add_pages_to_staged_value(nd_coll *h, const nd_arg *pages)
{
    int rc = 0;
    for (uint32_t at = 0, len; rc >= 0 && pages->len - at >= sizeof len; at += len) {
        memcpy(&len, pages->ptr + at, sizeof len);
        at += sizeof len;
        rc = len > pages->len - at ? -EINVAL : nd_staged_add(h, &(nd_arg){pages->ptr + at, len});
    }
    return rc;
}

static void stage_pages(nd_cmd *c, uint64_t first)
{
    nd_coll h;
    int rc = nd_staged_open(&h, c->store, c->vshard, &c->argv[1], (nd_origin){.stamp = c->stamp, .number = c->number});
    if (rc >= 0 && first > h.next) {
        cmd_error(c, STAGING_LOST);
        return;
    }
    if (rc >= 0 && first == h.next)
        rc = add_pages_to_staged_value(&h, &c->argv[3]);
    const bool refused = rc == -EEXIST || rc == -EINVAL;
    if (rc >= 0 || refused)
        rc = nd_staged_save(&h, c->now_ms + STAGING_LASTS_MS);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    if (refused)
        cmd_error(c, STAGING_LOST);
}

void cmd_nd_stage(nd_cmd *c)
{
    if (c->argv[2].len != 8 || nd_db_of_key(&c->argv[1]) != ND_DB_HIDDEN)
        cmd_error(c, ERR_SYNTAX);
    else
        stage_pages(c, page_number_at(&c->argv[2], 0));
    if (cmd_stopped(c))
        return;
    nd_reply_raw(c->reply, &(uint8_t){STAGING_DONE}, 1);
    nd_reply_raw(c->reply, &c->place, sizeof c->place);
}

void cmd_nd_install(nd_cmd *c)
{
    const nd_arg *key = &c->argv[1];
    install_terms terms = {0};
    nd_coll h;
    if (c->argv[3].len == sizeof terms)
        memcpy(&terms, c->argv[3].ptr, sizeof terms);
    const nd_row value = {
        .val = c->argv[4].ptr, .len = c->argv[4].len, .type = terms.type, .expire_ms = terms.expire_ms};
    int rc = nd_staged_open(&h, c->store, c->vshard, &c->argv[2], (nd_origin){0});
    if (rc >= 0 && (!terms.pages || h.next != terms.pages + 1 || (value.len && !nd_row_is_paged(&value)))) {
        cmd_error(c, STAGING_LOST);
        return;
    }
    if (rc >= 0) {
        series_index_remove(c, key);
        rc = nd_staged_install(&h, key, &value);
    }
    if (rc < 0) {
        cmd_record_store_error(c, rc);
        return;
    }
    series_index_add(c, key);
    hash_schedule_expiry(c, key);
    cmd_reply_ok(c);
}

const nd_cmd_reg nd_cmds_staging[] = {
    {"nd_export", cmd_nd_export}, {"nd_stage", cmd_nd_stage}, {"nd_install", cmd_nd_install}, {NULL, NULL}};
