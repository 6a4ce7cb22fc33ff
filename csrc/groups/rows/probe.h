/* probe.h: a probe finds out which rows a command would read from disk, and lists them for a background fetch
 * (store/fetch.h).
 *
 * For most commands it is enough to look up the keys. If a key is a large collection stored in pages, or the command
 * scans, the command gets a trial run that ends at the first missing page. The trial's reply is dropped and its changes
 * are rolled back. A probe has no effect that a client can see, and the command never relies on it: a row that the
 * probe has missed is read when the command runs.
 *
 * If a command's trial runs keep finding all pages in memory, they are skipped until a page of its vShard is next read
 * from disk.
 */
#ifndef ND_PROBE_H
#define ND_PROBE_H
#include "engine/engine.h"

#define PROBE_CREDITS 4096

typedef struct probe_credit { /* counts a command's trial runs on one key that needed no disk read */
    uint8_t tag, hits;
    uint16_t pages_read; /* the vShard's count of pages read from disk, as of the last trial run */
} probe_credit;

typedef struct prober { /* one per worker */
    nd_reply reply;
    probe_credit credits[PROBE_CREDITS];
} prober;

/* The state of one probe: a check of which rows a command needs from disk. Use it only while the store records disk
 * reads instead of doing them (nd_store_begin_deferring_reads to nd_store_fetch_deferred_reads). `progress` is kept between probes of the
 * same command. */
typedef struct probe {
    nd_engine *e;
    prober *state;
    fetch_progress *progress;
    bool follows; /* set when a follower checks a replicated log entry; groups led elsewhere are then not skipped */
    bool stale;   /* the client may read from followers */
    bool ahead;   /* the command is further back in a pipeline, so it gets few probes */
    uint64_t replay_index; /* of the entry that is being replayed, which a vShard may already include; else 0 */
} probe;

/* Lists the rows that a command needs from disk, including those of the commands and keys nested in an internal
 * command, such as a transaction. `vshard` matters only to commands for a whole group. */
void probe_command(const probe *p, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Lists the rows needed from disk by commands encoded as in a log entry (batch.c). Stops at malformed bytes. */
void probe_commands(const probe *p, const nd_arg *commands);
/* Lists the rows needed from disk for a transaction's watched keys, encoded as in txn_request.watches. */
void probe_watches(const probe *p, const nd_arg *watches);
/* Lists the rows needed from disk for the keys that a script in database `db` declares. */
void probe_declared_keys(const probe *p, uint32_t db, const nd_arg *keys, uint32_t n);
/* Lists the key's row for fetching if it is only on disk. A collection's pages are not checked. */
void probe_key(const probe *p, const nd_arg *key);
/* Whether a row that a scan has found may need more from disk than the scan has read. */
bool probe_row_exceeds_leaf(const nd_row *row);
#endif
