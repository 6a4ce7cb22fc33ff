/* readahead.c: see readahead.h. */
#define _GNU_SOURCE
#include "store/readahead.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/uio.h>
#include <unistd.h>

#include "store/lmdb_impl.h"
#include "store/lmdb_pages.h"

#define MAIN_TABLE 1          /* LMDB's table of tables */
#define REQUEST_BYTES 131072u /* the kernel reads no more than its readahead window for one call */
#define WINDOW_RUNS 16        /* runs of adjacent pages in flight; the log's appends may wait behind them */
#define WINDOW_BYTES (1u << 20)
#define VISITS_MAX 4096 /* damaged branches may form a cycle */

bool nd_thread_has_read_disk(long *reads)
{
    struct rusage usage;
    if (getrusage(RUSAGE_THREAD, &usage) != 0)
        return true;
    const long before = *reads;
    *reads = usage.ru_majflt + usage.ru_inblock; /* a requested page causes no major fault */
    return *reads != before;
}

void nd_request_file_bytes(int fd, uint64_t at, uint64_t bytes)
{
    for (const uint64_t end = at + bytes; at < end; at += REQUEST_BYTES)
        (void)posix_fadvise(fd, (off_t)at, end - at < REQUEST_BYTES ? (off_t)(end - at) : REQUEST_BYTES,
                            POSIX_FADV_WILLNEED);
}

/* ---- views ---- */

typedef struct view_call {
    MDB_txn *txn;
    MDB_val name;
    nd_table_view view;
} view_call;

/* LMDB does not tell where its map is. But the few tables' records lie at the end of one page, which begins with its number. */
static int read_view(void *arg)
{
    view_call *c = arg;
    MDB_env *env = mdb_txn_env(c->txn);
    MDB_val value;
    MDB_stat stat;
    MDB_envinfo info;
    table_record table;
    int fd;
    if (mdb_env_stat(env, &stat) || mdb_env_info(env, &info) || mdb_env_get_fd(env, &fd) ||
        mdb_get(c->txn, MAIN_TABLE, &c->name, &value) || value.mv_size != sizeof table)
        return -1;
    memcpy(&table, value.mv_data, sizeof table);
    const uintptr_t page = ((uintptr_t)value.mv_data | (ND_SMALL_PAGE_BYTES - 1)) + 1 - stat.ms_psize;
    const uint64_t number = ((const page_head *)page)->number, mapped = info.me_mapsize / stat.ms_psize;
    if (number > info.me_last_pgno || table.depth == 0 || table.depth > TREE_DEPTH_MAX)
        return -1;
    c->view = (nd_table_view){.map = (const uint8_t *)(page - number * stat.ms_psize),
                              .root = table.root,
                              .pages = table.branch_pages + table.leaf_pages + table.overflow_pages,
                              .branch_pages = table.branch_pages,
                              .file_pages = info.me_last_pgno < mapped ? info.me_last_pgno + 1 : mapped,
                              .depth = table.depth,
                              .page_bytes = stat.ms_psize,
                              .fd = fd};
    return 0;
}

nd_table_view nd_table_view_of(MDB_txn *txn, const char *table)
{
    view_call c = {.txn = txn, .name = {strlen(table), (void *)table}};
    return nd_call_trapping_faults(read_view, &c) == 0 ? c.view : (nd_table_view){0};
}

/* ---- pages ---- */

static const page_head *page_at(const nd_table_view *v, uint64_t number)
{
    return (const page_head *)(v->map + number * v->page_bytes);
}

/* Returns the last node whose key is not after `key`, or the first. */
static uint32_t find_node(const nd_table_view *v, const page_head *page, uint32_t count, const MDB_val *key)
{
    uint32_t low = 0;
    for (uint32_t high = count; high - low > 1;) {
        const uint32_t middle = (low + high) / 2;
        const page_node n = page_node_at(page, v->page_bytes, middle);
        *(key_order(&n.key, key) <= 0 ? &low : &high) = middle;
    }
    return low;
}

/* Stands in for mincore, which a system call filter may forbid. It requests the bytes first, because the trial read
 * would fetch only its own memory page. */
static bool request_and_try_read(int fd, uint64_t at, uint64_t bytes)
{
    uint8_t last;
    nd_request_file_bytes(fd, at, bytes);
    return preadv2(fd, &(struct iovec){&last, 1}, 1, (off_t)(at + bytes - 1), RWF_NOWAIT) >= 0 || errno != EAGAIN;
}

/* Bytes that cannot be examined count as cached, so that nobody waits for them. Only the first REQUEST_BYTES are examined. */
static bool is_cached(const nd_table_view *v, uint64_t at, uint64_t bytes)
{
    unsigned char cached[REQUEST_BYTES / ND_SMALL_PAGE_BYTES + 1];
    const uint64_t unit = (uint64_t)getpagesize(), length = at % unit + (bytes < REQUEST_BYTES ? bytes : REQUEST_BYTES);
    if (mincore((void *)(v->map + at - at % unit), length, cached) != 0)
        return request_and_try_read(v->fd, at, length - at % unit);
    for (uint64_t i = 0; i * unit < length; i++)
        if (!(cached[i] & 1))
            return false;
    return true;
}

/* ---- one key ---- */

typedef struct search {
    nd_table_view *view;
    const MDB_val *key;
} search;

