/* pages.h: access to a collection's pages by number, for copies that hold only some of them (groups/txn/partial.h). */
#ifndef ND_STORE_PAGES_H
#define ND_STORE_PAGES_H
#include "store/coll.h"

#define ND_PAGE_LOADED 2
#define ND_PARTIAL_STAMP (1ull << 63) /* marks the pages of a partial copy; no clock reaches this bit */
#define ND_CLONE_SHIFT 38             /* from this bit on, a stamp tells a partial copy's clones apart */
#define ND_CLONE_BITS (ND_PARTIAL_STAMP - (1ull << ND_CLONE_SHIFT))

typedef struct nd_page_id {
    uint64_t stamp;  /* stamp of the command that created the pages (nd_coll.pages) */
    uint32_t number; /* number of that command */
    uint64_t page;
} nd_page_id;

/* Called after each lookup of a collection's page; `row` is NULL if the page is absent. Returns the lookup's result: 1
 * (only with a row), 0, -errno, or ND_PAGE_LOADED after nd_page_load has stored the page. */
typedef int (*nd_page_hook)(void *ctx, const nd_page_id *id, const nd_row *row);
void nd_store_set_page_hook(nd_store *s, nd_page_hook hook, void *ctx); /* NULL removes the hook */
/* Until the hook is replaced, a search in a hashed tree that the hook defers (ND_STORE_DEFERRED) finds nothing, and does
 * not stop its command. So one run reveals the absent pages of many searches. Only for commands that do not change the
 * trees that they search. */
void nd_store_ignore_missing_pages(nd_store *s);
void nd_coll_ignore_missing_page(nd_coll *h); /* for nd_coll_find, after such a search has failed */
/* Passes the result of a lookup through the hook. For nd_store_find. */
int nd_page_call_hook(nd_store *s, uint32_t vshard, const nd_arg *name, int found, nd_row *out);

/* Looks up a page without calling the hook. Returns 1, 0 if it is absent, or -errno. */
int nd_page_get(nd_store *s, uint32_t vshard, const nd_page_id *id, nd_row *out);
int nd_page_find(nd_store *s, const nd_page_id *id, nd_row *out); /* in a private store, and with the hook */
/* Stores a page in a private store. This does not count as a change, and nd_store_rollback does not undo it. */
int nd_page_load(nd_store *s, const nd_page_id *id, const nd_arg *bytes);
int nd_page_put(nd_store *s, const nd_page_id *id, const nd_arg *bytes); /* stores a page as an ordinary change */
int nd_page_unload(nd_store *s, const nd_page_id *id);

/* Opens the key if it is a collection with pages, of any type, expired or not. */
bool nd_coll_open_paged(nd_coll *h, nd_store *s, uint32_t vshard, const nd_arg *key, int *fatal);
/* Stores another store's row of a collection with pages in a private store, where the pages are named after `origin`.
 * Returns 0 or -errno. */
int nd_coll_import_root_row(nd_store *s, const nd_arg *key, const nd_row *row, const nd_page_id *origin);
/* Looks up every page that can be reached, so that the hook sees them. */
void nd_coll_visit(const nd_coll *h);
/* Looks up `leaves` leaves at both ends of each tree that is not hashed, and the branches above them. */
void nd_coll_visit_outer_leaves(const nd_coll *h, uint32_t leaves);
/* Like nd_coll_copy, but of a partial copy it makes a clone, which lacks the same pages. */
void nd_coll_clone(nd_coll *h, const nd_arg *to);
#endif
