/* check.c: see check.h.
 *
 * A slice covers the leaves below a few of the lowest branches, and all branches above those. The lowest branches are taken in
 * the order of their page numbers, which stay the same while elements come and go.
 */
#include "store/check.h"

#include "store/tree.h"

#define SLICE_BRANCHES 8
#define TREE_SHIFT 56 /* a cursor holds the tree above this bit, and the last branch checked below it */
#define SCORE_BYTES 8
#define NOT_COUNTED UINT64_MAX

typedef struct visit {
    nd_coll *h;
    uint8_t tree;
    bool repairs;                  /* wrong counts are rewritten */
    bool compares;                 /* the members of a sorted set are looked up in its main tree */
    uint64_t after, until;         /* the lowest branches with numbers in (after, until] are entered */
    uint64_t next[SLICE_BRANCHES]; /* the lowest branch page numbers above `until`, ascending */
    uint32_t next_n;
    uint32_t found;
    uint64_t work;
} visit;

/* ---- the bytes of a page ---- */

/* Reads a length as decode_length does; returns false if it reaches beyond `end`. */
static bool read_length(const uint8_t **p, const uint8_t *end, uint64_t *len)
{
    if (*p >= end || end - *p < (**p < 254 ? 1 : **p == 254 ? 3 : 5))
        return false;
    *len = decode_length(p);
    return true;
}

/* Returns the number of elements in the bytes, or NOT_COUNTED if they are malformed. */
static uint64_t count_elements(const uint8_t *p, const uint8_t *end, uint8_t type, uint8_t tree)
{
    uint64_t n = 0;
    for (; p < end; n++) {
        uint64_t key, val = 0;
        if (!read_length(&p, end, &key) || (tree_stores_values(type, tree) && !read_length(&p, end, &val)) ||
            key + val > (uint64_t)(end - p))
            return NOT_COUNTED;
        if (type == ND_TYPE_ZSET && (tree == ND_TREE_MAIN ? key < SCORE_BYTES : val != SCORE_BYTES))
            return NOT_COUNTED;
        p += key + val;
    }
    return n;
}

static bool is_valid_branch(const uint8_t *p, const uint8_t *end)
{
    do {
        uint64_t separator;
        if (end - p <= ENTRY_HEAD)
            return false;
        p += ENTRY_HEAD;
        if (!read_length(&p, end, &separator) || separator > (uint64_t)(end - p))
            return false;
        p += separator;
    } while (p < end);
    return true;
}

bool nd_coll_is_valid_inline_row(const nd_row *row)
{
    return row->len >= ROW_HEADER && row->val[0] == 0 &&
           count_elements(row->val + ROW_HEADER, row->val + row->len, row->type, ND_TREE_MAIN) ==
               (uint64_t)(row->val[1] | row->val[2] << 8);
}

/* ---- sorted sets ---- */

/* Returns true if the main tree has the member with this score. */
static bool is_in_score_tree(nd_coll *h, const nd_elem *member)
{
    nd_place p;
    uint8_t *key = malloc(SCORE_BYTES + (size_t)member->key.len);
    ND_ASSERT(key);
    memcpy(key, member->val.ptr, SCORE_BYTES);
    memcpy(key + SCORE_BYTES, member->key.ptr, member->key.len);
    const bool found =
        h->height[ND_TREE_MAIN] > 0 && nd_coll_find(h, ND_TREE_MAIN, &(nd_arg){key, SCORE_BYTES + member->key.len}, &p);
    free(key);
    return found;
}

static uint64_t count_tree_elements(nd_coll *h, uint8_t tree)
{
    nd_row root;
    const bool there = h->height[tree] > 0 && node_read(h, &(nd_step){.page = h->root[tree]}, &root);
    return there ? branch_element_count(&root) : 0;
}

