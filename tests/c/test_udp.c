/* Datagrams as they were sent, with and without GSO and GRO: sizes, order, senders, what is too large, who is not there. */
/* Proves: N26 */
#define _GNU_SOURCE
#include "net/udp.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static uint32_t mtu = UINT32_MAX; /* of the way out, and whether that takes several datagrams at once */
static bool way_has_gso = true;

/* Takes the place of libc's. The kernel says EINVAL to both: segments above the MTU, and a way without GSO. */
ssize_t sendmsg(int fd, const struct msghdr *msg, int flags)
{
    uint16_t segment = 0;
    if (msg->msg_controllen)
        memcpy(&segment, CMSG_DATA(CMSG_FIRSTHDR(msg)), sizeof segment);
    if ((segment && !way_has_gso) || segment > mtu) {
        errno = EINVAL;
        return -1;
    }
    if (!segment && msg->msg_iov->iov_len > mtu) {
        errno = EMSGSIZE;
        return -1;
    }
    return syscall(SYS_sendmsg, fd, msg, flags);
}

static int bound(const char *host, nd_udp_addr *own)
{
    nd_udp_addr any;
    ND_ASSERT(nd_udp_parse_addr(host, 0, &any) == 0);
    int fd = socket(strchr(host, ':') ? AF_INET6 : AF_INET, SOCK_DGRAM | SOCK_NONBLOCK, 0);
    ND_ASSERT(fd >= 0 && bind(fd, (struct sockaddr *)any.raw, any.len) == 0);
    socklen_t len = sizeof own->raw;
    memset(own, 0, sizeof *own);
    ND_ASSERT(getsockname(fd, (struct sockaddr *)own->raw, &len) == 0);
    own->len = len;
    return fd;
}

static void through(const char *host, uint32_t features, uint32_t segment, uint32_t total)
{
    static nd_udp_datagram got[ND_UDP_RECV_MAX];
    static nd_udp_addr from[ND_UDP_RECV_MAX];
    nd_udp_addr a, b;
    int fa = bound(host, &a), fb = bound(host, &b);
    nd_udp *ua, *ub;
    ND_ASSERT(nd_udp_open(fa, features, 1 << 20, &ua) == 0 && nd_udp_open(fb, features, 1 << 20, &ub) == 0);
    uint8_t *data = malloc(total);
    ND_ASSERT(data);
    for (uint32_t i = 0; i < total; i++)
        data[i] = (uint8_t)(i * 7 + i / 251);
    ND_ASSERT(nd_udp_send(ua, &b, data, total, segment) == 0);
    uint32_t at = 0;
    for (int tries = 0; at < total && tries < 1000; tries++) {
        int n = nd_udp_recv(ub, got, from);
        ND_ASSERT(n >= 0);
        for (int i = 0; i < n; i++) {
            uint32_t want = total - at < segment ? total - at : segment;
            ND_ASSERT(got[i].len == want && memcmp(got[i].data, data + at, want) == 0);
            ND_ASSERT(memcmp(from[got[i].sender].raw, a.raw, a.len) == 0 && from[got[i].sender].len == a.len);
            at += want;
        }
    }
    ND_ASSERT(at == total);
    nd_udp_stats sent, seen;
    nd_udp_stats_get(ua, &sent);
    nd_udp_stats_get(ub, &seen);
    ND_ASSERT(sent.bytes_out == total && seen.bytes_in == total &&
              seen.datagrams_in == (total + segment - 1) / segment);
    ND_ASSERT(!(sent.features & ND_UDP_GSO) || total <= segment || sent.calls_out < sent.datagrams_out);
    ND_ASSERT(nd_udp_send(ua, &b, data, 1, 1) == 0 && nd_udp_recv(ub, got, from) == 1);
    nd_udp_close(ub);
    close(fb);
    for (int tries = 0, found = 0; !found && (features & ND_UDP_ERRQUEUE);
         tries++) { /* nobody listens there any more */
        ND_ASSERT(tries < 1000);
        ND_ASSERT(nd_udp_send(ua, &b, data, 1, 1) == 0);
        ND_ASSERT(nd_udp_recv(ua, got, from) == 0);
        found = nd_udp_next_unreachable(ua, from);
        ND_ASSERT(!found || memcmp(from[0].raw, b.raw, 8) == 0);
    }
    nd_udp_close(ua);
    close(fa);
    free(data);
}

static void sizes_and_names(void)
{
    nd_udp_addr own, back;
    char text[64];
    int fd = bound("127.0.0.1", &own);
    nd_udp *u;
    ND_ASSERT(nd_udp_open(fd, ND_UDP_GSO | ND_UDP_GRO, 1 << 16, &u) == 0);
    int port = nd_udp_addr_text(&own, text);
    ND_ASSERT(strcmp(text, "127.0.0.1") == 0 && nd_udp_parse_addr(text, (uint16_t)port, &back) == 0);
    ND_ASSERT(memcmp(&own, &back, sizeof own) == 0);
    ND_ASSERT(nd_udp_parse_addr("localhost", 1, &back) == -EINVAL);
    ND_ASSERT(nd_udp_route_mtu(&own) >= 1500);
    static const uint8_t large[65507];
    ND_ASSERT(nd_udp_send(u, &own, large, sizeof large, sizeof large) >= 0);
    nd_udp_close(u);
    ND_ASSERT(nd_udp_open(-1, 0, 1 << 16, &u) == -EBADF);
    close(fd);
}

