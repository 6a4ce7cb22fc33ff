/* outline.c: see outline.h. */
#include "commands/rdb/outline.h"

#include "commands/cmd_util.h"
#include "store/sparse.h"

#define END_LEAVES 2 /* so that a pop that empties or merges a leaf finds the next */
#define SENT_MAX 32
#define WHOLE_BYTES 32 /* a string that may be an integer is always sent whole, for OBJECT ENCODING */

void page_record_add(nd_reply *to, uint64_t page, const nd_row *row)
{
    const uint32_t len = row ? row->len : PAGE_LEFT_OUT;
    nd_reply_raw(to, &page, sizeof page);
    nd_reply_raw(to, &len, sizeof len);
    if (row)
        nd_reply_raw(to, row->val, row->len);
}

static int deduct_page_from_budget(void *ctx, const nd_page_id *id, const nd_row *row)
{
    int64_t *room = ctx;
    (void)id;
    *room -= row ? row->len : 0;
    return row && *room >= 0;
}

/* Estimates the size of the pages from the last element. A result of at most bytes_max is exact. */
static uint64_t estimate_size(nd_coll *h, uint32_t bytes_max)
{
    nd_place last;
    const uint64_t count = nd_coll_count(h) * (h->height[1] ? 2 : 1);
    const uint64_t estimate = nd_coll_last(h, ND_TREE_MAIN, &last) ? count * last.elem.size : 0;
    if (estimate > bytes_max)
        return estimate;
    int64_t room = bytes_max;
    nd_store_set_page_hook(h->store, deduct_page_from_budget, &room);
    nd_coll_visit(h);
    nd_store_set_page_hook(h->store, NULL, NULL);
    return (uint64_t)(bytes_max - room);
}

typedef struct sender {
    nd_reply *to;
    uint32_t room, n;
    uint64_t sent[SENT_MAX];
} sender;

static int add_page_to_reply(void *ctx, const nd_page_id *id, const nd_row *row)
{
    sender *s = ctx;
    for (uint32_t i = 0; row && i < s->n; i++)
        if (s->sent[i] == id->page)
            return 1;
    if (!row || row->len > s->room || s->n == SENT_MAX)
        return 0;
    page_record_add(s->to, id->page, row);
    s->sent[s->n++] = id->page;
    s->room -= row->len;
    return 1;
}

bool reply_outline_if_large_row(nd_cmd *c, uint32_t bytes_max)
{
    nd_row row;
    if (cmd_lookup_no_touch(c, &c->argv[1], &row) != 1 || !nd_sparse_supports_type(row.type) || row.len <= bytes_max ||
        row.len <= WHOLE_BYTES)
        return false;
    nd_reply_raw(c->reply, (const uint8_t[3]){OUTLINE_MARK, row.type, 0}, 3);
    const uint64_t len = row.len;
    nd_reply_raw(c->reply, &len, 8);
    return true;
}

bool reply_outline_if_large_collection(nd_cmd *c, uint32_t bytes_max)
{
    nd_coll h;
    nd_row row;
    const nd_arg *key = &c->argv[1];
    /* The pages of a series in object storage do not hold all its samples. */
    if (!nd_coll_open_paged(&h, c->store, c->vshard, key, &c->fatal) || h.type == ND_TYPE_COLD)
        return false;
    const uint64_t size = estimate_size(&h, bytes_max);
    if (c->fatal)
        return true;
    if (size <= bytes_max || cmd_lookup_no_touch(c, key, &row) != 1)
        return false;
    const uint8_t head[3] = {OUTLINE_MARK, row.type, (uint8_t)row.len};
    nd_reply_raw(c->reply, head, sizeof head);
    nd_reply_raw(c->reply, &size, sizeof size);
    nd_reply_raw(c->reply, row.val, row.len);
    sender s = {.to = c->reply, .room = bytes_max};
    nd_store_set_page_hook(c->store, add_page_to_reply, &s);
    nd_coll_visit_outer_leaves(&h, END_LEAVES);
    nd_store_set_page_hook(c->store, NULL, NULL);
    return true;
}
