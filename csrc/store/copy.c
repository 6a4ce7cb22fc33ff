/* See copy.h. */
#define _GNU_SOURCE
#include "store/copy.h"

#include <errno.h>
#include <fcntl.h>
#include <lmdb.h>
#include <pthread.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "store/readahead.h"
#include "store/trap.h"
#include "wal/wal.h"

/* Offsets in a log entry of commands: see groups/log/batch.c. */
#define STAMP_AT 8
#define COMMANDS_AT 24
#define TIME_ID 590 /* id of nd.time, which comes first if the stamp is not the time (groups/rows/entry_time.h) */
#define TIME_AT (COMMANDS_AT + 8 + 4 + 7)

#define TABLES 3
#define PIPE_BYTES (1 << 20)
#define LEAD_BYTES \
    (4u << 20) /* how far the reads are ahead of the output: LMDB's two buffers, the pipe, and some more */

/* LMDB's copy follows the trees, and would wait for each page. So it runs on a thread and writes to a pipe, while the caller
 * walks the same trees a little ahead of it with readahead, and passes the pipe's bytes on. */
typedef struct copying {
    MDB_env *env;
    int pipe[2], out;
    int copy_error, output_error;
    bool ended;
    double walked, passed; /* bytes */
} copying;

static void *run_lmdb_copy(void *arg)
{
    copying *c = arg;
    c->copy_error = mdb_env_copyfd2(c->env, c->pipe[1], MDB_CP_COMPACT);
    close(c->pipe[1]);
    return NULL;
}

static void pass_output_on(copying *c)
{
    const ssize_t bytes = splice(c->pipe[0], NULL, c->out, NULL, PIPE_BYTES, 0);
    if (bytes > 0) {
        c->passed += (double)bytes;
    } else if (bytes == 0 || errno != EINTR) {
        c->ended = true;
        c->output_error = bytes < 0 ? errno : 0;
    }
}

/* Failures are left for LMDB's copy to find. */
static void walk_table(copying *c, MDB_txn *txn, const char *name)
{
    MDB_dbi table;
    MDB_cursor *cursor;
    MDB_val key, value;
    if (mdb_dbi_open(txn, name, 0, &table) != 0 || nd_mdb_cursor_open(txn, table, &cursor) != 0)
        return;
    nd_readahead ahead = {.view = nd_table_view_of(txn, name), .values = true};
    /* The copy also writes the branches, which the cursor passes unseen. */
    const double scale = (double)(ahead.view.pages + 1) / ((double)(ahead.view.pages - ahead.view.branch_pages) + 1);
    while (ahead.view.map && !c->ended && nd_mdb_cursor_get(cursor, &key, &value, MDB_NEXT) == 0) {
        c->walked += scale * (double)nd_readahead_advance(&ahead, &key, &value);
        while (!c->ended && c->walked > c->passed + LEAD_BYTES)
            pass_output_on(c);
    }
    mdb_cursor_close(cursor);
}

static int copy_with_readahead(MDB_env *env, int fd)
{
    static const char *const names[TABLES] = {"expiry", "meta", "rows"}; /* in the order of the copy */
    copying c = {.env = env, .out = fd};
    pthread_t thread;
    MDB_txn *txn;
    int rc = mdb_txn_begin(env, NULL, MDB_RDONLY, &txn);
    if (rc != 0)
        return rc;
    if (pipe2(c.pipe, O_CLOEXEC) != 0) {
        rc = errno;
        mdb_txn_abort(txn);
        return rc;
    }
    (void)fcntl(c.pipe[0], F_SETPIPE_SZ, PIPE_BYTES);
    rc = pthread_create(&thread, NULL, run_lmdb_copy, &c);
    for (int i = 0; rc == 0 && i < TABLES; i++)
        walk_table(&c, txn, names[i]);
    while (rc == 0 && !c.ended)
        pass_output_on(&c);
    close(c.pipe[0]);
    if (rc == 0)
        pthread_join(thread, NULL);
    else
        close(c.pipe[1]);
    mdb_txn_abort(txn);
    return rc ? rc : c.output_error ? c.output_error : c.copy_error;
}

int nd_store_copy(const char *path, int fd)
{
    MDB_env *env;
    int rc = mdb_env_create(&env);
    if (rc == 0) {
        nd_trap_install(env);
        mdb_env_set_maxdbs(env, TABLES);
        rc = mdb_env_open(env, path, MDB_RDONLY | MDB_NOTLS | MDB_NORDAHEAD, 0600);
        if (rc == 0)
            rc = copy_with_readahead(env, fd);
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
