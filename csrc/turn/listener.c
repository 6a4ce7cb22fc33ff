/* listener.c: see listener.h. */
#define _GNU_SOURCE 1 /* accept4 */
#include "turn/listener.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "clients/access.h"
#include "clients/budget.h"
#include "clients/tls.h"
#include "turn/handoff.h"
#include "turn/turn.h"

#define ACCEPTS_PER_POLL 64

static void refuse_client(nd_engine *e, int fd, bool tls)
{
    char line[176];
    int n = snprintf(line, sizeof line, "-%s\r\n", e->texts[ND_TEXT_MAXCLIENTS]);
    if (!tls && send(fd, line, (size_t)n, MSG_NOSIGNAL) < 0)
        e->m->errors++;
    close(fd);
}

static void serve_client(nd_engine *e, int fd, uint32_t listener)
{
    bool tls = listener & ND_LISTEN_TLS;
    if (!budget_admits_client(e) || !conn_new(e, fd, listener & ND_PORT_WORKER, tls))
        refuse_client(e, fd, tls);
}

static bool receive_client(nd_engine *e, uint32_t listener)
{
    int fd = handoff_receive(e->listen_fd[listener]);
    if (fd >= 0)
        serve_client(e, fd, listener);
    return fd >= 0;
}

static bool accept_client(nd_engine *e, uint32_t listener)
{
    struct sockaddr_storage from = {0};
    socklen_t from_len = sizeof from;
    int fd = accept4(e->listen_fd[listener], (struct sockaddr *)&from, &from_len, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd < 0)
        return false;
    bool tls = listener & ND_LISTEN_TLS, has_inbox = e->listen_fd[listener | ND_LISTEN_INBOX] >= 0;
    if (!access_accepts_client(e, fd, &from, tls))
        return true;
    int one = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    if (!has_inbox || !handoff_send(e, fd, tls))
        serve_client(e, fd, listener);
    return true;
}

void listener_accept_clients(nd_engine *e, uint32_t listener)
{
    bool tls = listener & ND_LISTEN_TLS;
    for (int i = 0; i < ACCEPTS_PER_POLL; i++) {
        if (tls && !tls_may_start_handshake(e)) {
            tls_pause_listener(e, listener, LISTENER | listener);
            return;
        }
        if (!(listener & ND_LISTEN_INBOX ? receive_client(e, listener) : accept_client(e, listener)))
            return; /* EAGAIN, a client that left, or no descriptors: the next poll tries again */
    }
}

int nd_engine_listen(nd_engine *e, int fd, uint32_t port_kind)
{
    ND_ASSERT(port_kind < LISTENERS && e->listen_fd[port_kind] < 0);
    struct epoll_event ev = {.events = EPOLLIN, .data.u32 = LISTENER | port_kind};
    if (epoll_ctl(e->epoll_fd, EPOLL_CTL_ADD, fd, &ev) < 0)
        return -errno;
    e->listen_fd[port_kind] = fd;
    if (port_kind & ND_LISTEN_INBOX)
        handoff_set_open(e, true);
    return 0;
}

int nd_engine_adopt_socket(nd_engine *e, int fd, uint32_t kind, uint32_t *idx, uint32_t *gen)
{
    if (e->refuses_sockets)
        return -ESHUTDOWN;
    conn *c = kind != ND_ADOPT_CLIENT || budget_admits_client(e) ? conn_new(e, fd, ND_PORT_HTTP, false) : NULL;
    if (!c)
        return -EMFILE;
    c->sidecar = kind != ND_ADOPT_CLIENT;
    c->slot_order |= c->sidecar;
    c->of_graphs = kind == ND_ADOPT_GRAPHS;
    c->of_tables = kind == ND_ADOPT_TABLES;
    if (c->sidecar)
        nd_engine_set_conn_user(e, c->idx, c->origin.gen, NULL);
    *idx = c->idx;
    *gen = c->origin.gen;
    return 0;
}

void nd_engine_unlisten(nd_engine *e)
{
    for (int i = 0; i < LISTENERS; i++) {
        if (e->listen_fd[i] < 0)
            continue;
        if (i & ND_LISTEN_INBOX) { /* it stays open in other processes, so epoll would go on reporting it */
            handoff_set_open(e, false);
            (void)epoll_ctl(e->epoll_fd, EPOLL_CTL_DEL, e->listen_fd[i], NULL);
        }
        close(e->listen_fd[i]);
        e->listen_fd[i] = -1;
    }
}
