/* cmd_claim.c: see claim.h.
 *
 * Pages, little-endian:
 *
 *   claim          u64 epoch, u64 count: the last transaction; i64 time, u64 1 = its claim is open
 *   orders         u64 epoch; of each order u64 epoch, u64 count, u64 bytes
 *   order/ + name  a part of an order's bytes; name: u64 epoch, u64 count, u32 number of the part
 */
#include "commands/claim.h"

#include <stdlib.h>

#include "commands/cmd_util.h"

#define ORDER_NAME_BYTES 26
#define PART_BYTES 8388608u /* a page holds no more than a client's value may */

typedef struct kept {
    nd_tx tx;
    uint64_t len;
} kept;

static const nd_arg CLAIM = {(const uint8_t *)"claim", 5}, ORDERS = {(const uint8_t *)"orders", 6};

bool nd_tx_take(const nd_arg *arg, nd_tx *tx)
{
    if (arg->len != ND_TX_BYTES)
        return false;
    memcpy(tx, arg->ptr, ND_TX_BYTES);
    return true;
}

static int page(nd_store *s, uint32_t vshard, const nd_arg *name, nd_row *row)
{
    nd_spot spot = {0};
    return nd_store_find(s, vshard, ND_TYPE_PAGE, name, &spot, row);
}

/* ---- claims ---- */

int nd_claim_get(nd_store *s, uint32_t vshard, nd_claim *out)
{
    nd_row row;
    int found = page(s, vshard, &CLAIM, &row);
    *out = (nd_claim){0};
    if (found == 1)
        memcpy(out, row.val, sizeof *out);
    return found;
}

int nd_claim_end(nd_store *s, uint32_t vshard, const nd_tx *tx, int64_t *now_ms)
{
    nd_claim held;
    int found = nd_claim_get(s, vshard, &held);
    if (found <= 0 || !held.open || nd_tx_cmp(&held.last, tx) != 0)
        return found < 0 ? found : 0;
    *now_ms = held.now_ms;
    held.open = 0;
    int rc = nd_store_page_put(s, vshard, &CLAIM, (const uint8_t *)&held, sizeof held);
    return rc < 0 ? rc : 1;
}

static bool take_tx(nd_cmd *c, nd_tx *tx)
{
    if (!nd_tx_take(&c->argv[1], tx))
        nd_reply_error(c->reply, ERR_SYNTAX);
    return c->argv[1].len == ND_TX_BYTES;
}

/* nd.claim transaction …: 1 = its claim is open, 0 = it was and is no more, or another one's is. The other arguments are for the
 * worker that leads the group. */
static void cmd_nd_claim(nd_cmd *c)
{
    nd_tx tx;
    nd_claim held;
    if (!take_tx(c, &tx))
        return;
    int found = nd_claim_get(c->store, c->vshard, &held);
    if (found >= 0 && !held.open && nd_tx_cmp(&held.last, &tx) < 0) {
        held = (nd_claim){tx, c->now_ms, 1};
        found = nd_store_page_put(c->store, c->vshard, &CLAIM, (const uint8_t *)&held, sizeof held);
    }
    if (found < 0)
        cmd_failed(c, found);
    else
        nd_reply_int(c->reply, held.open && nd_tx_cmp(&held.last, &tx) == 0);
}

/* nd.slice transaction commands: the engine ends the claim and runs the commands, as it tells who waits for their keys. */
static void cmd_nd_slice(nd_cmd *c) { nd_reply_error(c->reply, ERR_SYNTAX); }

/* ---- orders ---- */

static nd_arg part_name(const nd_tx *tx, uint32_t number, uint8_t name[ORDER_NAME_BYTES])
{
    memcpy(name, "order/", 6);
    memcpy(name + 6, tx, ND_TX_BYTES);
    memcpy(name + 6 + ND_TX_BYTES, &number, 4);
    return (nd_arg){name, ORDER_NAME_BYTES};
}

/* The page of all orders, as a copy with room for one more; returns how many, or < 0. */
static int read_orders(nd_store *s, uint64_t *epoch, kept **out)
{
    nd_row row = {0};
    int found = page(s, ND_ORDERS_VSHARD, &ORDERS, &row);
    if (found < 0)
        return found;
    uint32_t n = found ? (row.len - 8) / sizeof **out : 0;
    *epoch = 0;
    *out = malloc((n + 1) * sizeof **out);
    ND_ASSERT(*out);
    if (found) {
        memcpy(epoch, row.val, 8);
        memcpy(*out, row.val + 8, n * sizeof **out);
    }
    return (int)n;
}

static int write_orders(nd_store *s, uint64_t epoch, const kept *orders, uint32_t n)
{
    uint8_t *p = malloc(8 + n * sizeof *orders);
    ND_ASSERT(p);
    memcpy(p, &epoch, 8);
    if (n)
        memcpy(p + 8, orders, n * sizeof *orders);
    int rc = nd_store_page_put(s, ND_ORDERS_VSHARD, &ORDERS, p, 8 + n * (uint32_t)sizeof *orders);
    free(p);
    return rc < 0 ? rc : 0;
}

static void answer(nd_cmd *c, int rc, int64_t value)
{
    if (rc < 0)
        cmd_failed(c, rc);
    else
        nd_reply_int(c->reply, value);
}

int nd_orders_raise_epoch(nd_store *s, uint64_t least)
{
    kept *orders = NULL;
    uint64_t epoch;
    int n = read_orders(s, &epoch, &orders);
    if (n >= 0 && epoch < least)
        n = write_orders(s, least, orders, (uint32_t)n);
    free(orders);
    return n;
}

