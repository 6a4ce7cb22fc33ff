/* page.h: the routing page: vShard -> {group, its leader's node and worker, epoch, state}, written by control, read by
 * everyone.
 *
 * Two copies and an index in shared memory. The writer (one process at a time) fills the copy that is not in use and
 * switches by one store; a writer that dies half-way has switched nothing. A reader keeps its own copy of the last
 * whole table and compares one number per lookup; when that has changed it copies the new table, with a bounded
 * number of tries, and otherwise keeps the last good one. The page only routes: what a group owns is state of
 * its own log.
 */
#ifndef ND_PAGE_H
#define ND_PAGE_H
#include "base/nd.h"
#include "base/shm.h"

/* cffi:begin */
#define ND_ROUTE_NONE 0 /* the group has no leader */
#define ND_ROUTE_SERVING 1

typedef struct nd_route {
    uint32_t epoch; /* incremented whenever this vShard's placement changes */
    uint32_t node;  /* number of the group's leader node */
    uint16_t group;
    uint16_t worker; /* the leader's worker on that node, from 0 */
    uint8_t state;   /* ND_ROUTE_… */
    uint8_t here;    /* 1 + the local worker with a replica, which knows the leader best; 0 = none */
    uint8_t zero[2];
} nd_route;

typedef struct nd_routing_table nd_routing_table; /* a reader; belongs to one thread */
int nd_routing_table_open(nd_shm *shm,
                          nd_routing_table **out); /* 0 or -ENOMEM; all routes are NONE until the first write */
void nd_routing_table_close(nd_routing_table *page);
/* Copies a newer table, if any. Returns 1 if it did, 0 if there is none, or -EAGAIN if the writer interfered with every
 * try (the old table stays). */
int nd_routing_table_refresh(nd_routing_table *page);
uint64_t nd_routing_table_version(const nd_routing_table *page); /* the reader's table version; 0 = never written */
const nd_route *
nd_routing_table_routes(const nd_routing_table *page); /* ND_VSHARDS rows as held, until the next refresh or route */
/* Publish a table of ND_VSHARDS rows; one writer at a time. Returns its version. */
uint64_t nd_routing_table_publish(nd_shm *shm, const nd_route *routes);
/* cffi:end */
static_assert(sizeof(nd_route) == 16, "shared layout");

struct nd_routing_table_mem {
    uint64_t index; /* version of the current table; version & 1 = its copy */
    uint8_t pad[120];
    struct {
        uint64_t seq; /* this copy's version; 0 while it is being written */
        uint8_t pad[120];
        nd_route routes[ND_VSHARDS];
    } copy[2];
};

struct nd_routing_table {
    nd_routing_table_mem *mem;
    uint64_t version;
    nd_route routes[ND_VSHARDS];
};

/* Returns a vShard's route. The usual cost is one load of a rarely changed shared word, and one local read. */
static inline nd_route nd_routing_table_lookup(nd_routing_table *page, uint32_t vshard)
{
    /* Relaxed is enough to notice a change; nd_routing_table_refresh reads it again with acquire before it reads
     * rows. */
    if (__builtin_expect(__atomic_load_n(&page->mem->index, __ATOMIC_RELAXED) != page->version, 0))
        nd_routing_table_refresh(page);
    return page->routes[vshard & (ND_VSHARDS - 1)];
}
#endif
