/* entry_time.c: see entry_time.h. */
#include "groups/entry_time.h"

#include <stdio.h>
#include <string.h>

#include "base/num.h"
#include "groups/batch.h"

void nd_engine_set_expiry_time(nd_engine *e, int64_t now_ms) { e->seal_ms = now_ms; }

int64_t entry_time_next(const nd_engine *e, uint64_t stamp) { return e->seal_ms ? e->seal_ms : (int64_t)(stamp >> 16); }

int64_t entry_time_parse(const nd_arg *ms)
{
    int64_t told;
    return nd_parse_i64(ms->ptr, ms->len, &told) ? told : 0;
}

void advance_read_stamp(nd_engine *e, const batch *b)
{
    uint64_t seen = b->before ? (uint64_t)b->now_ms << 16 : b->stamp;
    e->stamp = seen > e->stamp ? seen : e->stamp;
    e->newest = b->stamp > e->newest ? b->stamp : e->newest;
}

/* Inserts `size` bytes after the entry's header and returns them. Moves the commands and adjusts their offsets. */
static uint8_t *insert_after_header(batch *b, size_t size)
{
    bytes_reserve(&b->entry, size);
    uint8_t *p = b->entry.p + ENTRY_HEADER;
    memmove(p + size, p, b->entry.len - ENTRY_HEADER);
    b->entry.len += size;
    for (uint32_t i = 0; i < b->n_ops; i++)
        b->ops[i].offset += b->ops[i].read ? 0 : (uint32_t)size;
    return p;
}

void entry_time_set_expiry_clock(nd_engine *e, batch *b, uint64_t stamp)
{
    b->now_ms = (int64_t)(stamp >> 16);
    b->before = 0;
    if (!e->seal_ms)
        return;
    char text[24];
    int n = snprintf(text, sizeof text, "%lld", (long long)e->seal_ms);
    const nd_arg argv[2] = {command_name_arg(e->time_row), {(const uint8_t *)text, (uint32_t)n}};
    bytes command = {0};
    log_encode(&command, e->time_row->id, (uint16_t)e->groups[b->group].first, argv, 2);
    memcpy(insert_after_header(b, command.len), command.p, command.len);
    e->gathered_bytes += command.len;
    free(command.p);
    b->level = e->time_row->level > b->level ? e->time_row->level : b->level;
    b->commands++;
    b->before = 1;
    b->now_ms = e->seal_ms;
}
