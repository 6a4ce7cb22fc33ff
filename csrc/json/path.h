/* path.h: JSONPath, and the legacy paths of RedisJSON's first version, which begin with a dot or a name.
 *
 * $ .name ['name'] [0] [-1] [1,2] ['a','b'] [from:to:step] * .. and filters [?(@.price < 10 && @.name =~ "^a")] with ==
 * != < <= > >= =~ && || ! and parentheses; @ is the current value, $ the document. A path alone tests whether it
 * matches anything. Names outside of brackets are made of letters, digits and what else is no syntax.
 */
#ifndef ND_PATH_H
#define ND_PATH_H
#include "json/json.h"

#define JSON_PATH_BYTES_MAX 65536

typedef struct json_path json_path;
/* Parses a path. Returns NULL, with `error` set, if it is invalid. */
json_path *json_path_new(const nd_arg *text, char error[JSON_ERROR_CHARS]);
void json_path_free(json_path *p);
bool json_path_is_legacy(const json_path *p); /* a legacy path yields one value instead of an array */
bool json_path_is_root(const json_path *p);   /* whether it names the whole document */

typedef struct json_found { /* a path's matches, as offsets in the document */
    uint32_t *at;
    uint32_t n, cap;
    bool compares_bytes; /* set by the caller: arrays and objects are equal only if they are spelt alike */
    bool is_doubtful;    /* a filter has a pattern that regex.h does not support */
} json_found;
static inline void json_found_free(json_found *f) { free(f->at); }

#define JSON_FOUND_MAX 1000000
/* Finds all matches in order, with repeats if a value matches in several ways. Returns false if there are too many or
 * the search takes too long. The limit depends only on the document, because replicas must agree. */
bool json_find(const json_path *p, const uint8_t *doc, json_found *found);

/* What a path's last step names, when JSON.SET may have to create it. */
typedef enum json_new { JSON_NEW_NO, JSON_NEW_MEMBER, JSON_NEW_INDEX } json_new;
/* Reports whether the last step names a single member (*name) or an index, after steps that each have at most one
 * match. *in is the parent that those steps reach, or UINT32_MAX. */
json_new json_find_parent(const json_path *p, const uint8_t *doc, nd_arg *name, uint32_t *in);
#endif
