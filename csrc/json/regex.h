/* regex.h: regular expressions for filters of JSON paths, whose matching never takes longer than text times pattern.
 *
 * All states are followed at once (Thompson, "Regular expression search algorithm", 1968), so there is nothing to go back to, and no
 * pattern that never ends. The syntax is that of Rust's regex crate, which RedisJSON's users write, without \p{…}, the flags u, U and
 * x, and set operations within classes. Letters outside of ASCII are compared as they are, also with (?i).
 */
#ifndef ND_REGEX_H
#define ND_REGEX_H
#include "base/nd.h"

typedef struct json_regex json_regex;
json_regex *json_regex_new(const nd_arg *text); /* NULL: it is malformed or too large */
void json_regex_free(json_regex *p);
/* Whether a part of the text, which is UTF-8, matches. *work goes down by what it costs; it ends when nothing is left. */
bool json_regex_matches(const json_regex *p, const nd_arg *text, int64_t *work);
#endif
