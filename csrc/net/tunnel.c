/* tunnel.c: see tunnel.h. */
#include "net/tunnel.h"

#include <errno.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#define LENGTH_BYTES 2

static const uint8_t PROBE[1200];

int nd_tunnel_attach(nd_udp *u, nd_tunnel *t, int fd, int epoll)
{
    socklen_t size = sizeof t->peer.raw;
    struct epoll_event readable = {.events = EPOLLIN};
    if (getpeername(fd, (struct sockaddr *)t->peer.raw, &size) != 0 ||
        epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &readable) != 0)
        return -errno;
    t->peer.len = size;
    t->fd = fd;
    t->epoll = epoll;
    t->next = *nd_udp_tunnels(u);
    *nd_udp_tunnels(u) = t;
    return 0;
}

static void stop_using(nd_tunnel *t)
{
    if (!t->broken)
        (void)epoll_ctl(t->epoll, EPOLL_CTL_DEL, t->fd, NULL);
    t->broken = true;
}

void nd_tunnel_detach(nd_udp *u, nd_tunnel *t)
{
    nd_tunnel **link = nd_udp_tunnels(u);
    while (*link != t)
        link = &(*link)->next;
    *link = t->next;
    stop_using(t);
}

/* An IPv6 socket takes an IPv4 address in either form. */
static struct sockaddr_in6 as_ipv6(const nd_udp_addr *address)
{
    struct sockaddr_in four;
    struct sockaddr_in6 six;
    memcpy(&four, address->raw, sizeof four);
    memcpy(&six, address->raw, sizeof six);
    if (four.sin_family == AF_INET) {
        six.sin6_addr = (struct in6_addr){.s6_addr = {[10] = 0xFF, [11] = 0xFF}};
        memcpy(&six.sin6_addr.s6_addr[12], &four.sin_addr, 4);
    }
    return six;
}

nd_tunnel *nd_tunnel_find(nd_tunnel *first, const nd_udp_addr *peer)
{
    for (nd_tunnel *t = first; t; t = t->next) {
        const struct sockaddr_in6 a = as_ipv6(&t->peer), b = as_ipv6(peer);
        if (!t->broken && a.sin6_port == b.sin6_port && memcmp(&a.sin6_addr, &b.sin6_addr, sizeof a.sin6_addr) == 0)
            return t;
    }
    return NULL;
}

/* Returns the bytes that a system call has moved. */
static uint32_t bytes_moved(nd_tunnel *t, ssize_t result)
{
    if (result == 0 || (result < 0 && errno != EAGAIN && errno != EINTR))
        stop_using(t);
    return result > 0 ? (uint32_t)result : 0;
}

static void flush_output(nd_tunnel *t)
{
    if (!t->out_len || t->broken)
        return;
    const uint32_t sent = bytes_moved(t, send(t->fd, t->out, t->out_len, MSG_DONTWAIT | MSG_NOSIGNAL));
    t->out_len -= sent;
    memmove(t->out, t->out + sent, t->out_len);
}

static void queue_datagram(nd_tunnel *t, const uint8_t *data, uint16_t len)
{
    if (t->out_len + LENGTH_BYTES + len > sizeof t->out)
        flush_output(t);
    if (t->out_len + LENGTH_BYTES + len > sizeof t->out)
        return;
    memcpy(t->out + t->out_len, &len, LENGTH_BYTES);
    memcpy(t->out + t->out_len + LENGTH_BYTES, data, len);
    t->out_len += LENGTH_BYTES + len;
}

void nd_tunnel_send(nd_tunnel *t, const uint8_t *data, uint32_t len, uint32_t segment)
{
    for (uint32_t at = 0; at < len; at += segment)
        queue_datagram(t, data + at, (uint16_t)(len - at < segment ? len - at : segment));
    flush_output(t);
}

void nd_tunnel_confirm_udp(nd_tunnel *t)
{
    queue_datagram(t, (const uint8_t *)"", 0);
    flush_output(t);
}

void nd_tunnel_probe_udp(nd_udp *u, const nd_tunnel *t)
{
    (void)nd_udp_send(u, &t->peer, PROBE, sizeof PROBE, sizeof PROBE);
}

static bool is_probe(const uint8_t *data, uint32_t len) { return len == sizeof PROBE && memcmp(data, PROBE, len) == 0; }

bool nd_tunnel_on_udp(nd_tunnel *t, const uint8_t *data, uint32_t len)
{
    const bool probe = is_probe(data, len);
    t->hears_udp |= probe;
    return probe;
}

uint32_t nd_tunnel_receive(nd_tunnel *t, nd_udp_datagram *out, uint32_t room, uint32_t sender)
{
    uint32_t count = 0, at = 0;
    flush_output(t);
    if (t->broken)
        return 0;
    t->in_len -= t->in_delivered;
    memmove(t->in, t->in + t->in_delivered, t->in_len);
    t->in_len += bytes_moved(t, recv(t->fd, t->in + t->in_len, sizeof t->in - t->in_len, MSG_DONTWAIT));
    while (t->in_len - at >= LENGTH_BYTES) {
        uint16_t len;
        memcpy(&len, t->in + at, LENGTH_BYTES);
        if (t->in_len - at - LENGTH_BYTES < len)
            break;
        t->peer_hears_udp |= len == 0;
        if (len && count < room && !is_probe(t->in + at + LENGTH_BYTES, len))
            out[count++] = (nd_udp_datagram){t->in + at + LENGTH_BYTES, len, sender};
        at += LENGTH_BYTES + len;
    }
    t->in_delivered = at;
    return count;
}
