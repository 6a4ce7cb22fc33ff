/* receive.h: decodes and validates the messages of other nodes' workers. queues/forward.c has their format. */
#ifndef ND_GROUPS_RECEIVE_H
#define ND_GROUPS_RECEIVE_H
#include "engine/engine.h"

/* cffi:begin */
/* Handles a message of commands, replies or pub/sub items from the remote worker; reads run at the timestamp `stamp`.
 * Returns ND_TURN_PROPOSE if writes wait to be proposed, and 0 if none do. Returns -EBADMSG if the message is
 * malformed, in which case the items before the bad one were handled. The caller must flush afterwards. */
int nd_engine_remote_receive(nd_engine *e, uint32_t member, uint32_t kind, const uint8_t *p, uint64_t n,
                             uint64_t now_us, uint64_t stamp);
/* cffi:end */
#endif
