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
    const uint8_t *p; /* its value; NULL = there is none */
    int64_t expire_ms;
    nd_arg text; /* the path as it was sent */
    json_path *path;
    json_found found; /* the values that it leads to */
    json_edits edits;
} document;

/* The document of argv[key] and what the path argv[path] finds there; without such an argument that is the root, as the older paths
 * have it. */
document document_at(nd_cmd *c, uint32_t key, uint32_t path);
/* The same for another path. */
void document_seek(document *d, const nd_arg *path);
void document_free(document *d);
static inline bool document_is_old(const document *d) { return json_path_is_old(d->path); }
/* "ERR Path '$.a' does not exist" and what else it might be. */
void document_missing(document *d, const char *or_else);

/* A value from an argument, added to d->edits.bytes; returns where. */
uint32_t document_value(document *d, const nd_arg *text);
/* Whether the edits may take more bytes; else the document would be too large, as the reply says. */
bool document_has_room(document *d);
/* Make the edits. */
void document_change(document *d);
/* All of it becomes the value at `from` in the edits' bytes; there may be none yet. */
void document_replace(document *d, uint32_t from);

/* ---- answers ---- */

#define NO_ANSWER INT64_MIN /* the value is not of the kind that was wanted */

/* One number for each place found: an array, or with an older path the first or the last one that there is. */
void document_reply(document *d, const int64_t *numbers, bool last, const char *or_else);
#endif
