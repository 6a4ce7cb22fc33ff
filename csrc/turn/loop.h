/* loop.h: makes the worker wait in its own epoll set instead of that of Python's event loop, which is libuv's.
 *
 * An idle handle keeps libuv from blocking. A prepare handle waits and runs turns for as long as libuv would have blocked: until
 * a timer is due, libuv's own epoll descriptor is readable, or a turn has called Python. So a turn that needs no Python
 * runs none. Only libuv's interface for embedding is used, through pointers, because uvloop has its own copy of the library.
 */
#ifndef ND_LOOP_H
#define ND_LOOP_H
#include "turn/wake.h"

/* cffi:begin */
typedef struct nd_libuv {
    size_t (*uv_handle_size)(int type);
    int (*uv_idle_init)(void *loop, void *idle);
    int (*uv_idle_start)(void *idle, void (*callback)(void *idle));
    int (*uv_idle_stop)(void *idle);
    int (*uv_prepare_init)(void *loop, void *prepare);
    int (*uv_prepare_start)(void *prepare, void (*callback)(void *prepare));
    int (*uv_backend_fd)(const void *loop);
    int (*uv_backend_timeout)(const void *loop);
    void (*uv_update_time)(void *loop);
} nd_libuv;

/* Call it once in a process. The loop must neither run after `w` is freed, nor be closed. Returns 0 or -errno. */
int nd_loop_attach(nd_wake *w, const nd_libuv *libuv, void *loop);
/* cffi:end */
#endif