/* Both walks run backwards, so that removing an element does not change the ranks that are yet to come. */
static void remove_unranked_members(nd_coll *h)
{
    nd_walker w;
    nd_elem e;
    nd_place p;
    const uint64_t n = count_tree_elements(h, ND_TREE_MEMBERS);
    nd_walker_begin(&w, h, ND_TREE_MEMBERS, n - 1, n, true);
    while (nd_walker_next(&w, &e))
        if (!is_in_score_tree(h, &e) && nd_coll_find(h, ND_TREE_MEMBERS, &e.key, &p))
            nd_coll_remove(h, &p, 1);
    nd_walker_end(&w);
}

static void create_member_tree(nd_coll *h, const nd_arg *member, const nd_arg *score)
{
    const uint32_t size = elem_size(member, score, true);
    uint8_t *bytes = malloc(size);
    ND_ASSERT(bytes);
    elem_put(bytes, member, score, true);
    tree_build(h, ND_TREE_MEMBERS, &(nd_arg){bytes, size}, 1);
    root_row_write(h);
    free(bytes);
}

/* Adds the members that only the score tree has to the member tree. A member with two scores keeps the one in the
 * member tree, or else the higher one. */
static void add_missing_members(nd_coll *h)
{
    nd_walker w;
    nd_elem e;
    nd_place p;
    const uint64_t n = count_tree_elements(h, ND_TREE_MAIN);
    nd_walker_begin(&w, h, ND_TREE_MAIN, n - 1, n, true);
    while (nd_walker_next(&w, &e)) {
        const nd_arg score = {e.key.ptr, SCORE_BYTES}, member = {e.key.ptr + SCORE_BYTES, e.key.len - SCORE_BYTES};
        if (h->height[ND_TREE_MEMBERS] == 0)
            create_member_tree(h, &member, &score);
        else if (!nd_coll_find(h, ND_TREE_MEMBERS, &member, &p))
            nd_coll_put(h, &p, &member, &score);
        else if (!nd_bytes_equal(&p.elem.val, &score) && nd_coll_find(h, ND_TREE_MAIN, &e.key, &p))
            nd_coll_remove(h, &p, 1);
    }
    nd_walker_end(&w);
}

/* ---- the walk ---- */

static uint64_t report_bad_page(visit *v)
{
    v->found |= ND_DAMAGE_PAGES;
    return NOT_COUNTED;
}

static void remember_next_branch(visit *v, uint64_t page)
{
    uint32_t at = v->next_n < SLICE_BRANCHES ? v->next_n++ : SLICE_BRANCHES;
    for (; at > 0 && v->next[at - 1] > page; at--)
        if (at < SLICE_BRANCHES)
            v->next[at] = v->next[at - 1];
    if (at < SLICE_BRANCHES)
        v->next[at] = page;
}

static uint64_t visit_leaf(visit *v, const uint8_t *leaf, uint32_t len)
{
    const uint64_t n = count_elements(leaf, leaf + len, v->h->type, v->tree);
    if (n == NOT_COUNTED)
        return report_bad_page(v);
    for (uint32_t at = 0; v->compares && at < len; v->work++) {
        const nd_elem member = elem_get(leaf + at, true);
        v->found |= is_in_score_tree(v->h, &member) ? 0 : ND_DAMAGE_MEMBERS;
        at += member.size;
    }
    return n;
}

static uint64_t visit_page(visit *v, uint64_t page, uint32_t height);

static uint64_t visit_branch(visit *v, uint64_t page, uint32_t height, uint8_t *branch, uint32_t len)
{
    uint64_t sum = 0;
    bool wrong = false;
    if (!is_valid_branch(branch, branch + len))
        return report_bad_page(v);
    for (uint32_t at = 0; at < len;) {
        const nd_entry e = entry_get(branch + at);
        const uint64_t below = visit_page(v, e.page, height - 1);
        const uint32_t count = below == NOT_COUNTED ? e.count : (uint32_t)below;
        if (v->found & ND_DAMAGE_PAGES)
            return NOT_COUNTED;
        wrong |= count != e.count;
        memcpy(branch + at + 6, &count, 4);
        sum += count;
        at += e.size;
    }
    v->found |= wrong ? ND_DAMAGE_COUNTS : 0;
    if (wrong && v->repairs)
        page_write(v->h, page, branch, len);
    return sum;
}

