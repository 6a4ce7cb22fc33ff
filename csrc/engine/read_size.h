/* read_size.h: how much a worker reads from one client's socket in a turn. Pure.
 *
 * A turn serves every connection that has input, so many long pipelines make it long, and a light client waits for
 * several turns. Reads therefore shrink while turns are long and leave input in the sockets.
 */
#ifndef ND_READ_SIZE_H
#define ND_READ_SIZE_H
#include "base/nd.h"

#define READ_BYTES 65536 /* the largest read, apart from the rest of a large value */
#define READ_HALVINGS_MAX 4
#define LONG_TURN_US 20000

typedef struct read_size { /* zeros are the initial state */
    uint64_t turn_us;      /* when the turn began */
    uint8_t halvings;
    bool was_filled; /* a read of this turn got all the bytes that it asked for */
} read_size;

static inline size_t read_size_bytes(const read_size *r) { return READ_BYTES >> r->halvings; }

static inline void read_size_begin_turn(read_size *r, uint64_t now_us)
{
    const uint64_t took_us = r->was_filled ? now_us - r->turn_us : 0;
    if (took_us > LONG_TURN_US && r->halvings < READ_HALVINGS_MAX)
        r->halvings++;
    else if (took_us < LONG_TURN_US / 4 && r->halvings)
        r->halvings--;
    r->turn_us = now_us;
    r->was_filled = false;
}
#endif
