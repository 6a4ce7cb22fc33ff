/* write_check.c: see write_check.h. */
#include "store/write_check.h"

#include "store/lmdb_pages.h"
#include "store/trap.h"

#define BRANCH_CHILDREN_MIN 2
#define CURSOR_POSITIONED 1

/* The layout of a cursor in LMDB 0.9, which has no function that tells a cursor's pages. */
typedef struct cursor_path {
    const void *other_cursors[3];
    const MDB_txn *txn;
    MDB_dbi dbi;
    const table_record *table;
    const void *table_state[2];
    uint16_t depth, leaf_level;
    uint32_t flags;
    const page_head *pages[TREE_DEPTH_MAX]; /* from the root down */
    uint16_t indexes[TREE_DEPTH_MAX];       /* of the cursor's node in each page */
} cursor_path;

typedef struct write_check {
    MDB_cursor *cursor;
    MDB_cursor *probe; /* visits the neighbouring pages; opened when it is first needed */
    MDB_val key;
    uint32_t page_bytes;
} write_check;

/* Returns NULL if the table is empty, or the library has another layout. Its writes are then only trapped. */
static const cursor_path *path_of(MDB_cursor *cursor)
{
    const cursor_path *path = (const cursor_path *)cursor;
    const bool matches = path->txn == mdb_cursor_txn(cursor) && path->dbi == mdb_cursor_dbi(cursor) &&
                         (path->flags & CURSOR_POSITIONED) && path->depth <= TREE_DEPTH_MAX &&
                         path->depth == path->leaf_level + 1;
    return matches ? path : NULL;
}

static page_node node_at_cursor(const cursor_path *path, uint32_t page_bytes, uint32_t level)
{
    return page_node_at(path->pages[level], page_bytes, path->indexes[level]);
}

/* Returns the space that the node takes in its page, without its offset. */
static uint64_t node_bytes(const node_head *node, uint16_t kind)
{
    uint64_t bytes = sizeof *node + node->key_bytes;
    if (kind == PAGE_LEAF)
        bytes += node->flags & NODE_OVERFLOW ? sizeof(uint64_t) : node->size;
    return bytes + bytes % 2;
}

static bool is_page_intact(const page_head *page, uint32_t page_bytes, uint16_t kind)
{
    const uint32_t count = page_node_count(page, page_bytes, kind);
    if (page->flags != kind || count == 0 || page->offsets_end > page->nodes_begin)
        return false;
    uint64_t total_bytes = 0;
    for (uint32_t i = 0; i < count; i++) {
        const uint32_t offset = page_node_offset(page, i);
        node_head node;
        if (offset < page->nodes_begin || offset % 2 || offset + sizeof node > page_bytes)
            return false;
        memcpy(&node, (const uint8_t *)page + offset, sizeof node);
        const uint64_t bytes = node_bytes(&node, kind);
        const bool needs_key = kind == PAGE_LEAF || i > 0;
        if (offset + bytes > page_bytes || (needs_key && node.key_bytes == 0) ||
            (kind == PAGE_LEAF && (node.flags & ~NODE_OVERFLOW)))
            return false;
        total_bytes += bytes;
    }
    return page->nodes_begin + total_bytes == page_bytes; /* LMDB leaves no gaps between nodes */
}

/* LMDB frees a page by the number in its header, so that must be the one that its parent has. */
static int verify_path(const cursor_path *path, uint32_t page_bytes)
{
    for (uint32_t level = 0; level < path->depth; level++) {
        const page_head *page = path->pages[level];
        const uint16_t kind = level == path->leaf_level ? PAGE_LEAF : PAGE_BRANCH;
        if (page->flags == (kind | PAGE_DIRTY))
            continue;
        const uint64_t number = level == 0 ? path->table->root : node_at_cursor(path, page_bytes, level - 1).page;
        if (page->number != number || !is_page_intact(page, page_bytes, kind))
            return MDB_CORRUPTED;
    }
    return 0;
}

static bool has_page_header(const page_head *page, uint64_t number)
{
    const bool has_kind = page->flags == PAGE_BRANCH || page->flags == PAGE_LEAF || page->flags == PAGE_OVERFLOW;
    return page->number == number && has_kind;
}

/* LMDB frees the pages of a replaced value by the number and the count in their header. A value that was overwritten
 * within one transaction may have more pages than it needs, but none of them has a header of its own. */
static int verify_overflow_pages(const write_check *check, const cursor_path *path)
{
    const page_node node = node_at_cursor(path, check->page_bytes, path->leaf_level);
    if (!(node.head.flags & NODE_OVERFLOW))
        return 0;
    MDB_val key, value;
    const int rc = mdb_cursor_get(check->cursor, &key, &value, MDB_GET_CURRENT);
    if (rc != 0)
        return rc;
    const uint8_t *first = (const uint8_t *)value.mv_data - sizeof(overflow_head);
    const overflow_head *head = (const overflow_head *)first;
    if (head->flags == (PAGE_OVERFLOW | PAGE_DIRTY))
        return 0;
    const uint64_t needed = (sizeof *head + value.mv_size + check->page_bytes - 1) / check->page_bytes;
    if (head->flags != PAGE_OVERFLOW || head->number != node.page || head->pages < needed)
        return MDB_CORRUPTED;
    for (uint64_t i = needed; i < head->pages; i++)
        if (has_page_header((const page_head *)(first + i * check->page_bytes), head->number + i))
            return MDB_CORRUPTED;
    return 0;
}

