/* loop.c: see loop.h. */
#include "turn/loop.h"

#include <errno.h>

#define UV_IDLE 6 /* in uv_handle_type */

static struct {
    nd_wake *wake;
    nd_libuv uv;
    void *loop, *idle;
} attached;

static void serve(void *idle)
{
    const nd_libuv *uv = &attached.uv;
    uv->uv_idle_stop(idle); /* the timeout is 0 while any idle handle is active */
    for (bool leaves = false; !leaves;) {
        uv->uv_update_time(attached.loop);
        const int timeout_ms = uv->uv_backend_timeout(attached.loop);
        const uint32_t ready = nd_wake_wait(attached.wake, timeout_ms);
        uv->uv_update_time(attached.loop);
        leaves = nd_wake_run_ready(attached.wake, ready) || timeout_ms == 0;
    }
    uv->uv_idle_start(idle, serve);
}

int nd_loop_attach(nd_wake *w, const nd_libuv *libuv, void *loop)
{
    ND_ASSERT(attached.wake == NULL);
    attached.wake = w;
    attached.uv = *libuv;
    attached.loop = loop;
    attached.idle = calloc(1, libuv->uv_handle_size(UV_IDLE));
    int rc = attached.idle ? nd_wake_watch_fd(w, libuv->uv_backend_fd(loop), ND_WAKE_LOOP) : -ENOMEM;
    if (rc == 0)
        rc = libuv->uv_idle_init(loop, attached.idle);
    return rc < 0 ? rc : libuv->uv_idle_start(attached.idle, serve);
}
