/* cmd_staging.h: the internal commands that move a large value between vShards (groups/txn/transfer.h).
 *
 * Numbers are binary and little-endian. A list of pages has a u32 length before each page.
 */
#ifndef ND_CMD_STAGING_H
#define ND_CMD_STAGING_H
#include "commands/cmd.h"

#define STAGING_CHUNK_BYTES (1u << 20) /* a list of pages is at most this long, unless it has only one page */
#define STAGING_LASTS_MS 20000         /* a staging row expires this long after its last chunk */
#define STAGING_DONE 's'               /* the first byte of a reply that is not an error */
#define STAGING_LOST "ERR a large value changed or was lost while it was being copied"

typedef struct __attribute__((packed)) install_terms {
    uint64_t index; /* the log entry by which all pages were staged; the mirror's merge waits for it */
    uint64_t pages;
    int64_t expire_ms;
    uint8_t type;
} install_terms;

/* nd.export key numbers: replies STAGING_DONE and a list of the collection's pages with these u64 numbers, as many as
 * fit. Page 0 is the key's row. The engine appends the key's u64 changes_key_version. */
void cmd_nd_export(nd_cmd *c);
/* nd.stage name first pages: adds a list of pages to a staging row, from the u64 number `first` on, and replies
 * STAGING_DONE and its u64 log index. It may be repeated. */
void cmd_nd_stage(nd_cmd *c);
/* nd.install key name terms row: replaces the key by a staged value (nd_staged_install). */
void cmd_nd_install(nd_cmd *c);

extern const nd_cmd_reg nd_cmds_staging[];
#endif
