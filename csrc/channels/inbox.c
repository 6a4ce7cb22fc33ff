/* inbox.c: see inbox.h. */
#include "channels/inbox.h"

#define BUFFER_KEEP 1048576 /* a larger buffer is freed when it is empty */

typedef struct entry {
    uint64_t published_ns;
    size_t at; /* offset in inbox.messages */
} entry;

uint8_t *inbox_add(inbox *box, uint64_t published_ns, size_t n)
{
    bytes_add(&box->entries, &(entry){published_ns, box->messages.len}, sizeof(entry));
    uint8_t *room = bytes_reserve(&box->messages, n);
    box->messages.len += n;
    return room;
}

static int compare_publish_times(const void *a, const void *b)
{
    const entry *x = a, *y = b;
    if (x->published_ns != y->published_ns)
        return x->published_ns < y->published_ns ? -1 : 1;
    return (x->at > y->at) - (x->at < y->at);
}

void inbox_drain(inbox *box, inbox_reader *read, void *ctx)
{
    entry *entries = (void *)box->entries.p;
    const size_t n = box->entries.len / sizeof *entries;
    if (n > 1)
        qsort(entries, n, sizeof *entries, compare_publish_times);
    for (size_t i = 0; i < n; i++)
        read(ctx, box->messages.p + entries[i].at);
    box->messages.len = box->entries.len = 0;
    if (box->messages.cap > BUFFER_KEEP)
        inbox_free(box);
}

void inbox_free(inbox *box)
{
    free(box->messages.p);
    free(box->entries.p);
    *box = (inbox){0};
}
