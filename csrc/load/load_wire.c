/* A client's connection: connecting, the preamble, reads, writes and reconnecting. */
#include <errno.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "load/load_impl.h"

#define FLUSH_BYTES (256u << 10) /* bytes to format before each write to the socket */

uint64_t load_monotonic_time(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * NS_PER_S + (uint64_t)t.tv_nsec;
}

static void set_epoll_events(nd_load *l, wire *w, bool writing, int how)
{
    struct epoll_event event = {.events = EPOLLIN | (writing ? EPOLLOUT : 0), .data.ptr = w};
    ND_ASSERT(epoll_ctl(l->epoll, how, w->fd, &event) == 0);
}

static void close_socket(wire *w)
{
    if (w->ssl)
        load_tls_end(w);
    if (w->fd >= 0)
        close(w->fd);
    w->fd = -1;
}

void load_wire_free(wire *w)
{
    close_socket(w);
    free(w->ring);
    free(w->rest);
    free(w->late);
}

/* Starts connecting. Returns false and sets errno on failure. */
bool load_wire_open(nd_load *l, wire *w, uint64_t now)
{
    const struct sockaddr_storage *to = &l->targets[w->target];
    int one = 1, fd = socket(to->ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return false;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof(one));
    socklen_t size = to->ss_family == AF_INET ? sizeof(struct sockaddr_in) : sizeof(struct sockaddr_in6);
    if (connect(fd, (const struct sockaddr *)to, size) < 0 && errno != EINPROGRESS) {
        int code = errno;
        close(fd);
        errno = code;
        return false;
    }
    w->fd = fd;
    w->state = WIRE_CONNECTING;
    w->reply = (reply){0};
    w->rest_len = w->late_len = w->late_at = 0;
    l->closed--;
    set_epoll_events(l, w, true, EPOLL_CTL_ADD);
    return true;
}

void load_wire_disconnect(nd_load *l, wire *w, uint64_t now, const char *why)
{
    if (why)
        snprintf(l->why, sizeof(l->why), "%s", why);
    close_socket(w);
    if (l->phase && w->state == WIRE_OPEN) {
        l->result->broken++;
        l->slice->broken++;
    }
    w->state = WIRE_CLOSED;
    l->closed++;
    load_count_lost_requests(l, w, now);
    load_reroute_waiting_requests(l, w, now);
}

static int64_t socket_send(wire *w, const uint8_t *p, size_t n)
{
    return w->ssl ? load_tls_send(w, p, n) : send(w->fd, p, n, MSG_NOSIGNAL);
}

/* Writes to the socket, and buffers what it does not accept. Returns false if the connection broke. */
static bool send_or_buffer(nd_load *l, wire *w, const uint8_t *p, size_t n, uint64_t now)
{
    int64_t took = socket_send(w, p, n);
    if (took < 0 && errno != EAGAIN && errno != EINTR) {
        load_wire_disconnect(l, w, now, strerror(errno));
        return false;
    }
    size_t left = n - (took > 0 ? (size_t)took : 0);
    if (left) {
        w->late = realloc(w->late, left);
        ND_ASSERT(w->late);
        memcpy(w->late, p + (n - left), left);
        w->late_len = (uint32_t)left;
        w->late_at = 0;
        set_epoll_events(l, w, true, EPOLL_CTL_MOD);
    }
    return true;
}

/* Sends the requests that wait, as far as the socket takes them. */
void load_wire_flush(nd_load *l, wire *w, uint64_t now)
{
    while (w->state == WIRE_OPEN && w->sent != w->tail && w->late_at == w->late_len) {
        l->out_len = 0;
        while (w->sent != w->tail && l->out_len < FLUSH_BYTES)
            load_format_request(l, &w->ring[w->sent++ & l->ring_mask]);
        if (!send_or_buffer(l, w, l->out, l->out_len, now))
            return;
    }
}

static void send_preamble(nd_load *l, wire *w, uint64_t now)
{
    w->greetings = l->preamble_replies;
    w->state = w->greetings ? WIRE_GREETING : WIRE_OPEN;
    set_epoll_events(l, w, false, EPOLL_CTL_MOD);
    if (!l->preamble_len || send_or_buffer(l, w, l->preamble, l->preamble_len, now))
        load_wire_flush(l, w, now);
}

