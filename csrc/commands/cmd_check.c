/* cmd_check.c: see cmd_check.h. */
#include "commands/cmd_check.h"

#include "commands/series/index.h"
#include "commands/series/outbox.h"
#include "store/expiry.h"
#include "store/rowhash.h"
#include "store/staged.h"

#define BATCH_ROWS 256
#define STEP_PAGES 1000

static_assert(sizeof((nd_finding *)0)->key == ND_KEY_BYTES_MAX, "a finding holds any key");

/* Opens the collection whatever its type and expiry; returns false if the key holds none. */
static bool open_any_collection(nd_cmd *c, uint32_t part, const nd_arg *key, nd_coll *h)
{
    nd_row row;
    const nd_arg *name = part == ND_CHECK_INDEX    ? &series_index_name
                         : part == ND_CHECK_OUTBOX ? &series_outbox_name
                                                   : key;
    const uint8_t space = part == ND_CHECK_KEYS ? ND_TYPE_STRING : ND_TYPE_PAGE;
    const int found = nd_store_find(c->store, c->vshard, space, name, &(nd_spot){0}, &row);
    if (found < 0)
        cmd_record_store_error(c, found);
    return found == 1 && cmd_is_collection(row.type) && !nd_row_is_staging(&row) &&
           nd_coll_open(h, c->store, c->vshard, name, row.type, INT64_MIN, (nd_origin){0}, &c->fatal) == 1;
}

/* Versions up to apply level 7 could give a series and the index of series the same pages. The tree is then well-formed, but
 * its first element belongs to the other one. */
static uint32_t check_first_element(nd_coll *h)
{
    nd_place p;
    series_meta meta;
    series_extra extra;
    if (h->type != ND_TYPE_PAGE && !cmd_is_series(h->type))
        return 0;
    if (!nd_coll_at(h, ND_TREE_MAIN, 0, &p) || p.elem.key.len != 1)
        return ND_DAMAGE_PAGES;
    const nd_arg val = p.elem.val;
    if (h->type == ND_TYPE_PAGE)
        return val.len == 0 ? 0 : ND_DAMAGE_PAGES;
    if (val.len < sizeof meta)
        return ND_DAMAGE_PAGES;
    memcpy(&meta, val.ptr, sizeof meta);
    const bool whole = series_extra_read(&meta, val.ptr + sizeof meta, val.len - (uint32_t)sizeof meta, &extra);
    series_extra_free(&extra);
    return whole ? 0 : ND_DAMAGE_PAGES;
}

/* ---- the walk ---- */

/* Returns the damage in the next slice of one key. */
static uint32_t find_damage(nd_cmd *c, nd_check_cursor *at, const nd_arg *key, uint64_t *work)
{
    nd_coll h;
    const bool malformed = nd_key_is_malformed(key);
    if (malformed || !open_any_collection(c, at->part, key, &h)) {
        at->pages = 0;
        return malformed ? ND_DAMAGE_KEY : 0;
    }
    const uint32_t damage = nd_coll_check(&h, &at->pages, work);
    return at->pages == 0 && !damage ? check_first_element(&h) : damage;
}

/* Checks the next slice of one key; returns true with *out if it is damaged. */
static bool check_next_part_of_key(nd_cmd *c, nd_check_cursor *at, const nd_arg *key, uint64_t *work, nd_finding *out)
{
    out->damage = find_damage(c, at, key, work);
    if (!out->damage)
        return false;
    out->part = at->part;
    out->db = nd_db_of_key(key);
    out->prefix = nd_db_prefix_length(key->ptr, key->len);
    out->key_len = key->len;
    memcpy(out->key, key->ptr, key->len);
    return true;
}

static void collect_key_to_check(void *batch, const nd_arg *key, const nd_row *row)
{
    if (nd_key_is_malformed(key) || (cmd_is_collection(row->type) && !nd_coll_is_valid_inline_row(row))) {
        nd_reply_raw(batch, &key->len, sizeof key->len);
        nd_reply_raw(batch, key->ptr, key->len);
    }
}

static nd_arg key_at(const nd_reply *batch, size_t at)
{
    nd_arg key = {batch->buf + at + sizeof key.len, 0};
    memcpy(&key.len, batch->buf + at, sizeof key.len);
    return key;
}

static size_t next_key_offset(const nd_reply *batch, size_t at)
{
    return at + sizeof(uint32_t) + key_at(batch, at).len;
}

static uint64_t key_hash_at(const nd_reply *batch, size_t at)
{
    const nd_arg key = key_at(batch, at);
    return nd_rowhash_key(key.ptr, key.len) | 1;
}

/* Checks the next keys of the cursor's batch. The batch is read again for each step. If the cursor's key has gone
 * meanwhile, the whole batch is checked again. */