static int move_probe_and_verify(const write_check *check, MDB_val key, MDB_cursor_op op)
{
    MDB_val value;
    const cursor_path *path = mdb_cursor_get(check->probe, &key, &value, op) == 0 ? path_of(check->probe) : NULL;
    return path ? verify_path(path, check->page_bytes) : MDB_CORRUPTED;
}

/* Verifies the neighbour of the cursor's page at this level: the left one, or the right one of a first child. The rows
 * on the two sides of their separator lie under the two pages. */
static int verify_neighbour(write_check *check, const cursor_path *path, uint32_t level)
{
    const page_head *parent = path->pages[level - 1];
    const uint32_t right_index = path->indexes[level - 1] ? path->indexes[level - 1] : 1;
    if (right_index >= page_node_count(parent, check->page_bytes, PAGE_BRANCH))
        return MDB_CORRUPTED;
    const MDB_val separator = page_node_at(parent, check->page_bytes, right_index).key;
    int rc = check->probe ? 0 : mdb_cursor_open(mdb_cursor_txn(check->cursor), path->dbi, &check->probe);
    if (rc == 0)
        rc = move_probe_and_verify(check, separator, MDB_SET_RANGE);
    return rc == 0 ? move_probe_and_verify(check, separator, MDB_PREV) : rc;
}

static bool deletion_leaves_leaf_underfull(const cursor_path *path, uint32_t page_bytes)
{
    const page_head *leaf = path->pages[path->leaf_level];
    const node_head node = node_at_cursor(path, page_bytes, path->leaf_level).head;
    const uint64_t capacity_bytes = page_bytes - sizeof *leaf;
    const uint64_t free_bytes = leaf->nodes_begin - leaf->offsets_end + sizeof(uint16_t) + node_bytes(&node, PAGE_LEAF);
    return 4 * free_bytes > 3 * capacity_bytes;
}

static int check_deletion_untrapped(void *arg)
{
    write_check *check = arg;
    const cursor_path *path = path_of(check->cursor);
    if (!path)
        return 0;
    int rc = verify_path(path, check->page_bytes);
    if (rc == 0)
        rc = verify_overflow_pages(check, path);
    bool may_underflow = rc == 0 && deletion_leaves_leaf_underfull(path, check->page_bytes);
    for (uint32_t level = path->leaf_level; rc == 0 && may_underflow && level > 0; level--) {
        rc = verify_neighbour(check, path, level);
        may_underflow = page_node_count(path->pages[level - 1], check->page_bytes, PAGE_BRANCH) <= BRANCH_CHILDREN_MIN;
    }
    return rc;
}

static int check_put_untrapped(void *arg)
{
    write_check *check = arg;
    int rc = mdb_cursor_get(check->cursor, &check->key, NULL, MDB_SET);
    const bool replaces = rc == 0;
    if (rc != 0 && rc != MDB_NOTFOUND)
        return rc;
    const cursor_path *path = path_of(check->cursor);
    if (!path)
        return 0;
    rc = verify_path(path, check->page_bytes);
    return rc == 0 && replaces ? verify_overflow_pages(check, path) : rc;
}

static int check_walked_row_untrapped(void *arg)
{
    write_check *check = arg;
    const cursor_path *path = path_of(check->cursor);
    if (!path)
        return 0;
    const int rc = path->indexes[path->leaf_level] == 0 ? verify_path(path, check->page_bytes) : 0;
    return rc == 0 ? verify_overflow_pages(check, path) : rc;
}

static int run_check(int (*check_untrapped)(void *), write_check *check)
{
    MDB_stat stat;
    int rc = mdb_env_stat(mdb_txn_env(mdb_cursor_txn(check->cursor)), &stat);
    if (rc != 0)
        return rc;
    check->page_bytes = stat.ms_psize;
    rc = nd_call_trapping_faults(check_untrapped, check);
    if (check->probe)
        mdb_cursor_close(check->probe);
    return rc;
}

int nd_check_put(MDB_cursor *cursor, const MDB_val *key)
{
    return run_check(check_put_untrapped, &(write_check){.cursor = cursor, .key = *key});
}

int nd_check_deletion(MDB_cursor *cursor)
{
    return run_check(check_deletion_untrapped, &(write_check){.cursor = cursor});
}

int nd_check_walked_row(MDB_cursor *cursor)
{
    return run_check(check_walked_row_untrapped, &(write_check){.cursor = cursor});
}

bool nd_write_check_knows_layout(MDB_cursor *cursor) { return path_of(cursor) != NULL; }
