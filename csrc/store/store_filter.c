/* store_filter.c: the filters that spare the disk the search for absent keys, one per vShard. See store_impl.h.
 *
 * Invariant: a vShard's filter has every key that is on disk only. Keys enter it when they are evicted. A vShard without a filter
 * (after a start or an install) or with an overfull one gets a new one when the disk is searched in vain. The checkpoint thread
 * adds the keys of the slice to it, and the loop those that it evicts meanwhile. So a key is either evicted during the build, or
 * on disk for all of it. At a start, a vShard may also get the filter that a checkpoint has saved (filter_file.h).
 */
#include "store/filter_file.h"
#include "store/store_impl.h"

#define BITS_PER_KEY 16
#define BITS_PER_KEY_GOOD 10 /* a filter with this many bits per key is not rebuilt */
#define BITS_PER_KEY_MIN 2   /* a filter with fewer would not be worth its memory */
#define BUDGET_SHARE 4       /* filters are sized for 1/4 of the memory budget */
#define BUDGET_SHARE_MAX 3   /* oversized filters are dropped when all filters exceed 1/3 of the budget */
#define OVERSIZE_MAX 4       /* a filter is dropped anyway if it is so many times too large */

double nd_filter_bits_per_key(const nd_store *s)
{
    if (s->filters.is_disabled)
        return 0;
    uint64_t keys = 1;
    for (uint32_t i = 0; i < ND_VSHARDS; i++)
        keys += s->vs[i].keys.count;
    const double bits = (double)s->cfg.memory_bytes_max * 8 / BUDGET_SHARE / (double)keys;
    return bits < BITS_PER_KEY ? bits : BITS_PER_KEY;
}

uint64_t nd_filter_block_count(const nd_vs *v, double bits)
{
    return bits < BITS_PER_KEY_MIN ? 0 : 1 + (uint64_t)(bits * (double)v->keys.count) / ND_FILTER_BLOCK_BITS;
}

static nd_filter *filter_new(nd_store *s, uint64_t blocks)
{
    nd_filter *f = blocks ? nd_filter_new(blocks) : NULL;
    s->filters.bytes += f ? nd_filter_bytes(blocks) : 0;
    return f;
}

static void filter_free(nd_store *s, nd_filter *f)
{
    s->filters.bytes -= f ? nd_filter_bytes(f->blocks) : 0;
    free(f);
}

static void replace_vshard_filter(nd_store *s, nd_vs *v, nd_filter *f)
{
    s->filters.bytes_in_use -= v->filter ? nd_filter_bytes(v->filter->blocks) : 0;
    s->filters.bytes_in_use += f ? nd_filter_bytes(f->blocks) : 0;
    filter_free(s, v->filter);
    v->filter = f;
}

void nd_discard_vshard_filter(nd_store *s, nd_vs *v)
{
    replace_vshard_filter(s, v, NULL);
    v->filter_next = NULL; /* the running build frees this filter */
}

void nd_load_vshard_filter(nd_store *s, nd_vs *v, const nd_vshard_head *head)
{
    if (s->filters.is_disabled || nd_vs_is_pinned(s, v))
        return;
    nd_filter *saved = nd_filter_file_load(&s->io, (uint32_t)(v - s->vs), head);
    s->filters.bytes += saved ? nd_filter_bytes(saved->blocks) : 0;
    replace_vshard_filter(s, v, saved);
}

void nd_filter_add_evicted_key(nd_store *s, nd_vs *v, const nd_rec *r)
{
    if (!v->filter && nd_space_disk_only_rows(&v->keys) == 0)
        replace_vshard_filter(s, v, filter_new(s, nd_filter_block_count(v, nd_filter_bits_per_key(s))));
    const uint64_t place = nd_sip13(&s->io.sip, nd_rec_key(r), r->klen);
    if (v->filter)
        nd_filter_add(v->filter, place);
    if (v->filter_next)
        nd_filter_add(v->filter_next, place);
}

/* ---- builds ---- */

static void adopt_finished_filters(nd_store *s)
{
    const uint32_t done = atomic_load_explicit(&s->ckpt.builds_done, memory_order_acquire);
    for (; s->filters.builds_taken != done; s->filters.builds_taken++) {
        const nd_filter_build *b = &s->ckpt.builds[s->filters.builds_taken % ND_FILTER_BUILDS];
        nd_vs *v = &s->vs[b->vshard];
        const bool awaited = v->filter_next == b->filter;
        if (awaited)
            v->filter_next = NULL;
        if (awaited && nd_quarantine_if_damaged(&s->io, b->vshard, b->error) == 0) {
            replace_vshard_filter(s, v, b->filter);
            s->filters.builds++;
        } else {
            filter_free(s, b->filter);
        }
    }
}

/* Returns the size for a new filter with at least 25 % more bits per key, or 0 if none is needed or affordable. */
static uint64_t rebuilt_filter_block_count(const nd_store *s, const nd_vs *v)
{
    const double has = v->filter ? (double)v->filter->blocks * ND_FILTER_BLOCK_BITS / (double)(v->filter->keys + 1) : 0;
    if (has >= BITS_PER_KEY_GOOD)
        return 0;
    const double bits = nd_filter_bits_per_key(s);
    return bits >= 1.25 * has ? nd_filter_block_count(v, bits) : 0;
}

void nd_filter_on_absent_key_read(nd_store *s, nd_vs *v)
{
    s->filters.absent_reads++;
    adopt_finished_filters(s);
    if (v->filter_next || nd_vs_is_pinned(s, v) || nd_space_disk_only_rows(&v->keys) == 0 ||
        s->ckpt.builds_asked - s->filters.builds_taken == ND_FILTER_BUILDS)
        return;
    v->filter_next = filter_new(s, rebuilt_filter_block_count(s, v));
    if (v->filter_next)
        nd_ckpt_build_filter(
            &s->ckpt, &(nd_filter_build){.filter = v->filter_next, .vshard = (uint32_t)(v - s->vs), .slice = v->slice});
}

/* ---- housekeeping ---- */

static bool is_oversized(const nd_vs *v, double bits, uint64_t factor)
{
    return v->filter && v->filter->blocks > factor * nd_filter_block_count(v, bits);
}

void nd_filters_housekeep(nd_store *s)
{
    adopt_finished_filters(s);
    if (s->filters.bytes_in_use == 0)
        return;
    const double bits = nd_filter_bits_per_key(s);
    for (uint32_t i = 0; i < ND_VSHARDS; i++) {
        const bool too_much = s->filters.bytes_in_use > s->cfg.memory_bytes_max / BUDGET_SHARE_MAX;
        if (i > 0 && !too_much) /* one vShard per call, in turn */
            break;
        nd_vs *v = &s->vs[s->filters.next_vshard++ % ND_VSHARDS];
        if (is_oversized(v, bits, too_much ? 1 : OVERSIZE_MAX))
            replace_vshard_filter(s, v, NULL);
    }
}

void nd_filters_free(nd_store *s)
{
    for (; s->filters.builds_taken != s->ckpt.builds_asked; s->filters.builds_taken++)
        free(s->ckpt.builds[s->filters.builds_taken % ND_FILTER_BUILDS].filter);
    for (uint32_t i = 0; i < ND_VSHARDS; i++)
        free(s->vs[i].filter);
}
