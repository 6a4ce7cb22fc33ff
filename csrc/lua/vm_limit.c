/* vm_limit.c: a script ends when it has taken its CPU time, wherever it is.
 *
 * The thread has a timer that counts its CPU time, so a busy machine stops no innocent script. The timer's signal comes every
 * TICK_MS while scripts run, and stops a tick after the last one; between them nothing is asked of the kernel.
 * A tick that arrives while the host's code runs is handled at the next safe point: vm_set_execution_context(VM_LUA) or vm_safe_point().
 */
#include <errno.h>
#include <setjmp.h>
#include <signal.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/long_work.h"
#include "lua/vm_int.h"

#define TICK_MS 10
#define LONG_CALLS 4 /* one command, such as a large SUNIONSTORE, uses at most this fraction of the limit */
#define SIGNAL (SIGRTMIN + 5)

#ifndef sigev_notify_thread_id
#define sigev_notify_thread_id _sigev_un._tid
#endif

static volatile sig_atomic_t place = VM_IDLE;
static volatile uint32_t number;      /* sequence number of the running script */
static volatile uint32_t ticks_max;   /* the running script's limit, in ticks */
static volatile uint32_t ticks, seen; /* ticks used by the script with number `seen` */
static volatile uint32_t call_ticks;  /* ticks since the last safe point; there is none inside a command */
static volatile sig_atomic_t armed;
static volatile sig_atomic_t tick_waits; /* a tick is deferred until a safe point */
static volatile uint64_t alive_us;       /* when keep_alive was last called; at first, the script's first tick */
static timer_t timer;
static pid_t timer_of; /* the thread that owns the timer; 0 = no timer yet */
static sigjmp_buf way_out;

void vm_safe_point(void)
{
    if (__builtin_expect(!tick_waits, 1))
        return;
    const sig_atomic_t before = place;
    place = VM_HOST;
    tick_waits = 0;
    call_ticks = 0;
    if (ticks > ticks_max) {
        place = VM_IDLE;
        siglongjmp(way_out, 1);
    }
    if (vm_now->keep_alive && nd_clock_us() - alive_us >= ND_KEEP_ALIVE_US) {
        vm_now->keep_alive(vm_now->keep_alive_ctx);
        alive_us = nd_clock_us();
    }
    place = before;
}

enum vm_place vm_set_execution_context(enum vm_place to)
{
    enum vm_place before = (enum vm_place)place;
    place = to;
    if (to == VM_LUA)
        vm_safe_point();
    return before;
}

static void arm_timer(void)
{
    const struct itimerspec once = {.it_value = {.tv_nsec = TICK_MS * 1000000}};
    armed = 1;
    timer_settime(timer, 0, &once, NULL);
}

static void on_tick(int sig)
{
    (void)sig;
    if (seen == number && place == VM_IDLE) { /* nothing ran since the last tick */
        armed = 0;
        return;
    }
    const int interrupted_errno = errno;
    const bool counts = place != VM_HOST || call_ticks++ <= ticks_max / LONG_CALLS;
    ticks = seen == number ? ticks + counts : 0;
    if (ticks == 0)
        alive_us = nd_clock_us();
    seen = number;
    arm_timer();
    tick_waits = place != VM_IDLE;
    if (place == VM_LUA)
        vm_safe_point();
    errno = interrupted_errno;
}

static void make_timer(void)
{
    pid_t self = (pid_t)syscall(SYS_gettid);
    if (timer_of == self)
        return;
    struct sigaction act = {.sa_handler = on_tick, .sa_flags = SA_NODEFER | SA_RESTART};
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGNAL, .sigev_notify_thread_id = self};
    ND_ASSERT(sigaction(SIGNAL, &act, NULL) == 0 && timer_create(CLOCK_THREAD_CPUTIME_ID, &event, &timer) == 0);
    timer_of = self;
    armed = 0;
}

void nd_vm_suspend(nd_vm *vm, void (*wait)(void *ctx), void *ctx)
{
    const sig_atomic_t before = place;
    const uint32_t used = seen == number ? ticks + 1 : 0;
    uint8_t own_way_out[sizeof way_out];
    memcpy(own_way_out, way_out, sizeof way_out);
    place = VM_IDLE;
    number++;
    const locale_t locale = uselocale(LC_GLOBAL_LOCALE);
    wait(ctx);
    uselocale(locale);
    vm_now = vm;
    if (before == VM_IDLE)
        return;
    memcpy(way_out, own_way_out, sizeof way_out);
    ticks_max = vm->cpu_ms / TICK_MS;
    number++;
    place = before;
    seen = used ? number : seen;
    ticks = used ? used - 1 : 0;
    tick_waits = ticks > ticks_max;
    call_ticks = 0;
    if (!armed)
        arm_timer();
}

bool vm_run_with_cpu_limit(nd_vm *vm, void (*f)(nd_vm *vm))
{
    if (!armed) {
        make_timer();
        arm_timer();
    }
    ticks_max = vm->cpu_ms / TICK_MS;
    number++;
    tick_waits = 0;
    if (sigsetjmp(way_out, 0) != 0) {
        number++;
        return false;
    }
    place = VM_LUA;
    f(vm);
    place = VM_IDLE;
    tick_waits = 0;
    number++;
    return true;
}
