/* patch.h: JSON Merge Patch (RFC 7396). */
#ifndef ND_MERGE_PATCH_H
#define ND_MERGE_PATCH_H
#include "json/json.h"

/* Appends the patched target, which may be NULL, to *out. The patch's members replace the target's, null removes them,
 * and a patch that is not an object replaces the whole target. */
void json_merge(const uint8_t *target, const uint8_t *patch, json_bytes *out);
#endif
