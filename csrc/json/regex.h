/* regex.h: regular expressions for filters of JSON paths, whose matching never takes longer than text times pattern.
 *
 * All states are followed at once (Thompson, "Regular expression search algorithm", 1968), so there is no backtracking,
 * and every match terminates. The syntax is that of Rust's regex crate, which RedisJSON's users write, without \p{…},
 * the flags u, U and x, and set operations within classes. (?i) folds only ASCII.
 */
#ifndef ND_REGEX_H
#define ND_REGEX_H
#include "base/nd.h"

typedef struct json_regex json_regex;
/* Returns NULL if the pattern is malformed or too large. Sets *is_unsupported if Rust's crate may match it differently. */
json_regex *json_regex_new(const nd_arg *text, bool *is_unsupported);
void json_regex_free(json_regex *p);
/* Whether any part of the UTF-8 text matches. Subtracts its cost from *work, and stops when that is used up. */
bool json_regex_matches(const json_regex *p, const nd_arg *text, int64_t *work);
#endif
