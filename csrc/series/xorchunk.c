/* xorchunk.c: see xorchunk.h. */
#include "series/xorchunk.h"

#include <string.h>

#define CHUNK_SAMPLES 120 /* as Prometheus cuts them */
#define SAMPLE_BYTES_MAX 20
#define CHUNK_HEAD_BYTES_MAX 40
#define NO_WINDOW 255

typedef struct bit_writer {
    uint8_t *p;
    uint64_t pending;
    uint32_t pending_bits; /* fewer than 8 between calls */
} bit_writer;

/* The zero bits on either side of the last XOR that was written with its position. */
typedef struct xor_window {
    uint32_t leading, trailing;
} xor_window;

/* Appends the low `count` bits of `bits`, the highest first. */
static void put_bits(bit_writer *w, uint64_t bits, uint32_t count)
{
    if (count > 32) {
        put_bits(w, bits >> 32, count - 32);
        count = 32;
    }
    w->pending = w->pending << count | (bits & ((1ull << count) - 1));
    for (w->pending_bits += count; w->pending_bits >= 8; w->pending_bits -= 8)
        *w->p++ = (uint8_t)(w->pending >> (w->pending_bits - 8));
}

static uint8_t *put_varint(uint8_t *p, uint64_t value)
{
    for (; value > 0x7F; value >>= 7)
        *p++ = (uint8_t)(value | 0x80);
    *p++ = (uint8_t)value;
    return p;
}

static void put_time_change(bit_writer *w, int64_t change)
{
    static const struct {
        uint32_t prefix, prefix_bits, bits;
    } sizes[] = {{2, 2, 14}, {6, 3, 17}, {14, 4, 20}};
    if (change == 0) {
        put_bits(w, 0, 1);
        return;
    }
    for (size_t i = 0; i < sizeof sizes / sizeof *sizes; i++) {
        const int64_t half = (int64_t)1 << (sizes[i].bits - 1);
        if (-half < change && change <= half) {
            put_bits(w, sizes[i].prefix, sizes[i].prefix_bits);
            put_bits(w, (uint64_t)change, sizes[i].bits);
            return;
        }
    }
    put_bits(w, 15, 4);
    put_bits(w, (uint64_t)change, 64);
}

static void put_value_change(bit_writer *w, xor_window *window, uint64_t change)
{
    if (change == 0) {
        put_bits(w, 0, 1);
        return;
    }
    const uint32_t zeros = (uint32_t)__builtin_clzll(change);
    const xor_window own = {zeros < 31 ? zeros : 31, (uint32_t)__builtin_ctzll(change)};
    if (own.leading >= window->leading && own.trailing >= window->trailing) {
        put_bits(w, 2, 2);
    } else {
        *window = own;
        put_bits(w, 3, 2);
        put_bits(w, own.leading, 5);
        put_bits(w, 64 - own.leading - own.trailing, 6); /* 64 becomes 0 */
    }
    put_bits(w, change >> window->trailing, 64 - window->leading - window->trailing);
}

static uint64_t element(const uint8_t *array, size_t i)
{
    uint64_t value;
    memcpy(&value, array + 8 * i, 8);
    return value;
}

static size_t encode_data(const uint8_t *times, const uint8_t *values, size_t n, uint8_t *out)
{
    bit_writer w = {.p = out};
    xor_window window = {.leading = NO_WINDOW};
    int64_t last_step = 0;
    put_bits(&w, n, 16);
    w.p = put_varint(w.p, element(times, 0) << 1); /* a signed varint */
    put_bits(&w, element(values, 0), 64);
    for (size_t i = 1; i < n; i++) {
        const int64_t step = (int64_t)(element(times, i) - element(times, i - 1));
        if (i == 1)
            w.p = put_varint(w.p, (uint64_t)step);
        else
            put_time_change(&w, step - last_step);
        put_value_change(&w, &window, element(values, i) ^ element(values, i - 1));
        last_step = step;
    }
    put_bits(&w, 0, (8 - w.pending_bits) % 8);
    return (size_t)(w.p - out);
}

/* Writes a Chunk message as field 2: its first and last time, its encoding, and its data. */
static uint8_t *put_chunk(uint8_t *out, const uint8_t *times, const uint8_t *values, size_t n)
{
    uint8_t data[CHUNK_HEAD_BYTES_MAX + CHUNK_SAMPLES * SAMPLE_BYTES_MAX], head[CHUNK_HEAD_BYTES_MAX], *p = head;
    const size_t data_bytes = encode_data(times, values, n, data);
    *p++ = 1 << 3;
    p = put_varint(p, element(times, 0));
    *p++ = 2 << 3;
    p = put_varint(p, element(times, n - 1));
    *p++ = 3 << 3;
    *p++ = 1; /* XOR */
    *p++ = 4 << 3 | 2;
    p = put_varint(p, data_bytes);
    const size_t head_bytes = (size_t)(p - head);
    *out++ = 2 << 3 | 2;
    out = put_varint(out, head_bytes + data_bytes);
    memcpy(out, head, head_bytes);
    memcpy(out + head_bytes, data, data_bytes);
    return out + head_bytes + data_bytes;
}

size_t xorchunk_bytes_max(size_t n) { return (n / CHUNK_SAMPLES + 1) * CHUNK_HEAD_BYTES_MAX + n * SAMPLE_BYTES_MAX; }

size_t xorchunk_encode(const uint8_t *times, const uint8_t *values, size_t n, uint8_t *out)
{
    uint8_t *p = out;
    for (size_t i = 0; i < n; i += CHUNK_SAMPLES)
        p = put_chunk(p, times + 8 * i, values + 8 * i, n - i < CHUNK_SAMPLES ? n - i : CHUNK_SAMPLES);
    return (size_t)(p - out);
}