/* Continues setting up a connection, after it has connected or TLS has progressed. */
static void continue_connecting(nd_load *l, wire *w, uint64_t now)
{
    if (w->state == WIRE_CONNECTING) {
        int code = 0;
        socklen_t size = sizeof(code);
        getsockopt(w->fd, SOL_SOCKET, SO_ERROR, &code, &size);
        if (code || (l->tls && !load_tls_begin(l, w))) {
            load_wire_disconnect(l, w, now, strerror(code ? code : EPROTO));
            return;
        }
        w->state = WIRE_SHAKING;
        if (l->tls)
            set_epoll_events(l, w, false, EPOLL_CTL_MOD);
    }
    int shaken = l->tls ? load_tls_handshake(l, w) : 1;
    if (shaken < 0)
        load_wire_disconnect(l, w, now, NULL);
    else if (shaken)
        send_preamble(l, w, now);
}

/* Handles a socket that has become writable. */
static void on_writable(nd_load *l, wire *w, uint64_t now)
{
    if (w->late_at < w->late_len) {
        int64_t took = socket_send(w, w->late + w->late_at, w->late_len - w->late_at);
        if (took < 0 && errno != EAGAIN && errno != EINTR) {
            load_wire_disconnect(l, w, now, strerror(errno));
            return;
        }
        w->late_at += took > 0 ? (uint32_t)took : 0;
        if (w->late_at < w->late_len)
            return;
        set_epoll_events(l, w, false, EPOLL_CTL_MOD);
    }
    load_wire_flush(l, w, now);
}

/* Handles a complete reply. Returns false if the connection is now broken. */
static bool handle_reply(nd_load *l, wire *w, uint64_t now)
{
    const reply *r = &w->reply;
    char text[ND_LOAD_TEXT_BYTES];
    if (r->type == '-')
        snprintf(text, sizeof(text), "%.*s", (int)r->text_len, (const char *)r->text);
    if (w->state == WIRE_GREETING) {
        if (r->type == '-') {
            load_wire_disconnect(l, w, now, text);
            return false;
        }
        if (--w->greetings == 0) {
            w->state = WIRE_OPEN;
            load_wire_flush(l, w, now);
        }
        return w->state == WIRE_OPEN || w->state == WIRE_GREETING;
    }
    if (w->head == w->sent) { /* an unsolicited reply: the server is closing */
        load_wire_disconnect(l, w, now, r->type == '-' ? text : "the server sent an unexpected reply");
        return false;
    }
    load_on_reply(l, w, now);
    return w->state == WIRE_OPEN;
}

static void on_readable(nd_load *l, wire *w)
{
    uint32_t kept = w->rest_len;
    if (kept)
        memcpy(l->in, w->rest, kept);
    int64_t got =
        w->ssl ? load_tls_recv(w, l->in + kept, IN_BYTES - kept) : recv(w->fd, l->in + kept, IN_BYTES - kept, 0);
    uint64_t now = load_monotonic_time();
    if (got < 0 && (errno == EAGAIN || errno == EINTR))
        return;
    if (got <= 0) {
        load_wire_disconnect(l, w, now, got ? strerror(errno) : "the server closed the connection");
        return;
    }
    size_t at = 0, n = kept + (size_t)got;
    while (at < n) {
        bool whole;
        w->reply.keeps = l->checking;
        int64_t took = load_scan_reply(&w->reply, l->in + at, n - at, &whole);
        if (took < 0) {
            load_wire_disconnect(l, w, now, "the server does not speak the Redis protocol");
            return;
        }
        at += (size_t)took;
        if (!whole)
            break;
        if (!handle_reply(l, w, now))
            return;
    }
    w->rest_len = (uint32_t)(n - at);
    if (w->rest_len) {
        w->rest = realloc(w->rest, w->rest_len);
        ND_ASSERT(w->rest);
        memcpy(w->rest, l->in + at, w->rest_len);
    }
}

void load_handle_socket_event(nd_load *l, wire *w, uint32_t events)
{
    if (w->state == WIRE_CONNECTING || w->state == WIRE_SHAKING)
        continue_connecting(l, w, load_monotonic_time());
    else if (w->state != WIRE_CLOSED && events & EPOLLOUT)
        on_writable(l, w, load_monotonic_time());
    if (w->state < WIRE_GREETING || !(events & (EPOLLIN | EPOLLHUP | EPOLLERR)))
        return;
    do
        on_readable(l, w);
    while (w->ssl && w->state >= WIRE_GREETING && load_tls_pending(w));
}
