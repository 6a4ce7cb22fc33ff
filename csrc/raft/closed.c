/* closed.c: see closed.h. */
#include "raft/closed.h"

#include <string.h>

const nd_closed_mark *nd_closed_timestamp_latest_applied(nd_closed *c, uint64_t applied)
{
    uint32_t passed = 0;
    while (passed + 1 < c->n && c->marks[passed + 1].index <= applied)
        passed++;
    c->n -= passed;
    memmove(c->marks, c->marks + passed, c->n * sizeof *c->marks);
    return c->n && c->marks[0].index <= applied ? &c->marks[0] : NULL;
}

void nd_closed_timestamp_add(nd_closed *c, uint64_t applied, const nd_closed_mark *mark)
{
    (void)nd_closed_timestamp_latest_applied(c, applied);
    if (c->n && mark->asked_us <= c->marks[c->n - 1].asked_us)
        return;
    /* When the array is full, replace the newest mark, because the older ones are reached sooner. */
    if (c->n && (c->n == ND_CLOSED_MARKS || c->marks[c->n - 1].index == mark->index))
        c->n--;
    c->marks[c->n++] = *mark;
}
