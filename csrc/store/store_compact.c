/* store_compact.c: returns the memory of evicted rows to the system, by moving clean rows together.
 *
 * Eviction frees rows all over the slab, so hardly a chunk becomes empty. Without compaction, a worker would keep all
 * the memory that it has ever borrowed from the others.
 */
#include "store/store_impl.h"

uint64_t nd_store_fragmented_bytes(const nd_store *s) { return s->slab.bytes_allocated - s->slab.bytes_used; }

static void move_draining_rows(nd_store *s, nd_seg *seg)
{
    for (uint32_t i = 0; i < ND_SEG_SLOTS; i++) {
        nd_rec *old = nd_slot_rec(seg->slot[i]);
        if (!nd_slot_live(seg->slot[i]) || old->dirty != ND_REC_CLEAN || !nd_slab_is_draining(old, nd_rec_bytes(old)))
            continue;
        nd_rec *moved = nd_slab_alloc(&s->slab, nd_rec_bytes(old));
        if (!moved)
            return;
        memcpy(moved, old, nd_rec_bytes(old));
        nd_table_replace(&(nd_pos){seg, i, old}, moved);
        nd_rec_free(s, old);
        s->era++;
    }
}

bool nd_store_compact_step(nd_store *s, uint32_t rows_max)
{
    ND_ASSERT(!s->edit.vs && rows_max > 0);
    if (s->compact_space == 0 && s->compact_hash == 0)
        nd_slab_begin_drain(&s->slab);
    for (uint32_t rows = 0; rows < rows_max && s->compact_space < 2 * ND_VSHARDS; rows++) {
        nd_vs *v = &s->vs[s->compact_space / 2];
        const nd_space *space = s->compact_space % 2 ? &v->pages : &v->keys;
        uint64_t next = 0;
        nd_seg *seg = nd_vs_is_pinned(s, v) ? NULL : nd_table_segment(&space->table, s->compact_hash, &next);
        if (seg) {
            move_draining_rows(s, seg);
            rows += seg->live;
        }
        s->compact_hash = next;
        s->compact_space += next == 0;
    }
    if (s->compact_space < 2 * ND_VSHARDS)
        return true;
    s->compact_space = 0;
    nd_slab_end_drain(&s->slab);
    return false;
}