static bool check_keys(nd_cmd *c, nd_check_cursor *at, nd_finding *out)
{
    nd_reply batch;
    uint64_t next_rows = at->rows, work = 0;
    size_t i = 0;
    bool found = false;
    nd_reply_init(&batch);
    const int rc = nd_store_scan(c->store, c->vshard, &next_rows, BATCH_ROWS, INT64_MIN, collect_key_to_check, &batch);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    while (i < batch.len && key_hash_at(&batch, i) != at->key)
        i = next_key_offset(&batch, i);
    if (i == batch.len)
        i = at->pages = 0;
    while (i < batch.len && !found && work < STEP_PAGES && !c->fatal) {
        const nd_arg key = key_at(&batch, i);
        found = check_next_part_of_key(c, at, &key, &work, out);
        i = at->pages == 0 ? next_key_offset(&batch, i) : i;
    }
    if (i < batch.len)
        at->key = key_hash_at(&batch, i);
    else
        *at = (nd_check_cursor){.part = next_rows ? ND_CHECK_KEYS : ND_CHECK_INDEX, .rows = next_rows};
    nd_reply_free(&batch);
    return found;
}

static int verify_expiry_index_step(nd_store *s, uint32_t vshard, nd_check_cursor *at, nd_finding *out)
{
    nd_expiry_cursor next = {.in_index = at->pages, .ms = at->key, .hash = at->rows};
    const int found = nd_store_expiry_check(s, vshard, &next);
    const uint32_t part = next.in_index || next.hash ? ND_CHECK_EXPIRY : ND_CHECK_DONE;
    *at = (nd_check_cursor){.part = part, .rows = next.hash, .key = next.ms, .pages = next.in_index};
    out->damage = ND_DAMAGE_COUNTS;
    out->part = ND_CHECK_EXPIRY;
    out->db = out->prefix = out->key_len = 0;
    return found;
}

int nd_check_step(nd_store *s, uint32_t vshard, nd_check_cursor *at, nd_finding *out)
{
    nd_cmd c = {.store = s, .vshard = vshard};
    uint64_t work = 0;
    bool found = false;
    if (at->part == ND_CHECK_EXPIRY)
        return verify_expiry_index_step(s, vshard, at, out);
    if (at->part == ND_CHECK_KEYS) {
        found = check_keys(&c, at, out);
    } else if (at->part < ND_CHECK_DONE) {
        found = check_next_part_of_key(&c, at, &(nd_arg){(const uint8_t *)"", 0}, &work, out);
        at->part += at->pages == 0;
    }
    return c.fatal ? c.fatal : found;
}

/* ---- repair ---- */

/* Returns the damage that remains. */
static uint32_t repair_collection(nd_cmd *c, uint32_t part, const nd_arg *key)
{
    nd_coll h;
    c->guard = NULL;
    if (!open_any_collection(c, part, key, &h))
        return 0;
    uint32_t left = nd_coll_repair(&h, ND_DAMAGE_COUNTS | ND_DAMAGE_MEMBERS) & ND_DAMAGE_PAGES;
    if (!left && open_any_collection(c, part, key, &h))
        left = check_first_element(&h);
    if (!left || part != ND_CHECK_INDEX)
        return left;
    series_index_rebuild(c);
    return 0;
}

/* nd.repair part key: repairs one collection as each replica has it, and replies with the damage that remains. */
static void cmd_nd_repair(nd_cmd *c)
{
    const uint32_t part = (uint32_t)cmd_arg_in_range(c, 1, ND_CHECK_KEYS, ND_CHECK_OUTBOX, ERR_SYNTAX);
    if (!cmd_stopped(c))
        cmd_reply_int(c, repair_collection(c, part, cmd_arg(c, 2)));
}

static void purge_key(nd_cmd *c, const nd_arg *key)
{
    c->guard = NULL;
    series_index_remove(c, key);
    if (!c->fatal)
        cmd_del(c, key);
}

/* nd.purge key: deletes a malformed key from the command's vShard, which need not be the vShard of its name. */
static void cmd_nd_purge(nd_cmd *c)
{
    if (nd_key_is_malformed(cmd_arg(c, 1)))
        purge_key(c, cmd_arg(c, 1));
    cmd_reply_ok(c);
}

int nd_check_repair(nd_store *s, uint32_t vshard, uint32_t part, const uint8_t *key, uint32_t key_len, uint64_t stamp)
{
    nd_reply none = {.discard = true};
    nd_cmd c = {.store = s, .vshard = vshard, .stamp = stamp, .reply = &none};
    const nd_arg name = {key, key_len};
    if (part == ND_CHECK_EXPIRY)
        return nd_store_expiry_rebuild(s, vshard);
    if (nd_key_is_malformed(&name))
        purge_key(&c, &name);
    const uint32_t left = repair_collection(&c, part, &name);
    return c.fatal ? c.fatal : (int)left;
}

void cmd_nd_resume(nd_cmd *c) { nd_reply_simple(c->reply, "OK"); }

const nd_cmd_reg nd_cmds_check[] = {
    {"nd_repair", cmd_nd_repair}, {"nd_purge", cmd_nd_purge}, {"nd_resume", cmd_nd_resume}, {NULL, NULL}};
