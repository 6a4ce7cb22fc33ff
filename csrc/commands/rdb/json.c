/* json.c: JSON documents in Redis's dumps (rdb.h): a value of the module ReJSON-RL, which is the text of the document. */
#include "commands/rdb/rdb.h"

#include <errno.h>
#include <string.h>

#define NAME "ReJSON-RL"
#define VERSION_BITS 10
#define VERSION 3

uint64_t nd_rdb_module_id(const char name[9], uint32_t version)
{
    static const char letters[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    uint64_t number = 0;
    for (uint32_t i = 0; i < 9; i++)
        number = number << 6 | (uint64_t)(strchr(letters, name[i]) - letters);
    return number << VERSION_BITS | version;
}

void nd_rdb_put_json(nd_reply *to, const uint8_t *text, uint32_t n)
{
    nd_reply_raw(to, &(uint8_t){RDB_MODULE}, 1);
    nd_rdb_put_length(to, nd_rdb_module_id(NAME, VERSION));
    nd_rdb_put_length(to, RDB_PART_STRING);
    nd_rdb_put_string(to, text, n);
    nd_rdb_put_length(to, RDB_PART_END);
}

/* Older versions of the module write further strings after the text. */
int64_t nd_rdb_read_json(const uint8_t *p, uint64_t n, nd_rdb_fn fn, void *ctx)
{
    uint64_t number, part = RDB_PART_STRING, len;
    int64_t at = nd_rdb_length(p, n, &number), size = 0;
    if (at < 0 || (number ^ nd_rdb_module_id(NAME, 0)) >> VERSION_BITS)
        return -EBADMSG;
    for (uint32_t parts = 0; (size = nd_rdb_length(p + at, n - (uint64_t)at, &part)) > 0 && part != RDB_PART_END;
         parts++) {
        uint8_t *text;
        at += size;
        size = part == RDB_PART_STRING ? nd_rdb_string(p + at, n - (uint64_t)at, &text, &len) : -EBADMSG;
        if (size < 0)
            return -EBADMSG;
        if (parts == 0)
            fn(ctx, &(nd_arg){text, (uint32_t)len}, NULL, 0);
        nd_rdb_free(text);
        at += size;
    }
    return size < 0 ? -EBADMSG : at + size;
}
