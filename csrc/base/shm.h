/* shm.h: the one block of memory that all processes of a node share, and who may write which part of it.
 *
 * The supervisor creates it before it starts anything (nd_shm_create: a memfd sealed against a change of size), every
 * process inherits the descriptor over exec and maps it (nd_shm_map). Layout: docs/internals/formats/shm.md. In
 * short: header, process table, nd_metrics per process, routing page (page.h), one ring for each ordered pair of
 * processes (ring.h).
 *
 * Process 0 is control, process i is worker i - 1. A process's generation starts at 1 and moves on when the
 * supervisor has REAPED it (nd_shm_proc_died), never while it may still run: at any moment each number has at most
 * one live owner, so each end of a ring has too. After any nd_shm_proc_* call that others must learn of, the caller
 * rings every process's bell; this also wakes a consumer whose only bell-ringer died between its publish and its
 * ring.
 *
 * Writers: supervisor: started, died. The process itself: ready, its metrics, its sleeping word, its ends of the
 * rings. Control: the routing page. All of it only through C, because the order of the stores is part of the
 * contract.
 */
#ifndef ND_SHM_H
#define ND_SHM_H
#include "base/metrics.h"
#include "base/nd.h"

/* cffi:begin */
#define ND_PROCS_MAX 65 /* control + ND_WORKERS_MAX */
#define ND_RING_BYTES_MIN 32768
#define ND_RING_BYTES_MAX 67108864
#define ND_PROC_NONE 0     /* never started */
#define ND_PROC_STARTING 1 /* the process is starting; messages wait in its rings until it attaches */
#define ND_PROC_READY 2
#define ND_PROC_DOWN 3 /* reaped; its generation has moved on already */
#define ND_PORT_SHARED 0
#define ND_PORT_WORKER 1
#define ND_PORT_HTTP 2
#define ND_PORT_QUIC 3
#define ND_PORTS 4

typedef struct nd_shm nd_shm; /* process-local handle of the mapping */

typedef struct nd_proc_info {
    uint64_t generation;
    uint32_t pid;
    uint32_t state;    /* ND_PROC_… */
    uint16_t ports[4]; /* by ND_PORT_…, 0 = none; as bound, so right for ephemeral ports too */
} nd_proc_info;

/* Returns the block's size, or 0 if the arguments are out of range. ring_bytes must be a power of two. */
uint64_t nd_shm_bytes(uint32_t processes, uint32_t ring_bytes);
/* Returns a new, initialised memfd (close-on-exec) or -errno (-EINVAL: arguments out of range). */
int nd_shm_create(uint32_t processes, uint32_t ring_bytes);
/* Maps the block. The caller may close the descriptor afterwards. Returns -EPROTO for a wrong magic number or
 * version. */
int nd_shm_map(int fd, nd_shm **out);
void nd_shm_unmap(nd_shm *shm);
uint32_t nd_shm_process_count(const nd_shm *shm);
uint32_t nd_shm_ring_bytes(const nd_shm *shm);
nd_metrics *nd_shm_metrics(nd_shm *shm, uint32_t process);

void nd_shm_proc_get(const nd_shm *shm, uint32_t process, nd_proc_info *out);
void nd_shm_proc_started(nd_shm *shm, uint32_t process, uint32_t pid);
void nd_shm_proc_ready(nd_shm *shm, uint32_t process, const uint16_t *ports); /* ND_PORTS numbers */
uint64_t nd_shm_proc_died(nd_shm *shm, uint32_t process);                     /* the new generation */

/* Wakes a process by signalling its eventfd, which the supervisor created. Returns 0 or -errno. */
int nd_eventfd_signal(int fd);
/* Resets the eventfd. Clear first and check for data afterwards: the other order loses wakeups. */
void nd_eventfd_clear(int fd);
/* cffi:end */

/* ---- for ring.c, ringset.c and page.c ---- */
typedef struct nd_ring_mem nd_ring_mem;
typedef struct nd_routing_table_mem nd_routing_table_mem;

/* A worker's memory report to the others while maxmemory is set (groups/vshard/evict.h). Only single words are atomic. */
typedef struct nd_memory_report {
    uint64_t bytes;      /* size of the worker's rows, without those being evicted */
    uint64_t cutoff;     /* the lowest score among the keys that it would evict next; 0 = it found none */
    uint64_t sampled_us; /* when the worker determined the cutoff; 0 = never */
} nd_memory_report;

typedef struct nd_proc_mem {
    uint64_t generation;
    uint32_t pid;
    uint32_t state;
    uint16_t ports[ND_PORTS];
    uint8_t pad[40];
    nd_memory_report memory;
    uint32_t takes_clients, shared_port_clients; /* turn/handoff.h */
    uint8_t pad_memory[32];
    uint32_t sleeping; /* 0 = awake, else the ticket of this sleep; on its own line, see ringset.c */
    uint8_t pad_sleeping[124];
} nd_proc_mem;
static_assert(sizeof(nd_proc_mem) == 256 && offsetof(nd_proc_mem, sleeping) == 128, "shared layout");

nd_proc_mem *nd_shm_process_entry(nd_shm *shm, uint32_t process);
uint64_t *nd_shm_script_time(nd_shm *shm); /* the latest TIME, which all workers update atomically */
nd_ring_mem *nd_shm_ring(nd_shm *shm, uint32_t from, uint32_t to);
nd_routing_table_mem *nd_shm_routing_table(nd_shm *shm);
uint64_t nd_shm_process_table_version(const nd_shm *shm); /* changes with every change of the process table */
#endif
