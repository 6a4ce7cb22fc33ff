/* values.c: the values of many hits at once, as columns. See query.h. */
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "search/query_impl.h"
#include "search/record.h"

#define SLOTS_MIN 256u

bool nd_index_field_had_arrays(const nd_index *x, uint32_t field) { return x->columns[field].had_arrays; }

void nd_hits_numeric_values(const nd_index *x, const nd_hit *hits, uint32_t n, uint32_t field, double *out)
{
    const double *numbers = x->columns[field].number;
    ND_ASSERT(numbers || !n);
    for (uint32_t i = 0; i < n; i++)
        out[i] = numbers[hits[i].document];
}

void nd_hits_fingerprints(const nd_index *x, const nd_hit *hits, uint32_t n, double *out)
{
    for (uint32_t i = 0; i < n; i++)
        out[i] = (double)record_fingerprint(x->documents[hits[i].document].hash);
}

void nd_hits_scores(const nd_hit *hits, uint32_t n, double *out)
{
    for (uint32_t i = 0; i < n; i++)
        out[i] = hits[i].score;
}

typedef struct dictionary { /* the distinct texts of a field */
    const nd_index *x;
    const uint64_t *kept; /* the field's column */
    nd_hit *firsts;       /* by code - 1: the first hit with the text */
    uint32_t *codes;      /* a hash table; 0 = the slot is free */
    uint32_t mask, n;
} dictionary;

/* Returns a kept text's slot, or where it would go. The hash is keyed by addresses, which no client knows. */
static uint32_t *find_dictionary_slot(const dictionary *d, uint64_t kept)
{
    const uint8_t *all = d->x->kept.p, *text = all + (kept >> 24);
    const uint32_t len = kept & 0xFFFFFF;
    for (uint64_t h = nd_sip13(&(nd_sip){(uintptr_t)d->x, (uintptr_t)&find_dictionary_slot}, text, len);; h++) {
        uint32_t *slot = &d->codes[h & d->mask];
        if (!*slot)
            return slot;
        const uint64_t other = d->kept[d->firsts[*slot - 1].document];
        if ((other & 0xFFFFFF) == len && memcmp(all + (other >> 24), text, len) == 0)
            return slot;
    }
}

static void resize_dictionary(dictionary *d, uint32_t slots)
{
    free(d->codes);
    d->codes = calloc(slots, sizeof *d->codes);
    ND_ASSERT(d->codes);
    d->mask = slots - 1;
    for (uint32_t i = 0; i < d->n; i++)
        *find_dictionary_slot(d, d->kept[d->firsts[i].document]) = i + 1;
}

uint32_t nd_hits_dictionary_encode(const nd_index *x, const nd_hit *hits, uint32_t n, uint32_t field, uint32_t *codes,
                                   nd_hit *firsts)
{
    dictionary d = {.x = x, .kept = x->columns[field].kept, .firsts = firsts};
    ND_ASSERT(d.kept || !n);
    resize_dictionary(&d, SLOTS_MIN);
    for (uint32_t i = 0; i < n; i++) {
        const uint64_t kept = d.kept[hits[i].document];
        codes[i] = 0;
        if (!kept)
            continue;
        uint32_t *slot = find_dictionary_slot(&d, kept);
        if (!*slot) {
            firsts[d.n++] = hits[i];
            *slot = d.n;
        }
        codes[i] = *slot;
        if (d.n > d.mask / 2)
            resize_dictionary(&d, 4 * (d.mask + 1));
    }
    free(d.codes);
    return d.n;
}

uint64_t nd_hits_text_values(const nd_index *x, const nd_hit *hits, uint32_t n, int32_t field, uint64_t *ends,
                             uint8_t *out)
{
    uint64_t end = 0;
    for (uint32_t i = 0; i < n; i++) {
        const uint8_t *text = NULL;
        const uint32_t document = hits[i].document;
        const int64_t len = field < 0 ? (int64_t)nd_index_key(x, document, &text)
                                      : nd_index_stored_text(x, document, (uint32_t)field, &text);
        if (out && len > 0)
            memcpy(out + end, text, (size_t)len);
        ends[i] = end += len > 0 ? (uint64_t)len : 0;
    }
    return end;
}
