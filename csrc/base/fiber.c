/* fiber.c: see fiber.h. */
#include "base/fiber.h"

#include <stdlib.h>
#include <sys/mman.h>
#include <ucontext.h>

#ifdef __SANITIZE_ADDRESS__
#include <sanitizer/asan_interface.h>
#else
#define __sanitizer_start_switch_fiber(saved, stack, bytes) ((void)(saved))
#define __sanitizer_finish_switch_fiber(saved, stack, bytes) ((void)0)
#define __asan_unpoison_memory_region(p, bytes) ((void)0)
#endif

#define STACK_BYTES (8u << 20) /* as a thread's; only the part that is used takes memory */
#define GUARD_BYTES 65536

struct nd_fiber {
    ucontext_t own, caller;
    void (*fn)(void *ctx);
    void *ctx, *stack;
    const void *caller_stack; /* for AddressSanitizer */
    size_t caller_bytes;
    bool returned;
};

static thread_local nd_fiber *entered; /* makecontext cannot pass a pointer */

static void fiber_main(void)
{
    nd_fiber *f = entered;
    __sanitizer_finish_switch_fiber(NULL, &f->caller_stack, &f->caller_bytes);
    for (;;) {
        f->fn(f->ctx);
        f->returned = true;
        nd_fiber_suspend(f);
    }
}

static __attribute__((noinline)) void make_context(nd_fiber *f)
{
    const int rc = getcontext(&f->own);
    ND_ASSERT(rc == 0);
    f->own.uc_stack = (stack_t){.ss_sp = f->stack, .ss_size = STACK_BYTES};
    makecontext(&f->own, fiber_main, 0);
}

nd_fiber *nd_fiber_new(void (*fn)(void *ctx), void *ctx)
{
    void *stack =
        mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_STACK, -1, 0);
    if (stack == MAP_FAILED)
        return NULL;
    nd_fiber *f = malloc(sizeof *f);
    const int rc = mprotect(stack, GUARD_BYTES, PROT_NONE);
    ND_ASSERT(f && rc == 0);
    *f = (nd_fiber){.fn = fn, .ctx = ctx, .stack = stack};
    make_context(f);
    return f;
}

void nd_fiber_free(nd_fiber *f)
{
    if (!f)
        return;
    __asan_unpoison_memory_region(f->stack, STACK_BYTES);
    munmap(f->stack, STACK_BYTES);
    free(f);
}

bool nd_fiber_run(nd_fiber *f)
{
    void *saved = NULL;
    f->returned = false;
    entered = f;
    __sanitizer_start_switch_fiber(&saved, f->stack, STACK_BYTES);
    swapcontext(&f->caller, &f->own);
    __sanitizer_finish_switch_fiber(saved, NULL, NULL);
    return f->returned;
}

void nd_fiber_suspend(nd_fiber *f)
{
    void *saved = NULL;
    __sanitizer_start_switch_fiber(&saved, f->caller_stack, f->caller_bytes);
    swapcontext(&f->own, &f->caller);
    __sanitizer_finish_switch_fiber(saved, &f->caller_stack, &f->caller_bytes);
}
