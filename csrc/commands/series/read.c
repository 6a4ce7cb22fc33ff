/* read.c: samples of a series in order of time (series.h). */
#include "commands/series/cold.h"

#define AHEAD_PARTS 64 /* parts to prefetch after a cache miss */

/* ---- blocks ---- */

void series_blocks_begin(series_blocks *b, series *s, uint64_t rank, uint64_t n, bool back)
{
    b->s = s;
    b->from = 0;
    b->to = INT64_MAX;
    b->part = NULL;
    b->n = b->ahead = 0;
    b->edge = b->known.known = false;
    nd_walker_begin(&b->w, &s->h, ND_TREE_MAIN, rank, n, back);
}

/* Takes the wanted sample from an archived part's reference, which stores the part's first and last sample. */
static sample sample_from_reference(const series_blocks *b, int64_t begin, const cold_ref *r)
{
    const sample x = b->w.back ? (sample){r->last, r->last_v, true} : (sample){begin, r->first_v, true};
    return b->edge && x.ts >= b->from && x.ts <= b->to ? x : (sample){0};
}

/* Opens the part of a reference. Returns false if it is skipped. */
static bool open_archived_part(series_blocks *b, const nd_elem *e)
{
    const int64_t begin = series_block_begin(e);
    const cold_ref r = cold_ref_decode(e->val.ptr, e->val.len);
    if (r.last < b->from || begin > b->to)
        return false;
    b->known = sample_from_reference(b, begin, &r);
    if (b->known.known)
        return true;
    b->part = series_cached_part(b->s, begin, &r);
    if (!b->part) {
        b->ahead++;
        return false;
    }
    const uint32_t n = cold_part_find_block_offsets(b->part, r.bytes, b->at);
    b->i = b->w.back && n ? n - 1 : 0;
    b->n = n;
    return true;
}

bool series_blocks_next(series_blocks *b, int64_t *begin, nd_arg *block)
{
    nd_elem e;
    while (!b->n) {
        if (b->ahead == AHEAD_PARTS || !nd_walker_next(&b->w, &e))
            return false;
        if (!series_is_archive_ref(&e)) {
            *begin = series_block_begin(&e);
            *block = e.val;
            return true;
        }
        if (open_archived_part(b, &e) && b->known.known)
            return false;
    }
    *block = cold_part_block(b->part, b->at[b->i], begin);
    b->i += b->w.back ? -1u : 1u;
    b->n--;
    return true;
}

/* ---- samples ---- */

void series_read(series_reader *r, series *s, int64_t from, int64_t to, bool back)
{
    uint64_t first = 0, n = 0;
    r->newest.known = false;
    r->from = from;
    r->to = to;
    r->at = r->n = 0;
    if (s->h.exists && from <= to && nd_coll_count(&s->h) > 1) {
        const uint64_t end = series_block_rank_at_time(s, to);
        first = series_block_rank_at_time(s, from);
        first = first ? first : 1;
        n = end >= first ? end - first + 1 : 0;
        first = back && n ? end : first;
    }
    series_blocks_begin(&r->b, s, first, n, back);
    r->b.from = from;
    r->b.to = to;
}

/* Yields a single sample that is in no block. */
static bool yield_single_sample(series_reader *r, sample *one)
{
    const sample x = *one;
    one->known = false;
    if (!x.known || x.ts < r->from || x.ts > r->to)
        return false;
    r->at = 0;
    r->n = 1;
    r->ts[0] = x.ts;
    r->v[0] = x.v;
    return true;
}

bool series_read_next(series_reader *r)
{
    int64_t begin;
    nd_arg block;
    if (r->b.w.back && yield_single_sample(r, &r->newest))
        return true;
    while (series_blocks_next(&r->b, &begin, &block)) {
        r->n = samples_read(begin, block.ptr, block.len, r->ts, r->v);
        r->at = 0;
        while (r->at < r->n && r->ts[r->at] < r->from)
            r->at++;
        while (r->n > r->at && r->ts[r->n - 1] > r->to)
            r->n--;
        if (r->at < r->n)
            return true;
    }
    return yield_single_sample(r, &r->b.known) || yield_single_sample(r, &r->newest);
}

void series_read_end(series_reader *r) { series_blocks_end(&r->b); }

static sample first_sample_in_range(series *s, int64_t from, int64_t to, bool back)
{
    series_reader r;
    sample x = {.known = false};
    series_read(&r, s, from, to, back);
    r.b.edge = true;
    if (series_read_next(&r))
        x = (sample){r.ts[back ? r.n - 1 : r.at], r.v[back ? r.n - 1 : r.at], true};
    series_read_end(&r);
    return x;
}

sample series_at_or_before(series *s, int64_t ts) { return first_sample_in_range(s, 0, ts, true); }

sample series_at_or_after(series *s, int64_t ts) { return first_sample_in_range(s, ts, INT64_MAX, false); }
