/* Verifies that acknowledged writes are there.
 *
 * A verified key belongs to one process and has one write in flight at a time, so its writes are numbered as versions.
 * A value begins with its version and length in hexadecimal; the rest is a function of key, version and the process's
 * noise. A read may return the last acknowledged version, a later one with an unknown outcome, or the last one with an
 * unknown outcome, which may take effect late.
 */
#include "base/crc32c.h"
#include "load/load_impl.h"

static memory *write_history_of(nd_load *l, uint64_t key) { return &l->write_histories[key / l->phase->stride]; }

void load_write_begins(nd_load *l, request *r)
{
    const nd_load_phase *phase = l->phase;
    while (write_history_of(l, r->key)->busy) {
        r->key += phase->stride;
        if (r->key >= phase->keys)
            r->key = phase->first_key;
    }
    memory *m = write_history_of(l, r->key);
    m->busy = true;
    r->version = ++m->issued;
}

void load_write_ends(nd_load *l, const request *r, bool acknowledged)
{
    memory *m = write_history_of(l, r->key);
    m->busy = false;
    *(acknowledged ? &m->acknowledged : &m->unknown) = r->version;
}

void load_format_verifiable_value(uint8_t *p, uint32_t n, const uint8_t *noise, const request *r)
{
    char head[ND_LOAD_CHECKED_BYTES_MIN + 1];
    snprintf(head, sizeof(head), "%08x%08x", r->version, n);
    memcpy(p, head, n < ND_LOAD_CHECKED_BYTES_MIN ? n : ND_LOAD_CHECKED_BYTES_MIN);
    uint64_t at = (r->key * 31 + r->version) % (NOISE_BYTES / 2);
    for (uint32_t done = ND_LOAD_CHECKED_BYTES_MIN, part; done < n; done += part) {
        part = n - done < NOISE_BYTES / 2 ? n - done : NOISE_BYTES / 2;
        memcpy(p + done, noise + at, part);
    }
}

/* Returns the version of the value in the reply, or 0 if this process did not write it. */
static uint32_t parse_value_version(nd_load *l, const request *r, const reply *reply)
{
    unsigned version = 0, length = 0;
    if (reply->type != '$' || reply->nil || sscanf((const char *)reply->head, "%8x%8x", &version, &length) != 2)
        return 0;
    if (length != reply->length)
        return 0;
    request wanted = {.key = r->key, .version = version};
    uint8_t *value = malloc((size_t)length + ND_LOAD_CHECKED_BYTES_MIN);
    ND_ASSERT(value);
    load_format_verifiable_value(value, length, l->noise, &wanted);
    uint32_t crc = nd_crc32c(0, value, length);
    free(value);
    return crc == reply->crc ? version : 0;
}

void load_verify_value(nd_load *l, const request *r, const reply *reply)
{
    const memory *m = write_history_of(l, r->key);
    uint32_t version = parse_value_version(l, r, reply);
    bool absent = reply->nil && m->acknowledged == 0;
    bool right = absent || (version && (version >= m->acknowledged || version == m->unknown) && version <= m->issued);
    if (right || reply->type == '-')
        return;
    if (l->result->wrong_count < ND_LOAD_WRONG_MAX)
        l->result->wrong[l->result->wrong_count] = (nd_load_wrong){r->key, m->acknowledged, version};
    l->result->wrong_count++;
}
