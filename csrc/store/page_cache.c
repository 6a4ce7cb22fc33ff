/* page_cache.c: see page_cache.h. */
#include "store/page_cache.h"

#include <unistd.h>

#include "base/clock.h"
#include "store/store_impl.h"

#define WAIT_NS_MAX 500000000ull
#define NO_WAITS_NS 10000000000ull
#define ROWS_BEYOND 8 /* a scan looks at a few rows after its last */

/* A page may never arrive: its sector is unreadable, or the file system ignores requests. Then all walks read by themselves for
 * a while, which also reports damage. */
bool nd_page_wait_is_over(nd_store *s, nd_page_wait *wait, uint64_t missing)
{
    const uint64_t now_ns = nd_clock_ns(CLOCK_MONOTONIC);
    if (missing != wait->page)
        *wait = (nd_page_wait){missing, now_ns};
    else if (missing && now_ns - wait->since_ns > WAIT_NS_MAX)
        s->waits_for_pages_from_ns = now_ns + NO_WAITS_NS;
    if (now_ns < s->waits_for_pages_from_ns)
        wait->page = 0;
    return wait->page == 0;
}

void nd_store_disable_page_waits(nd_store *s) { s->waits_for_pages_from_ns = UINT64_MAX; }

bool nd_store_scan_is_cached(nd_store *s, uint32_t vshard, uint64_t cursor, uint32_t rows, nd_page_wait *wait)
{
    const nd_vs *v = nd_vshard_state(s, vshard);
    uint64_t missing = 0;
    if (nd_space_disk_only_rows(&v->keys) && nd_lmdb_read_begin(&s->io) == 0) {
        const uint64_t needed = (rows < v->keys.count ? rows : v->keys.count) + ROWS_BEYOND;
        missing = nd_lmdb_request_rows(s->io.reader, v->slice, cursor, needed, UINT64_MAX);
        nd_lmdb_read_end(&s->io);
    }
    return nd_page_wait_is_over(s, wait, missing);
}

/* Waits for the middle of each piece, so that the disk has work while the next is requested. */
void nd_page_cache_load(int fd, uint64_t at, uint64_t end)
{
    for (uint64_t bytes; at < end; at += bytes) {
        uint8_t byte;
        bytes = end - at < ND_BACKGROUND_TURN_BYTES ? end - at : ND_BACKGROUND_TURN_BYTES;
        const uint32_t turn = nd_background_begin_turn();
        nd_request_file_bytes(fd, at, bytes);
        const bool failed = pread(fd, &byte, 1, (off_t)(at + bytes / 2)) != 1;
        nd_background_end_turn(turn);
        if (failed)
            return;
    }
}
