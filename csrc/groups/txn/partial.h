/* partial.h: partial copies of large values in a scratch store (workspace.h).
 *
 * A partial copy begins as an outline (commands/rdb/outline.h): the key's row and a few pages of its trees. Any command
 * runs on it unchanged until it looks up a page that is absent, which is a miss. If the real rows are on this worker
 * and cannot have changed, the page is copied at once. Otherwise the run is void: the pages are fetched from the key's
 * owner under the transaction's lock (lending.h), and the run is repeated.
 *
 * Four things keep the number of repetitions low:
 *
 *   - The request includes the calls on the key. The owner tries them, and sends all pages that they use.
 *   - A void run continues as if the key were empty, to collect further calls.
 *   - The more calls a key has had, the more pages are fetched from its ends, and the more often a repeated write,
 *     such as a pop, is tried ahead.
 *   - Once the repetitions have cost about as much as copying the whole collection would, all of it is fetched.
 *
 * A large string or JSON document is divided into pages by position (store/sparse.h), and needs no calls to find them.
 *
 * A partial copy is valid only under the lock with which it came. Afterwards it only serves to predict keys.
 */
#ifndef ND_GROUPS_TXN_PARTIAL_H
#define ND_GROUPS_TXN_PARTIAL_H
#include "groups/txn/lending.h"

typedef struct partial {
    nd_arg key; /* the name under which the copy was loaded; not owned */
    uint16_t vshard;
    bool sparse;       /* it is a string or document */
    uint32_t slot;     /* its index in partials.v */
    uint64_t stamp;    /* names its pages in the scratch store, together with `slot` */
    uint64_t holder;   /* the value of partials.holder when it was loaded */
    uint64_t next;     /* the owner's pages have lower numbers, and pages that commands add do not */
    uint64_t estimate; /* estimated size of all the collection's pages */
    uint64_t fetched;  /* bytes received after the outline */
    uint64_t wasted;   /* the cost of the void runs, as the bytes that could have been copied instead */
    uint64_t torn_run; /* the run in which a write stopped halfway, after which no page may be read */
    bytes stored;      /* u64 numbers of the pages that may be in the scratch store */
    bytes read;        /* u64 numbers of the owner's pages that commands have read */
    /* State of the latest run of the transaction that has locked the key: */
    uint32_t uses;       /* commands that have read pages */
    bytes wanted;        /* u64 numbers of the pages to fetch */
    bytes calls, kinds;  /* the calls for the owner, as in lending.h */
    bool used;           /* the running command has looked up a page of this copy */
    uint32_t misses;     /* absent pages that the running command has looked up */
    uint64_t fetch_max;  /* while all pages are being fetched: the value of `fetched` at which that is given up */
    uint64_t ticket;     /* identifies the page request in flight; 0 if there is none */
    uint64_t request_ms; /* when the page request was sent */
} partial;

typedef struct partials { /* the partial copies of one scratch store */
    nd_engine *e;
    nd_store *store;
    partial **v; /* NULL for a slot in `vacant` */
    uint32_t n;
    list vacant, used; /* slots; `used` has those that the running command has read */
    uint64_t serial;   /* source of stamps and tickets */
    uint64_t run;
    uint64_t holder;   /* identifies the locks of the current run, or is 0. Only its copies collect pages to fetch. */
    uint32_t commands; /* number of commands in the current run */
    nd_store *real;    /* if set, absent pages are copied from this store at once */
    int64_t allowance; /* bytes that the run may still copy from `real` */
    uint32_t lookups;  /* number of page lookups in the current run */
    bool run_is_void;  /* the run is void, so its further calls may not happen in the final run */
    bool missed;       /* the run has needed an absent page */
    bool miss_is_certain; /* a page was absent before the run became void, so it is really needed */
    bool command_missed;  /* the running command has needed an absent page */
} partials;

void partials_free(partials *ps);
/* Stores an outline under the key, which must not exist, and whose name must outlive the copy. */
partial *partial_copy_from_outline(partials *ps, const nd_arg *key, uint32_t vshard, int64_t expire_ms,
                                   const nd_arg *outline);
/* Deletes the copy's pages, and frees it. The store must not be keeping changes to undo them. */
void partial_copy_delete(partials *ps, partial *p);
/* Whether the key's value is a partial copy, which may have been renamed or dropped. */
bool key_holds_partial_copy(partials *ps, const nd_arg *key);

void partials_begin_run(partials *ps, uint64_t holder);
void partial_reset_fetch_state(partial *p); /* clears the pages and calls that the previous run collected */
/* Call these before and after each command on the scratch store. partials_end_command returns true if the command
 * needed an absent page, which may have set e->fatal. */
void partials_begin_command(partials *ps, const nd_cmdrow *row);
bool partials_end_command(partials *ps, const command *c, uint64_t seed, bool changed);

/* Decides what to fetch with the wanted pages. Call after a void run is undone. */
void partial_plan_fetch(partials *ps, partial *p);
/* Adds the pages that commands have read in another copy of the same value to the wanted ones. */
void partial_want_pages_of(partials *ps, partial *p, const partial *other);
/* Builds the next request for a copy that has wanted pages. The arguments point into the copy and `buffer`. */
void partial_build_page_request(partials *ps, partial *p, pages_head head, bytes *buffer, nd_arg argv[PAGES_ARGS]);
/* Stores the pages of a reply. Ignores a reply that is no longer awaited. */
void partials_store_reply(partials *ps, const nd_arg *reply);
#endif
