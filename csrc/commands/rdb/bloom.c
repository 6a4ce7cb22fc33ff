/* bloom.c: see bloom.h. After the module's number come two strings: the filter's header, and its blocks. */
#include "commands/rdb/bloom.h"

#include <errno.h>

#include "commands/rdb/reader.h"

#define MODULE nd_rdb_module_id("nd-bloom1", 1)

static void write_module_string(nd_reply *to, const nd_arg *part)
{
    nd_rdb_put_length(to, RDB_PART_STRING);
    nd_rdb_put_string(to, part->ptr, part->len);
}

void rdb_bloom_write(nd_cmd *c, uint32_t key, nd_reply *to, uint64_t bytes_max)
{
    bloom b;
    nd_reply blocks = {0};
    if (!bloom_open(c, key, &b))
        return;
    const nd_arg header = bloom_header_bytes(&b.header);
    bloom_blocks_write(&b, 0, bytes_max, &blocks);
    nd_rdb_put_length(to, MODULE);
    write_module_string(to, &header);
    write_module_string(to, &(nd_arg){blocks.len ? blocks.buf : (const uint8_t *)"", (uint32_t)blocks.len});
    nd_rdb_put_length(to, RDB_PART_END);
    nd_reply_free(&blocks);
}

bool rdb_is_bloom(const uint8_t *p, uint64_t n)
{
    reader r = {.p = p, .end = p + n};
    return reader_next_length(&r) == MODULE;
}

static nd_arg read_module_string(reader *r)
{
    r->bad |= reader_next_length(r) != RDB_PART_STRING;
    return reader_next_string(r);
}

/* Reads the header, and returns the blocks, which the caller frees. */
static nd_arg read_filter(reader *r, bloom_header *header)
{
    r->bad |= reader_next_length(r) != MODULE;
    nd_arg first = read_module_string(r);
    const nd_arg blocks = read_module_string(r);
    r->bad |= reader_next_length(r) != RDB_PART_END || blocks.len > ND_ENTRY_BYTES_MAX;
    r->bad = r->bad || !bloom_header_parse(&first, header) || !bloom_blocks_valid(header, &blocks);
    reader_free_string(&first);
    return blocks;
}

int64_t rdb_bloom_measure(const uint8_t *p, uint64_t n)
{
    reader r = {.p = p, .end = p + n};
    bloom_header header;
    nd_arg blocks = read_filter(&r, &header);
    reader_free_string(&blocks);
    return r.bad ? -EBADMSG : r.p - p;
}

void rdb_bloom_store(nd_cmd *c, uint32_t key, const uint8_t *p, uint64_t n)
{
    reader r = {.p = p, .end = p + n};
    bloom b = {.h = cmd_coll_new(c, key, ND_TYPE_BLOOM)};
    nd_arg blocks = read_filter(&r, &b.header);
    bloom_save(&b);
    bloom_blocks_load(&b, &blocks);
    reader_free_string(&blocks);
}
