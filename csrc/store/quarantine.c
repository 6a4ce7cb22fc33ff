/* quarantine.c: see quarantine.h. */
#include "store/quarantine.h"

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "store/damage.h"
#include "store/lmdb_impl.h"

enum { UNMARKED, MARKED, SYNCED };

typedef struct spilled_row_header { /* header of a row in a `damaged-N` file; the key and the value follow */
    uint32_t crc, slice;
    uint64_t index;
    int64_t expire_ms;
    uint32_t len;
    uint16_t key_len, type;
} spilled_row_header;

static const char *mark_file_path(const nd_lmdb *io, uint32_t vshard, char path[PATH_MAX])
{
    if (vshard == ND_MARK_FILE)
        snprintf(path, PATH_MAX, "%s/damaged-file", io->path);
    else
        snprintf(path, PATH_MAX, "%s/damaged-%u", io->path, vshard);
    return path;
}

static const char *failed_writes_path(const nd_lmdb *io, uint32_t vshard, char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/failed-writes-%u", io->path, vshard);
    return path;
}

static int create_mark_file(const nd_lmdb *io, uint32_t vshard)
{
    char path[PATH_MAX];
    const int fd = open(mark_file_path(io, vshard, path), O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    return fd < 0 || close(fd) != 0 ? errno_from_lmdb(errno) : 0;
}

static bool set_damage_mark(nd_lmdb *io, uint32_t vshard)
{
    uint8_t expected = UNMARKED;
    const bool is_new = atomic_compare_exchange_strong(&io->marks[vshard], &expected, MARKED);
    io->marks_n += is_new;
    return is_new;
}

int nd_damage_marks_load(nd_lmdb *io)
{
    DIR *dir = opendir(io->path);
    if (!dir)
        return -errno;
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        unsigned vshard;
        if (strcmp(entry->d_name, "damaged-file") == 0)
            set_damage_mark(io, ND_MARK_FILE);
        else if (sscanf(entry->d_name, "damaged-%4u", &vshard) == 1 && vshard < ND_VSHARDS)
            set_damage_mark(io, vshard);
    }
    closedir(dir);
    return 0;
}

void nd_quarantine_vshard(nd_lmdb *io, uint32_t vshard)
{
    if (set_damage_mark(io, vshard))
        (void)create_mark_file(io, vshard); /* nd_damage_marks_sync tries again */
}

int nd_quarantine_lift(nd_lmdb *io, uint32_t vshard)
{
    char path[PATH_MAX];
    if (!nd_is_quarantined(io, vshard))
        return 0;
    if (unlink(failed_writes_path(io, vshard, path)) != 0 && errno != ENOENT)
        return -errno;
    if (unlink(mark_file_path(io, vshard, path)) != 0 && errno != ENOENT)
        return -errno;
    io->marks[vshard] = UNMARKED;
    io->marks_n--;
    return nd_lmdb_sync_directory(io->path);
}

