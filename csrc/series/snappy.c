/* snappy.c: see snappy.h. */
#include "series/snappy.h"

#include <errno.h>
#include <string.h>

#define LENGTH_BYTES_MAX 5

/* Reads the varint length. Returns the bytes consumed, or 0 if it is invalid. */
static size_t read_length(const uint8_t *p, size_t n, uint64_t *out)
{
    *out = 0;
    for (size_t i = 0; i < n && i < LENGTH_BYTES_MAX; i++) {
        *out |= (uint64_t)(p[i] & 0x7F) << (7 * i);
        if (p[i] < 0x80)
            return *out <= UINT32_MAX ? i + 1 : 0;
    }
    return 0;
}

int64_t snappy_length(const uint8_t *p, size_t n)
{
    uint64_t length;
    return read_length(p, n, &length) ? (int64_t)length : -EINVAL;
}

static uint32_t read_little_endian(const uint8_t *p, size_t bytes)
{
    uint32_t v = 0;
    memcpy(&v, p, bytes);
    return v;
}

/* Copies a back-reference, which may overlap its own output. */
static bool copy_back_reference(uint8_t *out, size_t done, size_t length, size_t back, size_t size)
{
    if (back == 0 || back > done || size > length - done)
        return false;
    if (back >= size)
        memcpy(out + done, out + done - back, size);
    else
        for (size_t i = 0; i < size; i++)
            out[done + i] = out[done + i - back];
    return true;
}

bool snappy_unpack(const uint8_t *p, size_t n, uint8_t *out, size_t length)
{
    uint64_t told;
    size_t at = read_length(p, n, &told), done = 0;
    if (!at || told != length)
        return false;
    while (at < n) {
        const uint8_t tag = p[at++];
        const size_t kind = tag & 3, extra = kind == 0 ? (tag >= 60 << 2 ? (tag >> 2) - 59u : 0) : kind == 3 ? 4 : kind;
        if (extra > n - at)
            return false;
        const uint32_t behind = read_little_endian(p + at, extra);
        size_t size = (tag >> 2) + 1u;
        at += extra;
        if (kind == 0) {
            size = extra ? (size_t)behind + 1 : size;
            if (size > n - at || size > length - done)
                return false;
            memcpy(out + done, p + at, size);
            at += size;
        } else {
            size = kind == 1 ? ((tag >> 2) & 7) + 4u : size;
            if (!copy_back_reference(out, done, length, kind == 1 ? behind | (tag & 0xE0u) << 3 : behind, size))
                return false;
        }
        done += size;
    }
    return done == length;
}
