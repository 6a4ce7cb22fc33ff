/* buffers.h: the two containers that the engine's layers share: bytes, and a list of numbers. Both grow and are freed by their owner. */
#ifndef ND_BUFFERS_H
#define ND_BUFFERS_H
#include "base/nd.h"

typedef struct bytes {
    uint8_t *p;
    size_t len, cap;
} bytes;

typedef struct list { /* of connection or group numbers */
    uint32_t *v;
    uint32_t n, cap;
} list;

void list_push(list *l, uint32_t v);
void list_drop(list *l, uint32_t v);               /* if it is there; the last one takes its place */
uint8_t *bytes_room(bytes *b, size_t more);        /* for `more` bytes behind b->len; returns where they go */
void bytes_add(bytes *b, const void *p, size_t n); /* b->p is not NULL afterwards, even if n is 0 */
static inline nd_arg bytes_view(const bytes *b)
{
    return (nd_arg){b->p ? b->p : (const uint8_t *)"", (uint32_t)b->len};
}
#endif
