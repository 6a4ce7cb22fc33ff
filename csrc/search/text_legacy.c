/* text_legacy.c: see text_legacy.h. */
#include "search/text_legacy.h"

#include <string.h>

static bool is_letter(uint8_t c)
{
    return c >= 128 || c == '_' || (uint8_t)((c | 32) - 'a') < 26 || (uint8_t)(c - '0') < 10;
}

/* Lowercases a two-byte character, which covers most scripts that have case. */
static uint32_t lowercase_letter(uint32_t c)
{
    if ((c >= 0xC0 && c <= 0xDE && c != 0xD7) || (c >= 0x391 && c <= 0x3A9) || (c >= 0x410 && c <= 0x42F))
        return c + 32;
    if (c >= 0x400 && c <= 0x40F)
        return c + 80;
    const bool odd = (c >= 0x139 && c <= 0x148) || (c >= 0x179 && c <= 0x17E);
    if (odd)
        return c + (c & 1);
    const bool even =
        (c >= 0x100 && c <= 0x137 && c != 0x130) || (c >= 0x14A && c <= 0x177) || (c >= 0x460 && c <= 0x481);
    return even ? c | 1 : c;
}

void legacy_fold(uint8_t *p, uint32_t len)
{
    for (uint32_t i = 0; i < len; i++) {
        if ((uint8_t)(p[i] - 'A') < 26) {
            p[i] |= 32;
        } else if (p[i] >= 0xC3 && p[i] <= 0xDF && i + 1 < len && (p[i + 1] & 0xC0) == 0x80) {
            const uint32_t c = lowercase_letter((uint32_t)(p[i] & 31) << 6 | (p[i + 1] & 63));
            p[i] = (uint8_t)(0xC0 | c >> 6);
            p[++i] = (uint8_t)(0x80 | (c & 63));
        }
    }
}

/* Whether p is at a Chinese or Japanese character: U+3000 to U+9FFF, of which the first 64 are punctuation. */
static bool is_ideograph(const uint8_t *p, uint32_t left) { return left >= 3 && p[0] >= 0xE3 && p[0] <= 0xE9; }

uint32_t legacy_next_word(const uint8_t *p, uint32_t len, bool signs, nd_span *span, uint8_t *word)
{
    uint32_t i = span->end, n = 0;
    for (; i < len; i++) {
        if (n == 0)
            span->begin = i;
        if (signs && is_ideograph(p + i, len - i)) {
            if (n == 0 && (p[i] != 0xE3 || p[i + 1] != 0x80)) {
                memcpy(word, p + i, n = 3);
                i += 3;
            }
            if (n)
                break;
            i += 2;
            continue;
        }
        const bool escaped = p[i] == '\\' && i + 1 < len;
        if (escaped)
            i++;
        if ((escaped && p[i] >= ' ') || is_letter(p[i])) {
            if (n < LEGACY_BYTES_MAX)
                word[n++] = p[i];
        } else if (n) {
            break;
        }
    }
    span->end = i;
    legacy_fold(word, n);
    return n;
}
