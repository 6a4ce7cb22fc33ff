/* lending.h: the owner's side of partial copies (partial.h). It sends pages of a locked value, and logs nothing.
 *
 * The request is `nd.pages head key calls numbers`:
 *
 *   head      a pages_head, then for each call a u8 call_kind and its u64 random seed
 *   calls     commands on the key, encoded as in a log entry
 *   numbers   the u64 numbers of wanted pages
 *
 * The owner runs the calls and undoes them, only to learn which pages they use. The reply is LOCK_HELD, the request's
 * u64 ticket, and a record (commands/rdb/outline.h) for each of these pages and the wanted ones. If the transaction
 * does not hold the lock, the reply is a TRYAGAIN error.
 *
 * The reply may include pages of other keys, which the lock does not protect. A request must want only pages that the
 * value's own trees name: a wanted page that is absent counts as damage.
 */
#ifndef ND_GROUPS_TXN_LENDING_H
#define ND_GROUPS_TXN_LENDING_H
#include "groups/requests/request.h"
#include "sequencer/sequencer.h"
#include "store/coll.h"

#define PAGES_ARGS 5
#define PAGES_CALL_BYTES 9
#define PAGES_REPLY_HEADER 9
#define KEY_DAMAGED "ERR a key is damaged: run nodedb-node check --repair"

typedef struct pages_head {
    nd_tx tx;
    int64_t now_ms; /* the time by which the calls judge expiry */
    uint64_t ticket;
} pages_head;

/* These values travel between nodes. */
enum call_kind {
    CALL_REPLAYED, /* a write whose pages the copy has; it only prepares the later calls */
    CALL_CERTAIN,  /* the script makes this call, so it gets all its pages */
    CALL_LIKELY    /* the script may make this call, so it gets a few pages for each argument */
};

typedef struct lent_value { /* a real value whose pages are being read */
    nd_row row;
    nd_coll h; /* unused for a string or document */
    int failure;
} lent_value;

/* These return false if the key has no pages or not that one, or if it cannot be read. */
bool lending_open_value(lent_value *v, nd_store *s, uint32_t vshard, const nd_arg *key);
bool lending_read_page(const lent_value *v, uint64_t number, nd_row *page);
/* Sorts an array of u64 page numbers, and removes duplicates. */
void page_numbers_sort(bytes *numbers);
/* Whether the command can be among the calls for this key. */
bool lending_supports_command(const nd_engine *e, const command *c, const nd_arg *key);
/* Whether a request from another node is well formed. */
bool lending_is_well_formed(nd_engine *e, const nd_arg *argv, uint32_t argc);
void lending_serve_request(nd_engine *e, uint32_t vshard, const nd_arg *argv, const dest *to);
#endif
