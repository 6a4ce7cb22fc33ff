/* loop.c: see loop.h. */
#include "turn/loop.h"

#include <errno.h>

enum { UV_IDLE = 6, UV_PREPARE = 9 }; /* in uv_handle_type */

static struct {
    nd_wake *wake;
    nd_libuv uv;
    void *loop, *idle, *prepare;
} attached;

static void do_nothing(void *idle) {}

/* This cannot be the idle handle's callback: there, uv_backend_timeout overlooks the idle handles that have yet to run. */
static void serve(void *prepare)
{
    const nd_libuv *uv = &attached.uv;
    uv->uv_idle_stop(attached.idle); /* the timeout is 0 while any idle handle is active */
    for (bool leaves = false; !leaves;) {
        uv->uv_update_time(attached.loop);
        const int timeout_ms = uv->uv_backend_timeout(attached.loop);
        const uint32_t ready = nd_wake_wait(attached.wake, timeout_ms);
        uv->uv_update_time(attached.loop);
        leaves = nd_wake_run_ready(attached.wake, ready) || timeout_ms == 0;
    }
    uv->uv_idle_start(attached.idle, do_nothing);
}

int nd_loop_attach(nd_wake *w, const nd_libuv *libuv, void *loop)
{
    ND_ASSERT(attached.wake == NULL);
    attached.wake = w;
    attached.uv = *libuv;
    attached.loop = loop;
    attached.idle = calloc(1, libuv->uv_handle_size(UV_IDLE));
    attached.prepare = calloc(1, libuv->uv_handle_size(UV_PREPARE));
    int rc =
        attached.idle && attached.prepare ? nd_wake_watch_fd(w, libuv->uv_backend_fd(loop), ND_WAKE_LOOP) : -ENOMEM;
    if (rc == 0)
        rc = libuv->uv_idle_init(loop, attached.idle);
    if (rc == 0)
        rc = libuv->uv_prepare_init(loop, attached.prepare);
    return rc < 0 ? rc : libuv->uv_prepare_start(attached.prepare, serve);
}
