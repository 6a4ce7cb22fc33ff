/* stalled_writes.c: see stalled_writes.h. */
#include "groups/txn/stalled_writes.h"

#include <string.h>

#include "clients/progress.h"
#include "groups/log/batch.h"
#include "groups/queues/lock_table.h"
#include "groups/requests/encoding.h"

#define CHECKS_PER_NOTICE 2

static void mark_write(nd_engine *e, const command *c, uint32_t vshard)
{
    vshard_lock *v = &e->locks->v[vshard];
    if (!v->is_stalled)
        set_stalled(e, vshard, true);
    if (!touches_only_named_keys(c->row)) {
        memset(&v->stalled_keys, 0xFF, sizeof v->stalled_keys);
        return;
    }
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, n)) != 0; n++)
        key_filter_add(&v->stalled_keys, key_hash(&c->argv[k]));
}

/* Internal commands have no client, and the keys of a slice are locked anyway. */
static void mark_batch(nd_engine *e, const group *g, const batch *b)
{
    const txn_request entry = {.commands = bytes_view(&b->entry)};
    size_t at = ENTRY_HEADER;
    command c;
    for (uint32_t i = 0; i < b->commands && next_command(e, &entry, &at, &c); i++) {
        if (!(c.row->flags & ND_CMD_WRITE))
            continue;
        if (c.row->flags & ND_CMD_GROUP_ALL)
            for (uint32_t vshard = g->first; vshard <= g->last; vshard++)
                mark_write(e, &c, vshard);
        else if (!(c.row->flags & ND_CMD_INTERNAL) && c.vshard != ND_VSHARD_NONE)
            mark_write(e, &c, c.vshard);
    }
}

/* Returns a number that changes with the set of stalled batches, or 0 if there is none. */
static uint64_t find_stalled_batches(nd_engine *e, bool marks)
{
    uint64_t identity = 0;
    for (const group *g = e->groups; g < e->groups + e->groups_n; g++) {
        const batch *const lists[] = {g->flying, g->sealed, g->open};
        for (size_t i = 0; i < sizeof lists / sizeof *lists; i++)
            for (const batch *b = lists[i]; b; b = b->next) {
                if (!batch_is_stalled(e, b))
                    continue;
                identity += nd_mix64(b->number) | 1;
                if (marks)
                    mark_batch(e, g, b);
            }
    }
    return identity;
}

void stalled_writes_update(nd_engine *e)
{
    locks *k = e->locks;
    const bool is_due = e->now_us >= k->stall_check_us; /* a stalled open batch still gains writes */
    if (!is_due && (!k->stalled_batches || find_stalled_batches(e, false) == k->stalled_batches))
        return;
    k->stall_check_us = e->now_us + e->waits.timeouts.notice_ms * 1000ull / CHECKS_PER_NOTICE;
    for (uint32_t vshard = 0; k->stalled_batches && vshard < ND_VSHARDS; vshard++)
        if (k->v[vshard].is_stalled)
            set_stalled(e, vshard, false);
    k->stalled_batches = find_stalled_batches(e, true);
}
