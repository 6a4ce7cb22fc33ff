/* family.c: see family.h. */
#include "base/family.h"

#include <string.h>

typedef struct rule {
    uint32_t kind, prefix_len, name_len;
    uint8_t delimiter;
    uint8_t prefix[ND_FAMILY_TEXT_BYTES], name[ND_FAMILY_TEXT_BYTES];
} rule;

uint64_t nd_family_filter[ND_FAMILY_FILTER_BYTES][256];
static rule rules[ND_FAMILY_RULES_MAX];
static uint32_t rules_n;

void nd_families_clear(void)
{
    memset(nd_family_filter, 0, sizeof nd_family_filter);
    rules_n = 0;
}

void nd_families_add(uint32_t kind, const uint8_t *prefix, uint32_t prefix_len, uint8_t delimiter, const uint8_t *name,
                     uint32_t name_len)
{
    ND_ASSERT(rules_n < ND_FAMILY_RULES_MAX && kind <= ND_FAMILY_PREFIX);
    ND_ASSERT(prefix_len > 0 && prefix_len <= ND_FAMILY_TEXT_BYTES && name_len <= ND_FAMILY_TEXT_BYTES);
    rule *r = &rules[rules_n];
    *r = (rule){.kind = kind, .prefix_len = prefix_len, .name_len = name_len, .delimiter = delimiter};
    memcpy(r->prefix, prefix, prefix_len);
    memcpy(r->name, name, name_len);
    for (uint32_t i = 0; i < ND_FAMILY_FILTER_BYTES; i++)
        for (uint32_t byte = 0; byte < 256; byte++)
            if (i >= prefix_len || prefix[i] == byte)
                nd_family_filter[i][byte] |= 1ull << rules_n;
    rules_n++;
}

uint32_t nd_family_rule_count(void) { return rules_n; }

static bool match_family_rule(const rule *r, nd_arg *key)
{
    if (key->len < r->prefix_len || memcmp(key->ptr, r->prefix, r->prefix_len) != 0)
        return false;
    if (r->kind == ND_FAMILY_SEGMENT) {
        const uint8_t *word = key->ptr + r->prefix_len, *end = memchr(word, r->delimiter, key->len - r->prefix_len);
        if (!end || end == word)
            return false;
        key->len = (uint32_t)(end - key->ptr);
        return true;
    }
    if (r->kind == ND_FAMILY_EXACT && key->len != r->prefix_len)
        return false;
    *key = (nd_arg){r->name, r->name_len};
    return true;
}

bool nd_family_match_rules(uint64_t candidates, nd_arg *key)
{
    for (; candidates; candidates &= candidates - 1)
        if (match_family_rule(&rules[__builtin_ctzll(candidates)], key))
            return true;
    return false;
}
