/* delays.c: a preloaded library that delays syncs and datagrams, for delays.py. The file that ROUNDS_DELAYS names has
 * both delays in microseconds and the percentage of datagrams to drop, and may change while the process runs. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile struct {
    unsigned sync_us, link_us, loss_percent;
} *delays;

__attribute__((constructor)) static void map_delays(void)
{
    int fd = open(getenv("ROUNDS_DELAYS"), O_RDONLY);
    delays = mmap(NULL, sizeof *delays, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
}

static struct timespec after(unsigned us)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    long ns = t.tv_nsec + us * 1000L;
    return (struct timespec){t.tv_sec + ns / 1000000000, ns % 1000000000};
}

static void sleep_until(struct timespec t)
{
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &t, NULL))
        ;
}

int fdatasync(int fd)
{
    sleep_until(after(delays->sync_us));
    return syscall(SYS_fdatasync, fd);
}

ssize_t pwrite(int fd, const void *p, size_t n, off_t at)
{
    if (fcntl(fd, F_GETFL) & O_DSYNC)
        sleep_until(after(delays->sync_us));
    return syscall(SYS_pwrite64, fd, p, n, at);
}
ssize_t pwrite64(int, const void *, size_t, off64_t) __attribute__((alias("pwrite")));

/* Datagrams wait in a pipe, from which a thread sends each when it is due. */
typedef struct {
    struct timespec due;
    int fd;
    struct msghdr head;
    struct iovec body;
    struct sockaddr_in to;
    char control[64], bytes[];
} datagram;
static int queue[2];

static void *send_due(void *unused)
{
    for (datagram *d; read(queue[0], &d, sizeof d) == sizeof d; free(d)) {
        sleep_until(d->due);
        syscall(SYS_sendmsg, d->fd, &d->head, MSG_DONTWAIT);
    }
    return NULL;
}

static void start_sender(void)
{
    sigset_t all, old;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    if (pipe2(queue, O_CLOEXEC) || pthread_create(&(pthread_t){0}, NULL, send_due, NULL))
        abort();
    pthread_sigmask(SIG_SETMASK, &old, NULL);
}

ssize_t sendmsg(int fd, const struct msghdr *m, int flags)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    const struct sockaddr_in *to = m->msg_name;
    if (to && to->sin_family == AF_INET && m->msg_iovlen == 1 && random() % 100 < delays->loss_percent)
        return m->msg_iov->iov_len;
    if (!delays->link_us || !to || to->sin_family != AF_INET || m->msg_iovlen != 1 || m->msg_controllen > 64)
        return syscall(SYS_sendmsg, fd, m, flags);
    pthread_once(&once, start_sender);
    size_t n = m->msg_iov->iov_len;
    datagram *d = malloc(sizeof *d + n);
    *d = (datagram){after(delays->link_us),
                    fd,
                    {&d->to, sizeof *to, &d->body, 1, d->control, m->msg_controllen},
                    {d->bytes, n},
                    *to};
    memcpy(d->bytes, m->msg_iov->iov_base, n);
    if (m->msg_controllen)
        memcpy(d->control, m->msg_control, m->msg_controllen);
    return write(queue[1], &d, sizeof d) > 0 ? n : -1;
}