/* The kernel refuses the address, as it does without a route or behind a firewall: a lost datagram, not a broken socket. */
static void refused_by_the_kernel(void)
{
    static const uint8_t train[12000];
    nd_udp_addr own, all;
    nd_udp_stats stats;
    nd_udp *u;
    int fd = bound("127.0.0.1", &own);
    ND_ASSERT(nd_udp_open(fd, ND_UDP_GSO, 1 << 16, &u) == 0 && nd_udp_parse_addr("255.255.255.255", 9, &all) == 0);
    nd_udp_stats_get(u, &stats);
    uint32_t features = stats.features;
    ND_ASSERT(nd_udp_send(u, &all, train, sizeof train, 1200) == 0); /* EACCES: the socket may not broadcast */
    ND_ASSERT(nd_udp_send(u, &all, train, 1200, 1200) == 0);
    nd_udp_stats_get(u, &stats);
    ND_ASSERT(stats.dropped_error >= 2 && stats.features == features);
    nd_udp_close(u);
    close(fd);
}

/* An interface whose MTU shrank refuses trains for a while; one that cannot do them does so for good. */
static void trains_come_back_after_the_mtu_shrank(void)
{
    static const uint8_t train[12000];
    nd_udp_addr own;
    nd_udp_stats stats;
    nd_udp *u;
    int fd = bound("127.0.0.1", &own);
    ND_ASSERT(nd_udp_open(fd, ND_UDP_GSO, 1 << 20, &u) == 0);
    mtu = 1100;
    ND_ASSERT(nd_udp_send(u, &own, train, sizeof train, 1200) == 10);
    nd_udp_stats_get(u, &stats);
    ND_ASSERT(stats.features == ND_UDP_GSO && stats.calls_out == 0);
    ND_ASSERT(nd_udp_send(u, &own, train, 10000, 1000) == 0);
    nd_udp_stats_get(u, &stats);
    ND_ASSERT(stats.features == ND_UDP_GSO && stats.calls_out == 1);
    way_has_gso = false;
    ND_ASSERT(nd_udp_send(u, &own, train, 10000, 1000) == 0);
    nd_udp_stats_get(u, &stats);
    ND_ASSERT(stats.features == 0 && stats.calls_out == 11);
    mtu = UINT32_MAX;
    way_has_gso = true;
    nd_udp_close(u);
    close(fd);
}

/* A socket of both families names an IPv4 peer as the peer's own address says, also the one where nobody listens. */
static void both_families(void)
{
    static nd_udp_datagram got[ND_UDP_RECV_MAX];
    static nd_udp_addr from[ND_UDP_RECV_MAX];
    static const uint8_t train[3000];
    nd_udp_addr a, b;
    nd_udp *ua, *ub;
    char text[64];
    int fa = bound("::", &a), fb = bound("127.0.0.1", &b), discover = 0;
    ND_ASSERT(nd_udp_open(fa, ND_UDP_GSO | ND_UDP_GRO | ND_UDP_ERRQUEUE, 1 << 16, &ua) == 0);
    ND_ASSERT(nd_udp_open(fb, 0, 1 << 16, &ub) == 0);
    socklen_t len = sizeof discover;
    ND_ASSERT(getsockopt(fa, IPPROTO_IP, IP_MTU_DISCOVER, &discover, &len) == 0 && discover == IP_PMTUDISC_PROBE);
    ND_ASSERT(nd_udp_send(ua, &b, train, sizeof train, 1200) == 0 && nd_udp_recv(ub, got, from) == 3);
    ND_ASSERT(nd_udp_send(ub, &from[0], train, 1200, 1200) == 0 && nd_udp_recv(ua, got, from) == 1);
    int port = nd_udp_addr_text(&b, text);
    ND_ASSERT(nd_udp_addr_text(&from[0], text) == port && strcmp(text, "127.0.0.1") == 0);
    nd_udp_close(ub);
    close(fb);
    ND_ASSERT(nd_udp_send(ua, &b, train, 1200, 1200) == 0 && nd_udp_recv(ua, got, from) == 0);
    ND_ASSERT(nd_udp_next_unreachable(ua, from) == 1);
    ND_ASSERT(nd_udp_addr_text(&from[0], text) == port && strcmp(text, "127.0.0.1") == 0);
    nd_udp_close(ua);
    close(fa);
}

int main(void)
{
    static const uint32_t features[] = {0, ND_UDP_GSO, ND_UDP_GRO | ND_UDP_ERRQUEUE,
                                        ND_UDP_GSO | ND_UDP_GRO | ND_UDP_ERRQUEUE};
    static const uint32_t sizes[][2] = {
        {1200, 1}, {1200, 1200}, {1200, 30000}, {8900, 80001}, {8900, 8901}, {100, 9999},
    };
    for (size_t f = 0; f < sizeof features / sizeof *features; f++)
        for (size_t s = 0; s < sizeof sizes / sizeof *sizes; s++) {
            through("127.0.0.1", features[f], sizes[s][0], sizes[s][1]);
            through("::1", features[f], sizes[s][0], sizes[s][1]);
        }
    sizes_and_names();
    refused_by_the_kernel();
    trains_come_back_after_the_mtu_shrank();
    both_families();
    return 0;
}