static int request_path(void *arg)
{
    const search *s = arg;
    nd_table_view *v = s->view;
    uint64_t number = v->root;
    for (uint32_t level = 1; number < v->file_pages; level++) {
        uint64_t *requested = &v->requested[level % ND_REMEMBERED_LEVELS];
        if (*requested != number && (level == v->depth || (level > 1 && v->page_bytes > ND_SMALL_PAGE_BYTES)))
            nd_request_file_bytes(v->fd, number * v->page_bytes, v->page_bytes);
        *requested = number;
        const page_head *page = page_at(v, number);
        const uint32_t count = level < v->depth ? page_node_count(page, v->page_bytes, PAGE_BRANCH) : 0;
        if (count == 0)
            break;
        number = page_node_at(page, v->page_bytes, find_node(v, page, count, s->key)).page;
    }
    return 0;
}

void nd_request_leaf(nd_table_view *view, const MDB_val *key)
{
    if (view->map)
        (void)nd_call_trapping_faults(request_path, &(search){view, key});
}

/* ---- ranges ---- */

typedef struct range {
    const nd_table_view *view;
    const MDB_val *from;
    uint64_t rows_max, bytes_max;
    bool values;
    bool counts_cached;     /* cached pages take room in the window too */
    uint64_t rows, bytes;   /* of the cached leaves so far */
    uint32_t visits, steps; /* all pages seen; the leaves and large values among them */
    uint32_t window_runs;
    uint64_t window_bytes, window_end;
    uint64_t run_at, run_end; /* the bytes of the file that are to be requested together */
    uint64_t first_missing;
} range;

static bool is_range_full(const range *r)
{
    return r->rows >= r->rows_max || r->bytes >= r->bytes_max || r->window_runs >= WINDOW_RUNS ||
           r->window_bytes >= WINDOW_BYTES || r->visits >= VISITS_MAX;
}

/* Returns whether these bytes from a page's beginning are cached, and requests them otherwise. */
static bool need_bytes(range *r, uint64_t number, uint64_t bytes)
{
    const nd_table_view *v = r->view;
    r->visits++;
    if (number >= v->file_pages || bytes > (v->file_pages - number) * v->page_bytes)
        return false;
    const uint64_t at = number * v->page_bytes;
    const bool cached = is_cached(v, at, bytes);
    if (!cached || r->counts_cached) {
        r->window_runs += at != r->window_end;
        r->window_bytes += bytes;
        r->window_end = at + bytes;
    }
    if (cached)
        return true;
    if (at != r->run_end) {
        nd_request_file_bytes(v->fd, r->run_at, r->run_end - r->run_at);
        r->run_at = at;
    }
    r->run_end = at + bytes;
    r->first_missing = r->first_missing ? r->first_missing : number;
    return false;
}

static uint64_t overflow_bytes(const nd_table_view *v, uint64_t value_bytes)
{
    return (sizeof(page_head) + value_bytes + v->page_bytes - 1) / v->page_bytes * v->page_bytes;
}

static void visit_row(range *r, const page_node *n)
{
    r->rows++;
    r->bytes += r->rows > 1 ? n->head.size + n->head.key_bytes : 0; /* a walk may resume after its first row */
    if (n->page == 0)
        return;
    r->steps++;
    need_bytes(r, n->page, r->values ? overflow_bytes(r->view, n->head.size) : ND_SMALL_PAGE_BYTES);
}

/* Visits a page's rows from the key `from` on, or all if that is NULL. */
static void visit_page(range *r, uint64_t number, uint32_t level, const MDB_val *from)
{
    const nd_table_view *v = r->view;
    const bool is_leaf = level == v->depth;
    r->steps += is_leaf;
    if (!need_bytes(r, number, v->page_bytes)) {
        if (!is_leaf) /* the pages after this branch are too far ahead */
            r->visits = VISITS_MAX;
        return;
    }
    const page_head *page = page_at(v, number);
    const uint32_t count = page_node_count(page, v->page_bytes, is_leaf ? PAGE_LEAF : PAGE_BRANCH);
    for (uint32_t i = from ? find_node(v, page, count, from) : 0; i < count && !is_range_full(r); i++, from = NULL) {
        const page_node n = page_node_at(page, v->page_bytes, i);
        if (is_leaf)
            visit_row(r, &n);
        else
            visit_page(r, n.page, level + 1, from);
    }
}

static int request_range(void *arg)
{
    range *r = arg;
    visit_page(r, r->view->root, 1, r->from);
    nd_request_file_bytes(r->view->fd, r->run_at, r->run_end - r->run_at);
    return 0;
}

uint64_t nd_request_range(const nd_table_view *view, const MDB_val *from, uint64_t rows, uint64_t bytes, bool values)
{
    range r = {.view = view, .from = from, .rows_max = rows, .bytes_max = bytes, .values = values};
    return view->map && nd_call_trapping_faults(request_range, &r) == 0 ? r.first_missing : 0;
}

uint64_t nd_readahead_advance(nd_readahead *ahead, const MDB_val *key, const MDB_val *value)
{
    const nd_table_view *v = &ahead->view;
    if (!v->map)
        return 0;
    const uint64_t leaf = ((uintptr_t)key->mv_data - (uintptr_t)v->map) / v->page_bytes;
    const bool is_large = (uintptr_t)value->mv_data != (uintptr_t)key->mv_data + key->mv_size;
    const uint64_t bytes =
        (leaf != ahead->leaf ? v->page_bytes : 0) + (is_large ? overflow_bytes(v, value->mv_size) : 0);
    ahead->leaf = leaf;
    if (bytes && ahead->steps_left-- == 0) {
        range r = {.view = v,
                   .from = key,
                   .rows_max = UINT64_MAX,
                   .bytes_max = UINT64_MAX,
                   .values = ahead->values,
                   .counts_cached = true};
        (void)nd_call_trapping_faults(request_range, &r);
        ahead->steps_left = r.steps / 2;
    }
    return bytes;
}
