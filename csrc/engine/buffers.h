/* buffers.h: two growable containers that the engine's layers share: a byte buffer and a list of numbers. Their owner
 * frees them. */
#ifndef ND_BUFFERS_H
#define ND_BUFFERS_H
#include "base/nd.h"

typedef struct bytes {
    uint8_t *p;
    size_t len, cap;
} bytes;

typedef struct list { /* connection or group numbers */
    uint32_t *v;
    uint32_t n, cap;
} list;

void list_push(list *l, uint32_t v);
void list_remove_value(list *l, uint32_t v);       /* removes v, if present; the last item takes its place */
uint8_t *bytes_reserve(bytes *b, size_t more);     /* returns space for `more` bytes after b->len */
void bytes_add(bytes *b, const void *p, size_t n); /* b->p is not NULL afterwards, even if n is 0 */
static inline nd_arg bytes_view(const bytes *b)
{
    return (nd_arg){b->p ? b->p : (const uint8_t *)"", (uint32_t)b->len};
}
#endif
