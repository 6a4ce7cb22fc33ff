/* A request's bytes, made from its op's pieces. */
#include "base/slot.h"
#include "load/load_impl.h"

static uint8_t *reserve_output(nd_load *l, size_t n)
{
    if (l->out_len + n > l->out_cap) {
        l->out_cap = (l->out_len + n) * 2;
        l->out = realloc(l->out, l->out_cap);
        ND_ASSERT(l->out);
    }
    return l->out + l->out_len;
}

static void put_digits(uint8_t *p, uint64_t v)
{
    for (int i = DIGITS - 1; i >= 0; i--, v /= 10)
        p[i] = (uint8_t)('0' + v % 10);
}

/* Appends a bulk string of random bytes. */
static void put_data(nd_load *l, const request *r)
{
    const nd_load_phase *phase = l->phase;
    uint32_t n = phase->sizes[load_random_below(l, phase->size_count)];
    uint8_t *p = reserve_output(l, (size_t)n + 32);
    int head = sprintf((char *)p, "$%u\r\n", n);
    uint8_t *data = p + head;
    if (phase->ops[r->op].flags & ND_LOAD_WRITES) {
        load_format_verifiable_value(data, n, l->noise, r);
    } else {
        for (uint32_t done = 0, part; done < n; done += part) {
            part = n - done < NOISE_BYTES / 2 ? n - done : NOISE_BYTES / 2;
            memcpy(data + done, l->noise + load_random_below(l, NOISE_BYTES / 2), part);
        }
    }
    memcpy(data + n, "\r\n", 2);
    l->out_len += (size_t)head + n + 2;
}

void load_format_request(nd_load *l, const request *r)
{
    const nd_load_op *op = &l->phase->ops[r->op];
    for (uint32_t i = 0; i < op->count; i++) {
        const nd_load_piece *piece = &l->phase->pieces[op->first + i];
        if (piece->kind == ND_LOAD_DATA) {
            put_data(l, r);
            continue;
        }
        uint8_t *p = reserve_output(l, piece->len + DIGITS);
        memcpy(p, piece->text, piece->len);
        l->out_len += piece->len;
        if (piece->kind == ND_LOAD_TEXT)
            continue;
        put_digits(p + piece->len, piece->kind == ND_LOAD_KEY ? r->key : load_random_below(l, l->phase->ints));
        l->out_len += DIGITS;
    }
}

uint32_t load_hash_slot_of_request(nd_load *l, const request *r)
{
    const nd_load_op *op = &l->phase->ops[r->op];
    for (uint32_t i = 0; i < op->count; i++) {
        const nd_load_piece *piece = &l->phase->pieces[op->first + i];
        uint8_t key[256];
        if (piece->kind != ND_LOAD_KEY || piece->len + DIGITS > sizeof(key))
            continue;
        memcpy(key, piece->text, piece->len);
        put_digits(key + piece->len, r->key);
        return nd_hash_slot(key, piece->len + DIGITS);
    }
    return (uint32_t)load_random_below(l, ND_SLOTS);
}
