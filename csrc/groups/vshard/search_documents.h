/* search_documents.h: reads the contents of the documents that a search has found, in one pass over this worker's rows.
 */
#ifndef ND_SEARCH_DOCUMENTS_H
#define ND_SEARCH_DOCUMENTS_H
#include "engine/engine.h"

/* cffi:begin */
/* Reads the fields `names` of the documents with these keys (the bulk form of nd.document, commands/cmd_search.c). Both
 * lists are sequences of {u32 length, bytes}. *p receives a MessagePack array, valid until the next call, with one item
 * per document: an array of its values, nil if it no longer exists, or an error string. Returns the number of documents
 * read. Stops early when the result grows large, or at a key whose replica here is not current as of since_us
 * (nd_engine_check_replicas), so it may return 0. */
uint32_t nd_engine_read_documents(nd_engine *e, const uint8_t *keys, uint64_t keys_len, const uint8_t *names,
                                  uint64_t names_len, uint64_t since_us, const uint8_t **p, uint64_t *len);
/* cffi:end */
#endif
