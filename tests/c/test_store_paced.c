/* test_store_paced.c: beside slow appends, a checkpoint's writes are synchronous, and one that fails also fails the checkpoint. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>

#include "base/clock.h"
#include "store/store_impl.h"
#include "store_test.h"

#define VSHARDS 8
#define ROWS 4000

static _Atomic int data_fd = -1, paced_writes, failure;

static bool write_fails(int fd)
{
    if (fd != data_fd || !(fcntl(fd, F_GETFL) & O_DSYNC))
        return false;
    paced_writes++;
    errno = failure;
    return failure != 0;
}

ssize_t pwrite(int fd, const void *bytes, size_t len, off_t at)
{
    return write_fails(fd) ? -1 : syscall(SYS_pwrite64, fd, bytes, len, at);
}

ssize_t writev(int fd, const struct iovec *parts, int n)
{
    return write_fails(fd) ? -1 : syscall(SYS_writev, fd, parts, n);
}

/* Sets all rows to `index`, and returns the result of a checkpoint whose first commit is due to be paced. */
static int write_rows(nd_store *s, uint64_t index)
{
    for (uint32_t i = 0; i < ROWS; i++) {
        const nd_arg key = {(const uint8_t *)&i, sizeof i};
        ND_ASSERT(nd_store_put(s, i % VSHARDS, &key, ND_TYPE_STRING, (const uint8_t *)&index, sizeof index, 0) >= 0);
    }
    s->ckpt.turns.excess_burst_us = 1;
    s->ckpt.turns.paced_page_ns = 0;
    paced_writes = 0;
    ND_ASSERT(checkpoint_begin(s, VSHARDS, index) == 0);
    return checkpoint_await(s);
}

int main(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.floor_bytes = 0;
    int fd = memfd_create("turns", 0);
    nd_clock_set(1000000);
    ND_ASSERT(ftruncate(fd, ND_BACKGROUND_SHARED_BYTES) == 0 && nd_background_attach(fd) == 0);
    nd_store *s = open_store(&cfg, VSHARDS);
    ND_ASSERT(mdb_env_get_fd(s->io.env, &fd) == 0);
    data_fd = fd;
    ND_ASSERT(write_rows(s, 1) == 1 && paced_writes == 0);

    nd_background_on_append(1000000);
    nd_store_set_checkpoint_urgent(s, true);
    ND_ASSERT(write_rows(s, 2) == 1 && paced_writes == 0);
    nd_store_set_checkpoint_urgent(s, false);
    failure = ENOSPC;
    ND_ASSERT(write_rows(s, 3) == -ENOSPC);
    failure = 0;
    ND_ASSERT(write_rows(s, 4) == 1 && paced_writes > 0 && !(fcntl(fd, F_GETFL) & O_DSYNC));
    const uint64_t hash = nd_store_hash(s, 0);
    failure = EIO;
    ND_ASSERT(write_rows(s, 5) == -EIO);
    nd_store_close(s);

    failure = 0;
    s = open_store(&cfg, VSHARDS);
    ND_ASSERT(nd_store_applied_index(s, 0) == 4 && nd_store_hash(s, 0) == hash);
    for (uint32_t i = 0; i < ROWS; i++) {
        nd_row row;
        ND_ASSERT(nd_store_get(s, i % VSHARDS, &(nd_arg){(const uint8_t *)&i, sizeof i}, 0, false, &row) == 1);
        ND_ASSERT(memcmp(row.val, &(uint64_t){4}, sizeof(uint64_t)) == 0);
    }
    nd_store_close(s);
    scratch_remove(&dir);
    return 0;
}
