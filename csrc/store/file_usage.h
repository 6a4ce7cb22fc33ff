/* file_usage.h: how much disk space a file's contents take. */
#ifndef ND_STORE_FILE_USAGE_H
#define ND_STORE_FILE_USAGE_H
#include "base/nd.h"

/* cffi:begin */
/* Returns the allocated bytes before the file's end, or -errno. st_blocks also counts those beyond it, where XFS
 * reserves up to as much again for a growing file. */
int64_t nd_file_allocated_bytes(int fd);
/* cffi:end */
#endif
