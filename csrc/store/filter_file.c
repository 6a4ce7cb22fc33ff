/* filter_file.c: see filter_file.h. docs/internals/formats/store.md has the layout. */
#include "store/filter_file.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include "base/crc32c.h"

#define FILE_VERSION 1

typedef struct file_header { /* the filter's blocks follow */
    uint32_t version, slice;
    uint64_t applied_index, state_hash, keys;
    uint64_t empty_key_hash; /* identifies the store's hash seed */
    uint64_t crc;            /* of the blocks */
} file_header;

static const char *file_path(const nd_lmdb *io, uint32_t vshard, char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/filter-%u", io->path, vshard);
    return path;
}

static file_header header_for(const nd_lmdb *io, const nd_vshard_head *head, const nd_filter *filter)
{
    return (file_header){.version = FILE_VERSION,
                         .slice = head->slice,
                         .applied_index = head->applied_index,
                         .state_hash = head->hash,
                         .keys = head->count,
                         .empty_key_hash = nd_sip13(&io->sip, (const uint8_t *)"", 0),
                         .crc = nd_crc32c(0, (const void *)filter->word, filter->blocks * ND_FILTER_BLOCK_BYTES)};
}

static void write_file(const nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head, nd_filter *filter)
{
    char path[PATH_MAX];
    file_header header = header_for(io, head, filter);
    const struct iovec parts[] = {{&header, sizeof header}, {filter->word, filter->blocks * ND_FILTER_BLOCK_BYTES}};
    const ssize_t bytes = (ssize_t)(parts[0].iov_len + parts[1].iov_len);
    /* O_TRUNC would make ext4 write the file when it is closed. */
    const int fd = open(file_path(io, vshard, path), O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return;
    if (writev(fd, parts, 2) != bytes || ftruncate(fd, bytes) != 0)
        unlink(path);
    close(fd);
}

void nd_filter_file_save(nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head, uint64_t blocks)
{
    nd_filter *filter = nd_filter_new(blocks);
    uint64_t hash = 0;
    uint64_t rows_left = head->count + 1;
    if (filter && nd_lmdb_scan_key_hashes(io, head->slice, &hash, &rows_left, nd_filter_add_hash, filter) == 0 &&
        rows_left == 1)
        write_file(io, vshard, head, filter);
    free(filter);
}

static nd_filter *read_file(const nd_lmdb *io, int fd, const nd_vshard_head *head)
{
    struct stat file;
    file_header header;
    if (fstat(fd, &file) != 0 || (size_t)file.st_size < sizeof header + ND_FILTER_BLOCK_BYTES)
        return NULL;
    nd_filter *filter = nd_filter_new(((size_t)file.st_size - sizeof header) / ND_FILTER_BLOCK_BYTES);
    if (!filter)
        return NULL;
    const struct iovec parts[] = {{&header, sizeof header}, {filter->word, filter->blocks * ND_FILTER_BLOCK_BYTES}};
    if (readv(fd, parts, 2) == file.st_size) {
        const file_header expected = header_for(io, head, filter);
        filter->keys = head->count;
        if (memcmp(&header, &expected, sizeof header) == 0)
            return filter;
    }
    free(filter);
    return NULL;
}

nd_filter *nd_filter_file_load(const nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head)
{
    char path[PATH_MAX];
    const int fd = open(file_path(io, vshard, path), O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return NULL;
    nd_filter *filter = read_file(io, fd, head);
    close(fd);
    if (!filter)
        unlink(path);
    return filter;
}
