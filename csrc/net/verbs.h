/* verbs.h: one reliable RDMA connection on libibverbs, with a registered window of equal slots.
 *
 * A write copies a slot of this side's window into the same slot of the peer's, and carries the slot's number as immediate data,
 * so both sides get a completion. Each pair opens its device for itself, and nothing stays open between transfers. One thread.
 * This is an extension of its own, built where libibverbs has headers. It is C because posting and polling are inline functions.
 */
#ifndef ND_VERBS_H
#define ND_VERBS_H
#include <stdint.h>

/* cffi:begin */
typedef struct nd_verbs_pair nd_verbs_pair;

/* An address of an active port. */
typedef struct nd_verbs_gid {
    char device[64];
    uint32_t port, index;
    uint32_t version; /* RoCE version; 0 = InfiniBand */
    uint8_t gid[16];
} nd_verbs_gid;

/* What the peer must know to connect to a pair and to write into its window. */
typedef struct nd_verbs_address {
    uint8_t gid[16];
    uint32_t lid, mtu; /* mtu: an enum ibv_mtu */
    uint32_t pair, sequence;
    uint64_t window;
    uint32_t key;
} nd_verbs_address;

typedef struct nd_verbs_completion {
    const char *error; /* a static text, or NULL for success; after an error the other fields mean nothing */
    uint32_t arrived;  /* 1 = the peer has written the slot; 0 = a write from this side has finished */
    uint32_t slot, bytes;
} nd_verbs_completion;

/* Lists up to `max` addresses of all devices that can be opened. Returns how many, or -errno if none could be for that reason. */
int nd_verbs_gids(nd_verbs_gid *out, uint32_t max);
/* Creates a pair that is not connected yet. Only the window of a pair that `receives` can be written by its peer. Returns 0 or
 * -errno; -ENOMEM usually means that RLIMIT_MEMLOCK is too low. */
int nd_verbs_open(const nd_verbs_gid *at, uint32_t slots, uint32_t slot_bytes, int receives, nd_verbs_pair **out,
                  nd_verbs_address *address);
int nd_verbs_connect(nd_verbs_pair *p, const nd_verbs_address *peer); /* 0 or -errno */
uint8_t *nd_verbs_window(nd_verbs_pair *p);                           /* valid until the pair is closed */
int nd_verbs_fd(const nd_verbs_pair *p);                              /* readable when there may be completions */
/* Posts a write of the first `bytes` of a slot, which must not change until it has arrived. Returns 0 or -errno. */
int nd_verbs_write(nd_verbs_pair *p, uint32_t slot, uint32_t bytes);
/* Takes up to `max` completions without waiting, and returns how many, or -errno. The descriptor announces further ones only
 * after a call that has returned fewer than `max`. */
int nd_verbs_poll(nd_verbs_pair *p, nd_verbs_completion *out, uint32_t max);
/* Moves the pair to the error state: it accepts no more writes, and its posted requests fail. Returns 0 or -errno. */
int nd_verbs_stop(nd_verbs_pair *p);
void nd_verbs_close(nd_verbs_pair *p);
/* cffi:end */
#endif
