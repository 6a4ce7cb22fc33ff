/* entry_time.c: see entry_time.h. */
#include "groups/rows/entry_time.h"

#include <stdio.h>
#include <string.h>

#include "base/num.h"

void nd_engine_set_expiry_time(nd_engine *e, int64_t now_ms) { e->seal_ms = now_ms; }

int64_t entry_time_next(const nd_engine *e, uint64_t stamp) { return e->seal_ms ? e->seal_ms : (int64_t)(stamp >> 16); }

int64_t entry_time_parse(const nd_arg *ms)
{
    int64_t told;
    return nd_parse_i64(ms->ptr, ms->len, &told) ? told : 0;
}
