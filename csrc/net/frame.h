/* frame.h: the header of a frame on a lane. Integers are little-endian; docs/internals/formats/lanes.md has the tables.
 *
 *     0 u32 body bytes · 4 u16 type · 6 u8 flags · 7 u8 class · 8 u64 id · 16 u32 deadline, remaining ms · 20 body
 */
#ifndef ND_FRAME_H
#define ND_FRAME_H
#include "base/nd.h"

/* cffi:begin */
#define ND_FRAME_HEADER_BYTES 20
#define ND_FRAME_CLASSES 4
#define ND_FRAME_ONEWAY 8    /* flags */
#define ND_FRAME_COMMANDS 34 /* frame types; groups/queues/forward.h describes the first three */
#define ND_FRAME_REPLIES 35
#define ND_FRAME_MESSAGES 37
#define ND_FRAME_BUNDLE 38 /* groups/raft_bundle.h */
/* cffi:end */
#endif