void nd_failed_writes_append(nd_lmdb *io, uint32_t vshard, const nd_arg *key)
{
    char path[PATH_MAX];
    const int fd = open(failed_writes_path(io, vshard, path), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return;
    char *hex = key ? calloc(2 * (size_t)key->len + 1, 1) : NULL;
    if (hex) {
        for (uint32_t i = 0; i < key->len; i++)
            snprintf(hex + 2 * i, 3, "%02x", key->ptr[i]);
        dprintf(fd, "key %s\n", hex); /* if the disk is full, the file's name still identifies the vShard */
        free(hex);
    }
    close(fd);
    io->marks[vshard] = MARKED;
}

static int sync_failed_writes(const nd_lmdb *io, uint32_t vshard)
{
    char path[PATH_MAX];
    const int fd = open(failed_writes_path(io, vshard, path), O_WRONLY | O_CLOEXEC);
    if (fd < 0)
        return errno == ENOENT ? 0 : -errno;
    const int rc = fdatasync(fd) == 0 ? 0 : errno_from_lmdb(errno);
    close(fd);
    return rc;
}

int nd_damage_marks_sync(nd_lmdb *io)
{
    for (uint32_t vshard = 0; io->marks_n && vshard <= ND_MARK_FILE; vshard++) {
        if (io->marks[vshard] != MARKED)
            continue;
        io->marks[vshard] = SYNCED; /* set first, so that a concurrent append causes another sync */
        int rc = create_mark_file(io, vshard);
        if (rc == 0)
            rc = sync_failed_writes(io, vshard);
        if (rc == 0)
            rc = nd_lmdb_sync_directory(io->path);
        if (rc < 0) {
            io->marks[vshard] = MARKED;
            return rc;
        }
    }
    return 0;
}

int nd_quarantine_if_damaged(nd_lmdb *io, uint32_t vshard, int rc)
{
    if (!nd_lmdb_is_damage(rc))
        return rc;
    nd_quarantine_vshard(io, vshard);
    if (rc != ND_LMDB_BAD_VALUE)
        nd_quarantine_vshard(io, ND_MARK_FILE);
    return rc == ND_LMDB_BAD_WRITE ? -EIO : ND_STORE_DAMAGED;
}

/* ---- rows ---- */

static uint32_t spilled_row_crc(const spilled_row_header *head, const nd_disk_row *row)
{
    const uint32_t crc = nd_crc32c(0, (const uint8_t *)head + sizeof head->crc, sizeof *head - sizeof head->crc);
    return nd_crc32c(nd_crc32c(crc, row->key.ptr, row->key.len), row->val, row->len);
}

int nd_spill_begin(nd_spill *spill, nd_lmdb *io, uint32_t vshard, uint64_t applied_index)
{
    char path[PATH_MAX];
    struct stat file;
    const int rc = nd_damage_marks_sync(io);
    if (rc < 0)
        return rc;
    if (stat(mark_file_path(io, vshard, path), &file) != 0)
        return -errno;
    *spill = (nd_spill){.file = fopen(path, "ae"), .start = file.st_size, .index = applied_index};
    if (!spill->file)
        return -errno;
    setvbuf(spill->file, NULL, _IONBF, 0); /* nothing may be written after a failed append is cut off */
    return 0;
}

static void spill_append(nd_spill *spill, const void *bytes, size_t len)
{
    if (!spill->error && len && fwrite(bytes, len, 1, spill->file) != 1)
        spill->error = errno;
}

void nd_spill_add(nd_spill *spill, uint32_t slice, const nd_disk_row *row)
{
    spilled_row_header head = {0, slice, spill->index, row->expire_ms, row->len, (uint16_t)row->key.len, row->type};
    head.crc = spilled_row_crc(&head, row);
    spill_append(spill, &head, sizeof head);
    spill_append(spill, row->key.ptr, row->key.len);
    spill_append(spill, row->val, row->len);
}

int nd_spill_end(nd_spill *spill)
{
    const int fd = fileno(spill->file);
    if (!spill->error && fdatasync(fd) != 0)
        spill->error = errno;
    if (spill->error && ftruncate(fd, spill->start) != 0)
        spill->error = EIO;
    fclose(spill->file);
    return errno_from_lmdb(spill->error);
}

uint64_t nd_spill_bytes(const nd_lmdb *io, uint32_t vshard)
{
    char path[PATH_MAX];
    struct stat file;
    return stat(mark_file_path(io, vshard, path), &file) == 0 ? (uint64_t)file.st_size : 0;
}

int nd_spill_mark_vshard_incomplete(nd_lmdb *io, nd_wtx *w, uint32_t vshard, uint8_t flags)
{
    nd_quarantine state;
    const int rc = nd_lmdb_quarantine_get(io, w->txn, vshard, &state);
    state.flags |= flags;
    state.spilled_bytes = nd_spill_bytes(io, vshard);
    return rc < 0 ? rc : nd_lmdb_quarantine_put(io, w, vshard, &state);
}

/* Reads the next row into a new buffer, which begins at row->key.ptr. Returns 1, 0 if no whole row follows, or -errno. */
static int read_row(FILE *file, off_t left, spilled_row_header *head, nd_disk_row *row)
{
    if (fread(head, sizeof *head, 1, file) != 1)
        return ferror(file) ? -EIO : 0;
    const size_t len = (size_t)head->key_len + head->len;
    if (sizeof *head + len > (size_t)left)
        return 0;
    uint8_t *bytes = malloc(len + 1);
    if (!bytes)
        return -ENOMEM;
    *row = (nd_disk_row){0, {NULL, head->key_len}, bytes + head->key_len, head->len, head->type, head->expire_ms};
    row->key.ptr = bytes;
    if (fread(bytes, 1, len, file) == len && spilled_row_crc(head, row) == head->crc)
        return 1;
    free(bytes);
    return ferror(file) ? -EIO : 0;
}

int nd_spill_read(const nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head, nd_spilled_fn fn, void *ctx)
{
    char path[PATH_MAX];
    struct stat about;
    FILE *file = stat(mark_file_path(io, vshard, path), &about) == 0 ? fopen(path, "r+e") : NULL;
    if (!file)
        return errno == ENOENT ? 0 : -errno;
    spilled_row_header found;
    nd_disk_row row;
    off_t end = 0;
    int rc;
    while ((rc = read_row(file, about.st_size - end, &found, &row)) == 1) {
        const bool counts = found.index <= head->applied_index;
        row.hash = nd_sip13(&io->sip, row.key.ptr, row.key.len);
        rc = counts && (found.slice & ~ND_SLICE_PAGES) == head->slice ? fn(ctx, found.slice, &row) : 0;
        free((void *)row.key.ptr);
        if (rc < 0 || !counts)
            break;
        end = ftello(file);
    }
    if (rc == 0 && end < about.st_size && (ftruncate(fileno(file), end) != 0 || fdatasync(fileno(file)) != 0))
        rc = -errno;
    fclose(file);
    return rc;
}
