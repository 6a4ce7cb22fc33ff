/* family.h: key families: rules that give keys without a hash tag an implied one, so that they share a vShard.
 *
 * A process has one table. It is filled before the first key is placed and then stays as it is, because it decides where
 * rows are stored. nodedb_node/families.py has the rules' syntax, and the order in which they are added.
 */
#ifndef ND_FAMILY_H
#define ND_FAMILY_H
#include "base/nd.h"

/* cffi:begin */
#define ND_FAMILY_RULES_MAX 64
#define ND_FAMILY_TEXT_BYTES 128 /* maximum length of a prefix or a family's name */
#define ND_FAMILY_EXACT 0        /* the key equals the prefix */
#define ND_FAMILY_SEGMENT 1      /* the prefix, a word and the delimiter; the name is the key up to that delimiter */
#define ND_FAMILY_PREFIX 2       /* the key begins with the prefix */

void nd_families_clear(void);
/* Adds a rule. The first rule that matches a key applies. */
void nd_families_add(uint32_t kind, const uint8_t *prefix, uint32_t prefix_len, uint8_t delimiter, const uint8_t *name,
                     uint32_t name_len);
uint32_t nd_family_rule_count(void);
/* cffi:end */

#define ND_FAMILY_FILTER_BYTES 4
/* Bit r of [i][b] is set if rule r can match a key whose byte i is b. */
extern uint64_t nd_family_filter[ND_FAMILY_FILTER_BYTES][256];

bool nd_family_match_rules(uint64_t candidates, nd_arg *key);

/* If a rule matches the key, replaces it by its family's name. The key has no database prefix; tags are not considered. */
static inline bool nd_family_match(nd_arg *key)
{
    uint64_t candidates = key->len ? nd_family_filter[0][key->ptr[0]] : 0;
    for (uint32_t i = 1; candidates && i < ND_FAMILY_FILTER_BYTES && i < key->len; i++)
        candidates &= nd_family_filter[i][key->ptr[i]];
    return __builtin_expect(candidates != 0, 0) && nd_family_match_rules(candidates, key);
}
#endif
