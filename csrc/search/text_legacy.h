/* text_legacy.h: the text rules of apply levels below 8, which must never change.
 *
 * They know the case of Latin, Greek and Cyrillic letters only in part, and treat every character outside ASCII as a letter. Indexes use
 * them while a cluster may have older nodes, so that all nodes agree on the terms. Suggestions are stored with this folding.
 */
#ifndef ND_SEARCH_TEXT_LEGACY_H
#define ND_SEARCH_TEXT_LEGACY_H
#include "search/text.h"

#define LEGACY_BYTES_MAX 250 /* longer words and tags are truncated */

/* Lowercases in place; the length stays the same. */
void legacy_fold(uint8_t *p, uint32_t len);
/* As nd_text_next_word. signs: each Chinese or Japanese character is a word. */
uint32_t legacy_next_word(const uint8_t *p, uint32_t len, bool signs, nd_span *span, uint8_t *word);
#endif
