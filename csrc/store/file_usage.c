/* file_usage.c: see file_usage.h. */
#include "store/file_usage.h"

#include <errno.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <sys/ioctl.h>
#include <sys/stat.h>

/* Returns 0 if the file system does not list its extents. */
static int64_t bytes_allocated_from(int fd, uint64_t at)
{
    struct fiemap *map = calloc(1, sizeof *map + sizeof *map->fm_extents);
    int64_t bytes = 0;
    while (map) {
        *map = (struct fiemap){.fm_start = at, .fm_length = FIEMAP_MAX_OFFSET - at, .fm_extent_count = 1};
        if (ioctl(fd, FS_IOC_FIEMAP, map) != 0 || map->fm_mapped_extents == 0)
            break;
        const uint64_t begin = map->fm_extents[0].fe_logical, end = begin + map->fm_extents[0].fe_length;
        if (end <= at)
            break;
        bytes += (int64_t)(end - (begin > at ? begin : at));
        at = end;
    }
    free(map);
    return bytes;
}

int64_t nd_file_allocated_bytes(int fd)
{
    struct stat file;
    if (fstat(fd, &file) != 0)
        return -errno;
    const int64_t bytes = file.st_blocks * 512 - bytes_allocated_from(fd, (uint64_t)file.st_size);
    return bytes < 0 || bytes > file.st_size ? file.st_size : bytes; /* below 0 if the file has just grown */
}
