/* edit.h: edits of a document, which are collected and then applied: a single one in place, several in one pass.
 *
 * All positions are offsets in the original document. An edit inside a replaced or removed value is dropped.
 */
#ifndef ND_EDIT_H
#define ND_EDIT_H
#include "json/json.h"

typedef struct json_edit {
    uint32_t at;        /* offset of a value, or of an insertion */
    uint32_t cut;       /* bytes to remove; 0 for an insertion */
    uint32_t in;        /* offset of the array or object that gets the insertion */
    uint32_t from, add; /* the new value, in `bytes` */
    uint32_t number;    /* how many edits were added before this one */
    bool removes;       /* an object member's name is removed too */
} json_edit;

#define JSON_EDITS_MAX 250000 /* most edits at once, since they block other clients */

typedef struct json_edits {
    json_edit *v;
    uint32_t n, cap;
    json_bytes bytes;
    uint32_t depth; /* depth of the deepest new value */
} json_edits;

static inline void json_edits_free(json_edits *e)
{
    free(e->v);
    json_free(&e->bytes);
}

void json_edit_add(json_edits *e, json_edit one);
/* Replaces the value at `at` with the contents of e->bytes from `from` on. */
void json_edit_replace(json_edits *e, const uint8_t *doc, uint32_t at, uint32_t from);
void json_edit_remove(json_edits *e, const uint8_t *doc, uint32_t at);
/* Returns the nesting depth of a value; 0 for a scalar. */
uint32_t json_depth(const uint8_t *v);

/* Sorts the edits, and drops nested and repeated ones. Returns false, with `error` set, if there are too many or the
 * document would be too large. */
bool json_edits_normalize(json_edits *e, const uint8_t *doc, char error[JSON_ERROR_CHARS]);
/* Lists the containers around an edit, outermost first, and returns their number. *at is the start of the cut, which is
 * the member's name if that is removed too. */
uint32_t json_containers_around_edit(const json_edit *e, const uint8_t *doc, uint32_t around[JSON_DEPTH_MAX],
                                     uint32_t *at);
/* Writes the document with all normalized edits applied. Returns false if it would be nested too deeply. */
bool json_edits_apply(const json_edits *e, const uint8_t *doc, json_bytes *out);
#endif
