/* See copy.h. */
#include "store/copy.h"

#include <errno.h>
#include <lmdb.h>
#include <string.h>

#include "base/num.h"
#include "wal/wal.h"

/* Offsets in a log entry of commands: see groups/batch.c. */
#define STAMP_AT 8
#define COMMANDS_AT 24
#define TIME_ID 590 /* id of nd.time, which comes first if the stamp is not the time (groups/entry_time.h) */
#define TIME_AT (COMMANDS_AT + 8 + 4 + 7)

int nd_store_copy(const char *path, int fd)
{
    MDB_env *env;
    int rc = mdb_env_create(&env);
    if (rc == 0) {
        rc = mdb_env_open(env, path, MDB_RDONLY | MDB_NOTLS, 0600);
        if (rc == 0)
            rc = mdb_env_copyfd2(env, fd, MDB_CP_COMPACT);
        mdb_env_close(env);
    }
    return rc > 0 ? -rc : rc == 0 ? 0 : -EUCLEAN; /* LMDB's own codes are negative */
}

/* Returns the log entry's write time as a stamp, or 0 if it has no commands. */
static uint64_t entry_timestamp(const nd_wal_rec *rec)
{
    uint64_t stamp = 0, ms;
    uint32_t digits;
    uint16_t id = 0;
    if (rec->type != ND_WAL_ENTRY || rec->kind != ND_WAL_DATA || rec->len < STAMP_AT + sizeof stamp)
        return 0;
    memcpy(&stamp, rec->data + STAMP_AT, sizeof stamp);
    if (rec->len > TIME_AT + sizeof digits)
        memcpy(&id, rec->data + COMMANDS_AT, sizeof id);
    if (id != TIME_ID)
        return stamp;
    memcpy(&digits, rec->data + TIME_AT, sizeof digits);
    bool told =
        digits <= rec->len - TIME_AT - sizeof digits && nd_parse_u64(rec->data + TIME_AT + sizeof digits, digits, &ms);
    return told ? ms << 16 : stamp;
}

static uint64_t newest_stamp_in_append(const uint8_t *seg, const nd_wal_append *at)
{
    uint64_t pos = 0, most = 0;
    nd_wal_rec rec;
    int rewritten;
    while (nd_wal_record_next(seg, at, &pos, &rec, &rewritten) == 1) {
        uint64_t stamp = entry_timestamp(&rec);
        most = stamp > most ? stamp : most;
    }
    return most;
}

uint64_t nd_log_offset_at_timestamp(const uint8_t *seg, uint64_t len, uint64_t segment_id, uint64_t stamp,
                                    uint64_t future, uint32_t *why)
{
    uint64_t off = ND_WAL_SEGMENT_HEADER_BYTES;
    nd_wal_append at;
    while (nd_wal_append_check(seg, len, off, segment_id, &at) == 1) {
        const uint64_t newest = newest_stamp_in_append(seg, &at);
        if (newest >= stamp && newest < future) {
            *why = ND_LOG_LATER;
            return off;
        }
        off += at.bytes;
    }
    *why = nd_wal_append_find(seg, len, off, segment_id, &at) == 1 ? ND_LOG_TORN : ND_LOG_ENDS;
    return off;
}
