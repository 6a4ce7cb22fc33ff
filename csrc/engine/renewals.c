/* renewals.c: see renewals.h. */
#include "engine/renewals.h"

#include "base/serial.h"
#include "store/rowhash.h"

#define CAPACITY_MIN 16

typedef struct renewal {
    uint32_t conn, gen, seq, start_ms;
    uint16_t src;
    bool is_used;
} renewal;

static renewal renewal_of(const dest *to, uint32_t start_ms)
{
    return (renewal){to->conn, to->gen, to->seq, start_ms, to->src, true};
}

/* Returns the entry of the same request, or the free one that it would take. */
static renewal *find_entry(const renewals *r, const renewal *key)
{
    for (uint64_t at = nd_mix64(((uint64_t)key->conn << 16 | key->src) << 32 ^ key->seq);; at++) {
        renewal *entry = &r->entries[at & (r->capacity - 1)];
        if (!entry->is_used ||
            (entry->seq == key->seq && entry->conn == key->conn && entry->gen == key->gen && entry->src == key->src))
            return entry;
    }
}

static void put_entry(renewals *r, const renewal *added)
{
    if (2 * r->count >= r->capacity) {
        renewals old = *r;
        *r = (renewals){.capacity = old.capacity ? 2 * old.capacity : CAPACITY_MIN};
        r->entries = calloc(r->capacity, sizeof *r->entries);
        ND_ASSERT(r->entries);
        for (uint32_t i = 0; i < old.capacity; i++)
            if (old.entries[i].is_used)
                put_entry(r, &old.entries[i]);
        renewals_free(&old);
    }
    renewal *entry = find_entry(r, added);
    r->count += !entry->is_used;
    *entry = *added;
}

uint32_t renewals_start_ms(const renewals *r, const dest *to)
{
    if (!r->count)
        return to->start_ms;
    const renewal key = renewal_of(to, 0);
    const renewal *entry = find_entry(r, &key);
    /* Both times are within a few deadlines, or one grace period, of now. */
    return entry->is_used && serial_distance(entry->start_ms, to->start_ms) > 0 ? entry->start_ms : to->start_ms;
}

void renewals_record(renewals *r, const dest *to, uint32_t start_ms)
{
    const renewal added = renewal_of(to, start_ms);
    put_entry(r, &added);
}

void renewals_forget_before(renewals *r, uint32_t oldest_ms)
{
    renewals old = *r;
    *r = (renewals){0};
    for (uint32_t i = 0; i < old.capacity; i++) /* each tick calls this, so all times are recent */
        if (old.entries[i].is_used && serial_distance(old.entries[i].start_ms, oldest_ms) >= 0)
            put_entry(r, &old.entries[i]);
    renewals_free(&old);
}

void renewals_free(renewals *r)
{
    free(r->entries);
    *r = (renewals){0};
}
