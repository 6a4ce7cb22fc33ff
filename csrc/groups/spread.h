/* spread.h: transactions on keys of several workers, strictly serializable, whatever dies.
 *
 * A transaction falls apart into commands on one vShard each. One that only reads is done by its client's worker: it looks at all
 * vShards twice, and what it saw counts if nothing has changed between. After three tries, and when it writes or has watched keys,
 * it goes to the worker that leads group 0. That one claims the vShards, writes the order into the log of its group, and sends the
 * slices (order/order.h says when, groups/claims.h what the vShards do then). The client is answered when all slices are applied.
 * A transaction that is ordered when a worker dies is done when it is back: a client whose results are lost is told UNKNOWN.
 */
#ifndef ND_SPREAD_H
#define ND_SPREAD_H
#include "groups/copies.h"
#include "groups/txn.h"
#include "order/order.h"

#define GLANCE_BYTES 25 /* of an answer to nd.glance, before the results */
#define CLAIM_BYTES 17  /* the same of nd.claim */

#define HABITS 1024

struct spread;
struct script_job;

typedef struct spreads { /* of the engine */
    struct spread **v;   /* by the low bits of their ids */
    uint32_t cap, n, last_id;
    nd_orders *orders; /* NULL: this worker does not have group 0 */
    bool begins;       /* it asks for an epoch */
    bool due;          /* orders have something to do */
    bool looked;       /* for orders of a former life, or leader */
    bool stale;        /* the log says that another leads the orders */
    uint64_t term;     /* of group 0, in which this worker leads the orders; 0 = it does not, or is alone */
    uint32_t reigns;   /* how often it has begun, in PART_MASK */
    /* A command goes to another worker of the node (peer.c). */
    void (*forward)(nd_engine *e, uint32_t worker, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                    uint32_t argc, const dest *to);
    bool finds[HABITS];         /* by script (joint.c) */
    copies copies;              /* on which scripts run */
    workspace workspace;        /* for single commands and transactions: workspace_acquire */
    struct script_job *jobs;    /* scripts that wait for others (joint.h) */
    struct spread *joined;      /* whose replies are put together */
    uint16_t place[ND_VSHARDS]; /* scratch: where a vShard's part is */
    const nd_cmdrow *fate_row, *order_row, *settled_row, *epoch_row;
    const nd_cmdrow *restore_row, *delete_row; /* with which a workspace writes back */
} spreads;

void spread_init(nd_engine *e);
void spread_free(nd_engine *e);

/* The worker that has to do it: this one if it only reads, else that of group 0. */
uint32_t spread_worker(const nd_engine *e, bool writes, const txn_ask *ask);
/* How that one is asked; as txn_command. */
const nd_cmdrow *spread_command(const nd_engine *e, const txn_ask *ask, bool writes, uint8_t head[TXN_HEAD_BYTES],
                                nd_arg argv[4]);
/* Do it: `to` gets the reply. */
void spread_submit(nd_engine *e, const txn_ask *ask, bool writes, const dest *to);
/* The same of a script; found: a key that it needs and does not name, or NULL. */
void spread_script(nd_engine *e, const struct script_call *call, const nd_arg *found, const dest *to);
/* Marks of keys that several workers have, as nd.watch gives them. */
void spread_watch(nd_engine *e, const nd_arg *keys, uint32_t n, const dest *to);
/* nd.spread, nd.fate and what the orders write, as workers ask; false: it is something else. */
bool spread_take(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                 const dest *to);
/* The answer to something that was asked from here. */
void spread_answer(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
/* The reply of a command, in the transaction whose replies are put together; false: it has no key, and runs here. */
bool spread_reply(nd_engine *e, const command *c, nd_reply *reply);
void spread_ask_fate(nd_engine *e, uint32_t vshard, const nd_tx *tx); /* of a claim that stays open */
/* Whether who leads the vShard's group has to do this, and nobody but it. */
bool spread_goes_on(const nd_engine *e, const nd_cmdrow *row);
void spread_led(nd_engine *e);  /* who leads group 0, or its term, may have changed */
void spread_look(nd_engine *e); /* does what is due; after commands and after commits */
void spread_tick(nd_engine *e); /* the time has come for more, every 100 ms or so */
void spread_peer_died(nd_engine *e, uint32_t worker);
#endif
