/* cluster_kit.h: three nodes of one worker in one process, whose leaders and lanes a test decides. */
#ifndef ND_TESTS_CLUSTER_KIT_H
#define ND_TESTS_CLUSTER_KIT_H
#include "worker_kit.h"
#include "groups/queues/forward.h"
#include "groups/receive.h"
#include "groups/replica.h"

#define NODES 3u
#define TURNS_MAX 100000u

typedef struct cluster {
    worker nodes[NODES]; /* member i + 1 */
    kit kits[NODES];
    char paths[NODES][64];
    bool cut[NODES][NODES];
    uint64_t term;
} cluster;

static inline void lead(cluster *c, uint32_t leader)
{
    c->term++;
    for (uint32_t i = 0; i < NODES; i++)
        for (uint32_t group = 0; group < GROUPS / WORKERS; group++)
            nd_engine_set_role(c->nodes[i].engine, group, leader == i + 1, leader == i + 1 ? UINT64_MAX : 0, c->term,
                               leader);
}

static inline void connect_lanes(cluster *c, uint32_t a, uint32_t b, bool up)
{
    c->cut[a][b] = c->cut[b][a] = !up;
    nd_engine_set_remote_connected(c->nodes[a].engine, b + 1, up);
    nd_engine_set_remote_connected(c->nodes[b].engine, a + 1, up);
}

static inline void cluster_start(cluster *c)
{
    static nd_route routes[ND_VSHARDS];
    *c = (cluster){0};
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        routes[v] =
            (nd_route){.epoch = 1, .group = (uint16_t)(v * GROUPS / ND_VSHARDS), .here = (uint8_t)(v / 512 + 1)};
    for (uint32_t i = 0; i < NODES; i++) {
        c->kits[i] = the_kit = kit_new();
        nd_routing_table_publish(the_kit.shm, routes);
        strcpy(dirs[0], "/tmp/nd_remote_XXXXXX");
        ND_ASSERT(mkdtemp(dirs[0]) != NULL);
        strcpy(c->paths[i], dirs[0]);
        worker_start(&c->nodes[i], 0, 1);
        c->nodes[i].has_members = true;
        for (uint32_t group = 0; group < GROUPS / WORKERS; group++)
            nd_engine_set_replicated(c->nodes[i].engine, group, 1);
        for (uint32_t absent = 0; absent < REMOTES_MAX - NODES; absent++) /* the real lanes get the highest places */
            nd_engine_set_remote_connected(c->nodes[i].engine, 1000 + absent, 0);
    }
    for (uint32_t i = 0; i < NODES; i++)
        connect_lanes(c, i, (i + 1) % NODES, true);
}

static inline void cluster_end(cluster *c)
{
    char path[160];
    for (uint32_t i = 0; i < NODES; i++) {
        worker_end(&c->nodes[i]);
        snprintf(path, sizeof path, "rm -r %s", c->paths[i]);
        ND_ASSERT(system(path) == 0);
        kit_free(&c->kits[i]);
    }
}

/* Only one group gets another leader. */
static inline void lead_group(cluster *c, uint32_t group, uint32_t leader)
{
    c->term++;
    for (uint32_t i = 0; i < NODES; i++)
        nd_engine_set_role(c->nodes[i].engine, group, leader == i + 1, leader == i + 1 ? UINT64_MAX : 0, c->term,
                           leader);
}

static inline void name_in(uint32_t group, char name[16])
{
    nd_arg key = {(const uint8_t *)name, 0};
    for (uint32_t i = 0; key.len == 0 || nd_vshard_of_key(&key) * GROUPS / ND_VSHARDS != group; i++)
        key.len = (uint32_t)sprintf(name, "k%u", i);
}
#endif
