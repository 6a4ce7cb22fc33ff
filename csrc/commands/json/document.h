/* document.h: what the commands on JSON documents share: a key's document, what a path finds in it, and changes of it.
 *
 * As with typed.h, the first error is the reply, and after it every call does nothing. A document's bytes are the store's: they are
 * valid until the first change.
 */
#ifndef ND_COMMANDS_JSON_DOCUMENT_H
#define ND_COMMANDS_JSON_DOCUMENT_H
#include "commands/typed.h"
#include "json/edit.h"
#include "json/path.h"

#define ERR_NO_DOCUMENT "ERR could not perform this operation on a key that doesn't exist"
#define ERR_NOT_ROOT "ERR new objects must be created at the root"
#define ERR_LARGE_DOCUMENT "ERR the document would take more than 16777216 bytes"
#define ERR_LONG_ANSWER "ERR this answer is more than output_bytes_max: ask for a part of the document"

typedef struct document {
    nd_cmd *c;
    const nd_arg *key;
    nd_spot spot;
    const uint8_t *p; /* the document's bytes, or NULL if the key is missing */
    int64_t expire_ms;
    nd_arg text; /* the path as it was sent */
    json_path *path;
    json_found found; /* the path's matches */
    json_edits edits;
} document;

/* Opens the document argv[key], and evaluates the path argv[path]. The default is the root, as a legacy path. */
document document_open(nd_cmd *c, uint32_t key, uint32_t path);
/* Evaluates another path in the same document. */
void document_eval_path(document *d, const nd_arg *path);
void document_free(document *d);
static inline bool document_has_legacy_path(const document *d) { return json_path_is_legacy(d->path); }
/* Replies "ERR Path '$.a' does not exist", followed by the other possible cause in `or_else`. */
void document_reply_no_path(document *d, const char *or_else);

/* Parses an argument into d->edits.bytes, and returns the value's offset. */
uint32_t document_parse_value(document *d, const nd_arg *text);
/* Whether the edits may grow further. If not, replies that the document would be too large. */
bool document_check_size_limit(document *d);
/* Applies the collected edits. */
void document_apply_edits(document *d);
/* Replaces or creates the whole document with the value at `from` in the edits' bytes. */
void document_replace(document *d, uint32_t from);

/* ---- replies ---- */

#define NO_ANSWER INT64_MIN /* marks a match that has the wrong JSON type */

/* Replies with one number per match: as an array, or only the first or last for a legacy path. */
void document_reply(document *d, const int64_t *numbers, bool last, const char *or_else);
#endif
