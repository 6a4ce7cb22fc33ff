/* ring.h: a single-producer single-consumer ring of records in memory that two processes share.
 *
 * Positions (head, tail, start) are byte counts that only grow; position & (size - 1) is the place in the ring.
 * Records are 16-byte aligned, contiguous (a skip record fills the end of a lap) and carry {length, type, flags,
 * sequence = position / 16, crc32c over header and payload, request id, both generations}. One push is invisible
 * until nd_ring_publish.
 *
 * Epochs. Everything after position `start` was written by generation `src` for generation `dst` of the consumer. The
 * producer begins an epoch when it attaches and whenever it learns that the consumer died; the consumer reads only an
 * epoch whose two generations are the ones it knows, from its start. So nothing older than either process is ever
 * delivered, and neither side has to wait for the other to reset anything. A record that fails its checks fences the
 * ring until the next epoch.
 *
 * Each end belongs to one thread. Nothing here allocates, blocks or makes a system call.
 */
#ifndef ND_RING_H
#define ND_RING_H
#include "base/nd.h"

/* cffi:begin */
#define ND_RING_RECORD_BYTES_MAX 65536 /* payload of one record; larger messages travel as several (ringset.h) */
/* cffi:end */

#define ND_RING_FIRST 1 /* first or only record of a message */
#define ND_RING_MORE 2  /* the message continues in the next record */

typedef struct nd_ring_mem {
    uint64_t head;  /* written by the producer: records before it are whole */
    uint64_t stamp; /* written by the producer: src generation << 32 | dst generation */
    uint64_t start; /* written by the producer: where this epoch begins */
    uint8_t pad_producer[104];
    uint64_t tail;      /* written by the consumer: bytes before it may be overwritten */
    uint32_t want_room; /* set by a producer that waits for tail, and cleared when it is woken */
    uint8_t pad_consumer[116];
} nd_ring_mem;
static_assert(sizeof(nd_ring_mem) == 256, "shared layout; the ring's bytes follow");

typedef struct nd_ring_rec {
    uint32_t len; /* payload bytes; of a skip record: all bytes to the end of the lap */
    uint8_t type; /* 0 = skip record, of which only these first 16 bytes exist */
    uint8_t flags;
    uint16_t zero;
    uint32_t seq;
    uint32_t crc;
    uint64_t request_id;
    uint32_t src, dst;
} nd_ring_rec;
static_assert(sizeof(nd_ring_rec) == 32, "shared layout");

typedef struct nd_ring_tx { /* the producer's end */
    nd_ring_mem *mem;
    uint8_t *data;
    uint64_t size;
    uint64_t head; /* next byte to write, ahead of mem->head by what is not published */
    uint64_t published;
    uint64_t tail; /* last seen mem->tail */
    uint32_t src, dst;
} nd_ring_tx;

typedef struct nd_ring_rx { /* the consumer's end */
    nd_ring_mem *mem;
    const uint8_t *data;
    uint64_t size;
    uint64_t pos;        /* next byte to read */
    uint64_t released;   /* last stored mem->tail */
    uint64_t head;       /* last seen mem->head */
    uint64_t stamp;      /* epoch being read, 0 = none */
    uint32_t self, peer; /* the generations this end knows */
    bool fenced;
} nd_ring_rx;

/* The largest payload for this ring, which always has room for several records. */
static inline uint32_t nd_ring_payload_max(const nd_ring_tx *tx)
{
    return tx->size / 4 < ND_RING_RECORD_BYTES_MAX ? (uint32_t)(tx->size / 4) : ND_RING_RECORD_BYTES_MAX;
}

void nd_ring_tx_attach(nd_ring_tx *tx, nd_ring_mem *mem, uint64_t size, uint32_t src, uint32_t dst);
/* Starts an epoch for a restarted consumer, and discards unpublished records. */
void nd_ring_tx_begin_epoch(nd_ring_tx *tx, uint32_t dst);
/* Appends a record of the concatenated iov[0..n), which is invisible until published. type > 0. Returns 1, or 0 if
 * there is no room. */
int nd_ring_push(nd_ring_tx *tx, uint8_t type, uint8_t flags, uint64_t request_id, const nd_arg *iov, uint32_t n);
int nd_ring_publish(nd_ring_tx *tx); /* returns 1 if any record became visible */
/* Announces that the producer waits for space. Returns 1 if some was freed meanwhile. */
int nd_ring_request_space(nd_ring_tx *tx);

void nd_ring_rx_attach(nd_ring_rx *rx, nd_ring_mem *mem, uint64_t size, uint32_t self, uint32_t peer);
void nd_ring_rx_set_peer(nd_ring_rx *rx, uint32_t peer); /* sets the producer's generation */
/* Reads the next record. Returns 1 with *rec and *payload, valid until nd_ring_release_consumed; 0 if there is none; 2 at a new
 * epoch (drop any partial message, and call again); or -EBADMSG after fencing a corrupt ring. */
int nd_ring_next(nd_ring_rx *rx, const nd_ring_rec **rec, const uint8_t **payload);
void nd_ring_ignore_rest_of_epoch(nd_ring_rx *rx); /* after a malformed message: ignores the rest of this epoch */
int nd_ring_has_unread(const nd_ring_rx *rx);      /* 1 = nd_ring_next has something to do */
int nd_ring_release_consumed(nd_ring_rx *rx);      /* frees what was read; 1 = the producer must be woken */
#endif
