/* store_damage.c: see damage.h. */
#include "store/store_impl.h"

int nd_store_use_checksums(nd_store *s) { return nd_lmdb_use_checksums(&s->io); }

bool nd_store_is_damaged(const nd_store *s, uint32_t vshard)
{
    return __builtin_expect(s->io.marks_n != 0, 0) && vshard < ND_VSHARDS && nd_is_quarantined(&s->io, vshard);
}

uint32_t nd_store_next_damaged(const nd_store *s, uint32_t from)
{
    for (uint32_t vshard = from; s->io.marks_n && vshard < ND_VSHARDS; vshard++)
        if (nd_is_quarantined(&s->io, vshard))
            return vshard;
    return ND_VSHARDS;
}

bool nd_store_file_damaged(const nd_store *s) { return nd_is_quarantined(&s->io, ND_MARK_FILE); }

bool nd_store_verifies_writes(const nd_store *s) { return s->io.verifies_writes; }

void nd_store_mark_damaged(nd_store *s, uint32_t vshard)
{
    ND_ASSERT(vshard < ND_VSHARDS);
    nd_quarantine_vshard(&s->io, vshard);
}

uint32_t nd_store_last_damaged(const nd_store *s) { return s->last_damaged; }

void nd_store_record_failed_write(nd_store *s, uint32_t vshard, const nd_arg *key)
{
    if (nd_store_is_damaged(s, vshard))
        nd_failed_writes_append(&s->io, vshard, key);
}

int nd_quarantine_if_read_damaged(nd_store *s, const nd_vs *v, int rc)
{
    if (!nd_lmdb_is_damage(rc))
        return rc;
    s->last_damaged = (uint32_t)(v - s->vs);
    return nd_quarantine_if_damaged(&s->io, s->last_damaged, rc);
}

/* ---- rows that checkpoints wrote to a mark's file ---- */

typedef struct spill_target {
    nd_store *s;
    nd_vs *v;
} spill_target;

static void adjust_resident_row_counts(nd_vs *v, const nd_rec *r, uint64_t sign)
{
    nd_key_space_for_type(v, r->type)->resident += nd_rec_live(r) ? sign : 0;
    v->resident_expiring += nd_rec_expiry_ms(r) ? sign : 0;
}

/* Adds a clean record, which the vShard's header already counts. */
static int load_spilled_row(void *ctx, uint32_t slice, const nd_disk_row *row)
{
    const spill_target *to = ctx;
    const uint8_t type = row->type ? row->type : slice & ND_SLICE_PAGES ? ND_TYPE_PAGE : ND_TYPE_STRING;
    nd_table *table = &nd_key_space_for_type(to->v, type)->table;
    nd_pos pos;
    nd_rec *r = nd_rec_new(to->s, &row->key, type, row->len, row->expire_ms);
    if (!r)
        return -ENOMEM;
    memcpy(nd_rec_val(r), row->val, row->len);
    r->flags |= row->type ? 0 : ND_REC_TOMB;
    r->state |= ND_REC_DISK;
    adjust_resident_row_counts(to->v, r, 1);
    nd_note_clean_row(to->s, to->v, type);
    if (!nd_table_find(table, row->hash, &row->key, &pos))
        return nd_table_insert(table, &to->s->slab, &to->s->io.sip, row->hash, r, &pos);
    nd_rec *older = pos.rec;
    nd_table_replace(&pos, r);
    adjust_resident_row_counts(to->v, older, (uint64_t)-1);
    nd_rec_free(to->s, older);
    return 0;
}

static int flag_rows_as_doubtful(nd_lmdb *io, nd_wtx *w, void *vshard)
{
    return nd_spill_mark_vshard_incomplete(io, w, *(const uint32_t *)vshard, ND_ROWS_DOUBTFUL);
}

int nd_load_quarantine(nd_store *s, uint32_t vshard)
{
    spill_target to = {s, &s->vs[vshard]};
    const nd_vshard_head head = {.slice = to.v->slice, .applied_index = to.v->applied_index};
    nd_quarantine state;
    int rc = nd_lmdb_read_begin(&s->io);
    if (rc < 0)
        return rc;
    rc = nd_lmdb_quarantine_get(&s->io, s->io.reader, vshard, &state);
    nd_lmdb_read_end(&s->io);
    if (rc == 1)
        nd_quarantine_vshard(&s->io, vshard);
    if (rc < 0 || !nd_is_quarantined(&s->io, vshard) ||
        (rc = nd_spill_read(&s->io, vshard, &head, load_spilled_row, &to)) < 0)
        return rc;
    const bool is_short = nd_spill_bytes(&s->io, vshard) < state.spilled_bytes; /* as in a restored backup */
    to.v->lacks_rows = state.flags || is_short;
    return is_short ? nd_lmdb_write(&s->io, 0, flag_rows_as_doubtful, &vshard) : 0;
}
