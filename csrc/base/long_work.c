/* long_work.c: see long_work.h. */
#include "base/long_work.h"

#include <stddef.h>

#define STEPS_PER_HOOK 2048

static thread_local struct {
    void (*hook)(void *ctx);
    void *ctx;
    unsigned steps;
} work;

void nd_long_work_set_hook(void (*hook)(void *ctx), void *ctx)
{
    work.hook = hook;
    work.ctx = ctx;
}

void nd_long_work_clear_hook(const void *ctx)
{
    if (work.ctx == ctx)
        nd_long_work_set_hook(NULL, NULL);
}

void nd_long_work_report_progress(void)
{
    if (++work.steps % STEPS_PER_HOOK == 0 && work.hook)
        work.hook(work.ctx);
}
