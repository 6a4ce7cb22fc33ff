/* reader.h: the lengths and strings of a dump's value, one behind the other: the first one that is missing makes all that follow bad. */
#ifndef ND_COMMANDS_RDB_READER_H
#define ND_COMMANDS_RDB_READER_H
#include "commands/rdb/rdb.h"

typedef struct reader {
    const uint8_t *p, *end;
    bool bad;
} reader;

static inline uint64_t take_length(reader *r)
{
    uint64_t v = 0;
    int64_t n = r->bad ? -1 : nd_rdb_length(r->p, (uint64_t)(r->end - r->p), &v);
    r->bad |= n < 0;
    r->p += r->bad ? 0 : n;
    return r->bad ? 0 : v;
}

/* To be given back; empty when it is bad. */
static inline nd_arg take_string(reader *r)
{
    uint8_t *own = NULL;
    uint64_t len = 0;
    int64_t n = r->bad ? -1 : nd_rdb_string(r->p, (uint64_t)(r->end - r->p), &own, &len);
    r->bad |= n < 0;
    r->p += r->bad ? 0 : n;
    return (nd_arg){own, (uint32_t)len};
}

static inline void give_back(nd_arg *a) { nd_rdb_free((uint8_t *)a->ptr); }
#endif
