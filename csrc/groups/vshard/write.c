/* write.c: see write.h. */
#include "groups/vshard/write.h"

#include "channels/notify.h"
#include "groups/log/batch.h"
#include "groups/vshard/changes.h"
#include "groups/vshard/mirror.h"
#include "groups/queues/lock_table.h"
#include "groups/rows/fence.h"
#include "groups/rows/run.h"
#include "groups/rows/watch.h"

static void bump_change_counters(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    locks *k = e->locks;
    const group *g = vshard_group(e, vshard);
    const bool all = (row->flags & ND_CMD_GROUP_ALL) != 0;
    /* A write that the coordinator already made in its key cache leaves that cache valid. Time series writes are the
     * exception, because compaction rules also write to other series. */
    const bool copied = k->copied && !(row->traits & ND_TRAIT_SERIES);
    const bool by_key = k->counting && touches_only_named_keys(row);
    for (uint32_t n = 0, i; by_key && (i = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        ++*locks_key_change_counter(k, &argv[i]);
    for (uint32_t v = all ? g->first : vshard; v <= (all ? g->last : vshard); v++) {
        k->changes[v]++;
        k->unkeyed[v] += !by_key;
        k->foreign[v] += !copied;
        if (k->quiet_ns[v] != LOCKS_WRITTEN)
            list_push(&k->written, v);
        k->quiet_ns[v] = LOCKS_WRITTEN;
    }
}

void txn_apply_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                     const entry_time *when, nd_reply *reply)
{
    bump_change_counters(e, row, vshard, argv, argc);
    if (__builtin_expect(row == e->expire_row || row == e->hexpire_row, 0))
        e->locks->swept_ms[vshard] = when->now_ms;
    if (__builtin_expect(is_mirror_command(e, row), 0)) {
        mirror_apply(e, row, vshard, argv, reply);
        return;
    }
    bool tells = e->notify->classes && !nd_reply_is_unheard(reply);
    bool followed = changes_are_tracked(e);
    if (__builtin_expect(!followed && !tells, 1)) {
        run(e, row, vshard, argv, argc, when, reply);
        return;
    }
    uint64_t before = nd_store_hash(e->store, vshard);
    const uint64_t writes_before = nd_store_change_count(e->store);
    size_t begun = reply->len;
    unchanged rows;
    if (followed)
        changes_before_write(e, row, vshard, argv, argc, when->now_ms, &rows);
    if (tells)
        notify_before_write(e, row, vshard, argv, argc, when->now_ms);
    run(e, row, vshard, argv, argc, when, reply);
    bool changed = nd_store_hash(e->store, vshard) != before;
    if (changed && followed)
        changes_report_write(e, row, vshard, argv, argc, when->now_ms, &rows);
    else if (e->watched->n && nd_store_change_count(e->store) != writes_before)
        changes_report_equal_write(e, row, argv, argc);
    if (tells && reply->len > begun) /* there is no reply if the store failed */
        notify_after_write(e, row, vshard, argv, argc, when->now_ms, reply->buf + begun, changed);
}

void refuse_skipped_proposal(nd_engine *e, group *g, const batch *b, nd_reply *reply)
{
    nd_reply_error(reply, e->texts[ND_TEXT_UNKNOWN]);
    if (g->leads && g->term == b->term)
        g->stopped_at = b->index;
}