/* nd.epoch: a new leader of the orders gets a number that no earlier one had. */
static void cmd_nd_epoch(nd_cmd *c)
{
    kept *orders = NULL;
    uint64_t epoch;
    int n = read_orders(c->store, &epoch, &orders);
    if (n >= 0)
        n = write_orders(c->store, epoch + 1, orders, (uint32_t)n);
    free(orders);
    answer(c, n, (int64_t)epoch + 1);
}

static uint32_t find_order(const kept *orders, uint32_t n, const nd_tx *tx)
{
    uint32_t i = 0;
    while (i < n && nd_tx_cmp(&orders[i].tx, tx) != 0)
        i++;
    return i;
}

/* nd.order transaction bytes: 1 = from here on it is done, whatever dies; 0 = another leads the orders since, who may have ended its claims. */
static void cmd_nd_order(nd_cmd *c)
{
    nd_tx tx;
    kept *orders = NULL;
    uint64_t epoch = 0;
    uint8_t name[ORDER_NAME_BYTES];
    const nd_arg *bytes = &c->argv[2];
    if (!take_tx(c, &tx))
        return;
    int n = read_orders(c->store, &epoch, &orders);
    const bool leads = tx.epoch == epoch;
    if (n >= 0 && leads && find_order(orders, (uint32_t)n, &tx) == (uint32_t)n) {
        orders[n] = (kept){tx, bytes->len};
        n = write_orders(c->store, epoch, orders, (uint32_t)n + 1);
        for (uint32_t at = 0; n >= 0 && at < bytes->len; at += PART_BYTES) {
            nd_arg part = part_name(&tx, at / PART_BYTES, name);
            uint32_t len = bytes->len - at < PART_BYTES ? bytes->len - at : PART_BYTES;
            n = nd_store_page_put(c->store, ND_ORDERS_VSHARD, &part, bytes->ptr + at, len);
        }
    }
    free(orders);
    answer(c, n, leads);
}

/* nd.settled transaction: all groups have applied it. */
static void cmd_nd_settled(nd_cmd *c)
{
    nd_tx tx;
    kept *orders = NULL;
    uint64_t epoch;
    uint8_t name[ORDER_NAME_BYTES];
    if (!take_tx(c, &tx))
        return;
    int n = read_orders(c->store, &epoch, &orders);
    uint32_t i = n > 0 ? find_order(orders, (uint32_t)n, &tx) : 0;
    if (n > 0 && i < (uint32_t)n) {
        const uint64_t len = orders[i].len;
        orders[i] = orders[n - 1];
        n = write_orders(c->store, epoch, orders, (uint32_t)n - 1);
        for (uint32_t at = 0; n >= 0 && at < len; at += PART_BYTES) {
            nd_arg part = part_name(&tx, at / PART_BYTES, name);
            n = nd_store_page_del(c->store, ND_ORDERS_VSHARD, &part);
        }
    }
    free(orders);
    answer(c, n, 1);
}

int64_t nd_orders_epoch(nd_store *s)
{
    kept *orders = NULL;
    uint64_t epoch;
    const int n = read_orders(s, &epoch, &orders);
    free(orders);
    return n < 0 ? n : (int64_t)epoch;
}

int nd_orders_kept(nd_store *s, uint64_t *epoch, nd_tx **out)
{
    kept *orders = NULL;
    int n = read_orders(s, epoch, &orders);
    *out = malloc(((size_t)(n > 0 ? n : 0) + 1) * sizeof **out);
    ND_ASSERT(*out);
    for (int i = 0; i < n; i++)
        (*out)[i] = orders[i].tx;
    free(orders);
    return n;
}

uint8_t *nd_order_parts(nd_store *s, const nd_tx *tx, uint64_t *len, int *failed)
{
    uint8_t name[ORDER_NAME_BYTES], *all = NULL;
    nd_row row;
    int found = 1;
    *len = 0;
    for (uint32_t i = 0; found == 1; i++) {
        nd_arg part = part_name(tx, i, name);
        found = page(s, ND_ORDERS_VSHARD, &part, &row);
        if (found != 1)
            break;
        uint8_t *more = realloc(all, *len + row.len + 1);
        ND_ASSERT(more);
        all = more;
        memcpy(all + *len, row.val, row.len);
        *len += row.len;
    }
    *failed = found < 0 ? found : 0;
    return all;
}

/* ---- all of them ---- */

int nd_claim_pages(nd_store *s, uint32_t vshard, nd_page_fn fn, void *ctx)
{
    nd_row row;
    uint64_t epoch;
    kept *orders = NULL;
    int rc = page(s, vshard, &CLAIM, &row);
    if (rc == 1)
        rc = fn(ctx, &CLAIM);
    if (rc < 0 || vshard != ND_ORDERS_VSHARD || (rc = page(s, vshard, &ORDERS, &row)) <= 0)
        return rc < 0 ? rc : 0;
    rc = fn(ctx, &ORDERS);
    int n = rc < 0 ? rc : read_orders(s, &epoch, &orders);
    for (int i = 0; i < n && rc >= 0; i++)
        for (uint32_t at = 0; rc >= 0 && at < orders[i].len; at += PART_BYTES) {
            uint8_t name[ORDER_NAME_BYTES];
            nd_arg part = part_name(&orders[i].tx, at / PART_BYTES, name);
            rc = fn(ctx, &part);
        }
    free(orders);
    return n < 0 ? n : rc < 0 ? rc : 0;
}

const nd_cmd_reg nd_cmds_claim[] = {{"nd_claim", cmd_nd_claim},     {"nd_slice", cmd_nd_slice},
                                    {"nd_epoch", cmd_nd_epoch},     {"nd_order", cmd_nd_order},
                                    {"nd_settled", cmd_nd_settled}, {NULL, NULL}};
