/* inbox.h: puts the messages that several workers have published into the order in which they were published.
 *
 * Each message carries the time of the machine's monotonic clock. A worker makes a message visible in the rings before
 * the reply to its command. So when a reader finds all rings empty, it has every message that was answered before any
 * of those that it has read, and sorting them gives their order.
 */
#ifndef ND_INBOX_H
#define ND_INBOX_H
#include "engine/buffers.h"

typedef struct inbox {
    bytes messages, entries;
} inbox;

typedef void inbox_reader(void *ctx, const uint8_t *message);

uint8_t *inbox_add(inbox *box, uint64_t published_ns, size_t n); /* returns room for a message of n bytes */
void inbox_drain(inbox *box, inbox_reader *read, void *ctx);     /* oldest first; `read` must add nothing */
void inbox_free(inbox *box);
#endif
