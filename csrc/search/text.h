/* text.h: splits text into words and folds their case, in the same way for documents and queries.
 *
 * Character classes and case come from Unicode's tables (utf8proc). Bytes that are not UTF-8 count as letters and stay as they are.
 */
#ifndef ND_SEARCH_TEXT_H
#define ND_SEARCH_TEXT_H
#include "base/nd.h"

/* cffi:begin */
/* Tokenizer flags. They share their bits with the flags of a field (index.h). */
#define ND_TEXT_EXACT 2      /* nd_text_fold keeps the case */
#define ND_TEXT_IDEOGRAPHS 8 /* each Chinese, Japanese or Korean character is a word */
#define ND_TEXT_GROWTH 2     /* an output buffer needs this many bytes for each byte of input */

typedef struct nd_span {
    uint32_t begin, end; /* byte offsets */
} nd_span;

/* Writes the text with Unicode's simple case folding to `out`, and returns its length. */
uint32_t nd_text_fold(const uint8_t *p, uint32_t len, uint32_t rules, uint8_t *out);
/* Finds the next word from span->end on, sets *span to it, and writes it folded to `out`. Returns its length, or 0 at the end.
 *
 * A word consists of letters, digits, combining marks, underscores and characters that follow a backslash. A symbol outside ASCII, such
 * as an emoji, is a word by itself. Control characters are never part of a word, because the terms of tags begin with one. */
uint32_t nd_text_next_word(const uint8_t *p, uint32_t len, uint32_t rules, nd_span *span, uint8_t *out);
/* cffi:end */

/* Writes the next tag to `out`: the text up to the separator, trimmed of spaces and folded. *at exceeds len after the last one. */
uint32_t text_next_tag(const uint8_t *p, uint32_t len, uint32_t *at, uint8_t separator, uint32_t rules, uint8_t *out);
/* Compares two texts as memcmp would compare them after folding. */
int text_compare_folded(const uint8_t *a, uint32_t a_len, const uint8_t *b, uint32_t b_len);
/* Returns the size in bytes of the first character; len must be positive. *code is negative for a byte that is not
 * UTF-8. */
uint32_t text_decode_character(const uint8_t *p, uint32_t len, int32_t *code);
/* Parses the whole text as a number. Returns false if it is not one. */
bool text_parse_number(const uint8_t *p, uint32_t len, double *out);
#endif