/* Returns the number of elements below the page, or NOT_COUNTED if it is outside the slice or broken. */
static uint64_t visit_page(visit *v, uint64_t page, uint32_t height)
{
    nd_row row;
    if (height == 1 && page > v->until)
        remember_next_branch(v, page);
    if (height == 1 && (page <= v->after || page > v->until))
        return NOT_COUNTED;
    v->work++;
    if (!node_read(v->h, &(nd_step){.page = page}, &row))
        return report_bad_page(v);
    uint8_t *bytes = malloc((size_t)row.len + 1); /* reading other pages may evict this one */
    ND_ASSERT(bytes);
    memcpy(bytes, row.val, row.len);
    const uint64_t n = height == 0 ? visit_leaf(v, bytes, row.len) : visit_branch(v, page, height, bytes, row.len);
    free(bytes);
    return n;
}

/* Checks one tree. Either tree of a damaged sorted set may be empty. */
static void visit_tree(visit *v)
{
    const nd_coll *h = v->h;
    const uint32_t height = h->height[v->tree];
    v->compares = v->compares && h->type == ND_TYPE_ZSET && v->tree == ND_TREE_MEMBERS;
    if (height > ND_TREE_HEIGHT_MAX || (height == 0 && v->tree == ND_TREE_MAIN && h->type != ND_TYPE_ZSET))
        report_bad_page(v);
    else if (height > 0)
        visit_page(v, h->root[v->tree], height);
}

static uint32_t check_row(nd_coll *h)
{
    nd_row row;
    return node_read(h, &(nd_step){0}, &row) && nd_coll_is_valid_inline_row(&row) ? 0 : ND_DAMAGE_PAGES;
}

static uint32_t compare_zset_tree_sizes(nd_coll *h)
{
    const bool differ =
        h->type == ND_TYPE_ZSET && count_tree_elements(h, ND_TREE_MAIN) != count_tree_elements(h, ND_TREE_MEMBERS);
    return differ ? ND_DAMAGE_MEMBERS : 0;
}

uint32_t nd_coll_check(nd_coll *h, uint64_t *cursor, uint64_t *work)
{
    const uint8_t tree = *cursor >> TREE_SHIFT != 0;
    const uint64_t after = *cursor & (((uint64_t)1 << TREE_SHIFT) - 1);
    *cursor = 0;
    if (!h->paged)
        return check_row(h);
    visit plan = {.h = h, .tree = tree, .after = after, .until = after};
    visit_tree(&plan);
    visit v = {.h = h, .tree = tree, .compares = true, .after = after, .until = after};
    if (plan.next_n > 0) /* the member tree costs a lookup per member, so less of it is checked at a time */
        v.until = plan.next[tree == ND_TREE_MAIN ? plan.next_n - 1 : 0];
    visit_tree(&v);
    *work += plan.work + v.work;
    if (v.found & ND_DAMAGE_PAGES)
        return v.found;
    if (v.next_n > 0)
        *cursor = (uint64_t)tree << TREE_SHIFT | v.until;
    else if (tree == ND_TREE_MAIN && h->height[ND_TREE_MEMBERS] > 0)
        *cursor = (uint64_t)1 << TREE_SHIFT;
    else
        v.found |= compare_zset_tree_sizes(h);
    return v.found;
}

uint32_t nd_coll_repair(nd_coll *h, uint32_t kinds)
{
    uint32_t found = 0;
    const bool members = (kinds & ND_DAMAGE_MEMBERS) != 0;
    h->origin.guard = NULL;
    if (!h->paged)
        return check_row(h);
    for (uint8_t tree = 0; tree < 2 && !(found & ND_DAMAGE_PAGES); tree++) {
        visit v = {.h = h, .tree = tree, .repairs = true, .compares = members, .until = UINT64_MAX};
        visit_tree(&v);
        found |= v.found;
    }
    if (!members || (found & ND_DAMAGE_PAGES))
        return found;
    found |= compare_zset_tree_sizes(h);
    if (found & ND_DAMAGE_MEMBERS) {
        remove_unranked_members(h);
        add_missing_members(h);
    }
    return found;
}
