/* reader.h: reads the lengths and strings of a dumped value in sequence. After one failed read, all later ones fail. */
#ifndef ND_COMMANDS_RDB_READER_H
#define ND_COMMANDS_RDB_READER_H
#include "commands/rdb/rdb.h"

typedef struct reader {
    const uint8_t *p, *end;
    bool bad;
} reader;

static inline uint64_t reader_next_length(reader *r)
{
    uint64_t v = 0;
    int64_t n = r->bad ? -1 : nd_rdb_length(r->p, (uint64_t)(r->end - r->p), &v);
    r->bad |= n < 0;
    r->p += r->bad ? 0 : n;
    return r->bad ? 0 : v;
}

/* Reads a string, which the caller frees. It is empty after a failure. */
static inline nd_arg reader_next_string(reader *r)
{
    uint8_t *own = NULL;
    uint64_t len = 0;
    int64_t n = r->bad ? -1 : nd_rdb_string(r->p, (uint64_t)(r->end - r->p), &own, &len);
    r->bad |= n < 0;
    r->p += r->bad ? 0 : n;
    return (nd_arg){own, (uint32_t)len};
}

static inline void reader_free_string(nd_arg *a) { nd_rdb_free((uint8_t *)a->ptr); }
#endif
