/* handoff.c: see handoff.h. */
#define _GNU_SOURCE 1 /* MSG_CMSG_CLOEXEC */
#include "turn/handoff.h"

#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "turn/turn.h"

#define SILENT_US 1000000 /* a worker without a heartbeat for so long gets no clients from the others */

/* A message is one byte with one descriptor, so an inbox's unread bytes count its clients. */
typedef struct socket_message {
    struct msghdr header;
    struct iovec data;
    alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))];
    char byte;
} socket_message;

static void init_message(socket_message *m)
{
    memset(m, 0, sizeof *m);
    m->data = (struct iovec){&m->byte, 1};
    m->header.msg_iov = &m->data;
    m->header.msg_iovlen = 1;
    m->header.msg_control = m->control;
    m->header.msg_controllen = sizeof m->control;
}

void nd_engine_set_inbox(nd_engine *e, uint32_t worker, uint32_t tls, int send_fd, int receive_fd)
{
    ND_ASSERT(e->node && worker < e->cfg.workers && tls <= 1);
    e->inboxes[tls][worker] = (client_inbox){send_fd, receive_fd};
}

void handoff_set_open(nd_engine *e, bool is_open)
{
    if (e->node)
        __atomic_store_n(&nd_shm_process_entry(e->node, e->cfg.self + 1)->takes_clients, is_open, __ATOMIC_RELAXED);
}

static bool takes_clients(const nd_engine *e, uint32_t worker)
{
    return __atomic_load_n(&nd_shm_process_entry(e->node, worker + 1)->takes_clients, __ATOMIC_RELAXED) &&
           __atomic_load_n(&nd_shm_metrics(e->node, worker + 1)->heartbeat_us, __ATOMIC_RELAXED) + SILENT_US >
               e->now_us;
}

static uint32_t served_clients(const nd_engine *e, uint32_t worker)
{
    return __atomic_load_n(&nd_shm_process_entry(e->node, worker + 1)->shared_port_clients, __ATOMIC_RELAXED);
}

static uint32_t all_clients(const nd_engine *e, uint32_t worker, bool tls)
{
    int waiting = 0;
    (void)ioctl(e->inboxes[tls][worker].receive_fd, FIONREAD, &waiting);
    return (uint32_t)waiting + served_clients(e, worker);
}

/* Prefers this worker among equals. */
static uint32_t least_loaded_worker(const nd_engine *e, bool tls)
{
    uint32_t best = e->cfg.self, fewest = all_clients(e, best, tls);
    for (uint32_t step = 1; step < e->cfg.workers; step++) {
        uint32_t worker = (e->cfg.self + step) % e->cfg.workers;
        if (served_clients(e, worker) >= fewest || !takes_clients(e, worker))
            continue;
        uint32_t clients = all_clients(e, worker, tls);
        if (clients < fewest) {
            best = worker;
            fewest = clients;
        }
    }
    return best;
}

bool handoff_send(nd_engine *e, int fd, bool tls)
{
    uint32_t worker = least_loaded_worker(e, tls);
    if (worker == e->cfg.self)
        return false;
    socket_message m;
    init_message(&m);
    const struct cmsghdr rights = {.cmsg_len = CMSG_LEN(sizeof fd), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
    memcpy(m.control, &rights, sizeof rights);
    memcpy(m.control + CMSG_LEN(0), &fd, sizeof fd);
    if (sendmsg(e->inboxes[tls][worker].send_fd, &m.header, MSG_NOSIGNAL) < 0)
        return false; /* the inbox is full */
    close(fd);
    return true;
}

int handoff_receive(int inbox)
{
    socket_message m;
    init_message(&m);
    int fd = -1;
    if (recvmsg(inbox, &m.header, MSG_CMSG_CLOEXEC) > 0 && m.header.msg_controllen >= CMSG_LEN(sizeof fd))
        memcpy(&fd, m.control + CMSG_LEN(0), sizeof fd);
    return fd;
}
