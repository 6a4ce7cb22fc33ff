/* text.c: see text.h. */
#include "search/text.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <utf8proc.h>

#define NUMBER_CHARS 64

typedef enum char_class {
    SEPARATOR,
    LETTER,
    EXTENDER, /* continues a word, but does not begin one */
    SINGLE,   /* is a word by itself */
} char_class;

uint32_t text_decode_character(const uint8_t *p, uint32_t len, int32_t *code)
{
    *code = p[0];
    if (p[0] < 128)
        return 1;
    const utf8proc_ssize_t size = utf8proc_iterate(p, len, code);
    if (size > 0)
        return (uint32_t)size;
    *code = -p[0];
    return 1;
}

static char_class classify_character(int32_t code, uint32_t rules)
{
    if (code < 0)
        return LETTER;
    if (code < 128)
        return code == '_' || (uint32_t)((code | 32) - 'a') < 26 || (uint32_t)(code - '0') < 10 ? LETTER : SEPARATOR;
    const utf8proc_property_t *of = utf8proc_get_property(code);
    const int category = of->category; /* the values of each major class are consecutive */
    if (category == UTF8PROC_CATEGORY_LO || category == UTF8PROC_CATEGORY_LM)
        return rules & ND_TEXT_IDEOGRAPHS && of->charwidth == 2 ? SINGLE : LETTER;
    if (category >= UTF8PROC_CATEGORY_MN && category <= UTF8PROC_CATEGORY_ME)
        return EXTENDER;
    if (category >= UTF8PROC_CATEGORY_SM && category <= UTF8PROC_CATEGORY_SO)
        return SINGLE;
    if (category == UTF8PROC_CATEGORY_CF) /* the zero-width joiners are part of the spelling in Persian and Hindi */
        return of->boundclass == UTF8PROC_BOUNDCLASS_EXTEND || of->boundclass == UTF8PROC_BOUNDCLASS_ZWJ ? EXTENDER
                                                                                                         : SEPARATOR;
    return category >= UTF8PROC_CATEGORY_PC && category <= UTF8PROC_CATEGORY_CC ? SEPARATOR : LETTER;
}

/* Writes the folded character and returns its size. One that full folding would expand, such as ß, is only lowercased. */
static uint32_t put_folded(int32_t code, uint8_t *out)
{
    if (code < 128) {
        *out = (uint8_t)(code < 0 ? -code : (uint32_t)(code - 'A') < 26 ? code | 32 : code);
        return 1;
    }
    int32_t folded[4];
    int unused = 0;
    const bool simple = utf8proc_decompose_char(code, folded, 4, UTF8PROC_CASEFOLD, &unused) == 1;
    return (uint32_t)utf8proc_encode_char(simple ? folded[0] : utf8proc_tolower(code), out);
}

uint32_t nd_text_fold(const uint8_t *p, uint32_t len, uint32_t rules, uint8_t *out)
{
    uint32_t n = 0;
    int32_t code;
    if (rules & ND_TEXT_EXACT) {
        memcpy(out, p, len);
        return len;
    }
    for (uint32_t i = 0; i < len; n += put_folded(code, out + n))
        i += text_decode_character(p + i, len - i, &code);
    return n;
}

uint32_t nd_text_next_word(const uint8_t *p, uint32_t len, uint32_t rules, nd_span *span, uint8_t *out)
{
    uint32_t i = span->end, n = 0;
    while (i < len) {
        int32_t code;
        const uint32_t escaped = p[i] == '\\' && i + 1 < len && p[i + 1] >= ' ';
        const uint32_t size = escaped + text_decode_character(p + i + escaped, len - i - escaped, &code);
        const char_class class = escaped ? LETTER : classify_character(code, rules);
        if (n && (class == SEPARATOR || class == SINGLE))
            break;
        if (n == 0)
            span->begin = i;
        i += size;
        if (n || class == LETTER || class == SINGLE)
            n += put_folded(code, out + n);
        if (class == SINGLE)
            break;
    }
    span->end = i;
    return n;
}

uint32_t text_next_tag(const uint8_t *p, uint32_t len, uint32_t *at, uint8_t separator, uint32_t rules, uint8_t *out)
{
    uint32_t from = *at, end = from;
    while (end < len && (p[end] != separator || !separator))
        end++;
    *at = end + 1;
    while (from < end && p[from] == ' ')
        from++;
    while (end > from && p[end - 1] == ' ')
        end--;
    return nd_text_fold(p + from, end - from, rules, out);
}

typedef struct fold_iterator { /* yields the bytes of a folded text */
    const uint8_t *p, *end;
    uint8_t bytes[4];
    uint32_t at, n;
} fold_iterator;

/* Returns -1 at the end. */
static int next_folded_byte(fold_iterator *f)
{
    if (f->at == f->n) {
        int32_t code;
        if (f->p == f->end)
            return -1;
        f->p += text_decode_character(f->p, (uint32_t)(f->end - f->p), &code);
        f->n = put_folded(code, f->bytes);
        f->at = 0;
    }
    return f->bytes[f->at++];
}

int text_compare_folded(const uint8_t *a, uint32_t a_len, const uint8_t *b, uint32_t b_len)
{
    fold_iterator left = {.p = a, .end = a + a_len}, right = {.p = b, .end = b + b_len};
    for (;;) {
        const int l = next_folded_byte(&left), r = next_folded_byte(&right);
        if (l != r || l < 0)
            return l - r;
    }
}

bool text_parse_number(const uint8_t *p, uint32_t len, double *out)
{
    char text[NUMBER_CHARS], *end;
    if (len == 0 || len >= sizeof text)
        return false;
    memcpy(text, p, len);
    text[len] = 0;
    *out = strtod(text, &end);
    return end == text + len && !isnan(*out);
}
