/* monitor.c: see monitor.h. */
#include "channels/monitor.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>

#include "base/database.h"
#include "commands/cmd_util.h"

#define ESCAPED_BYTES 4 /* the longest escape of one byte: \x00 */
#define HEAD_BYTES 128

static const nd_arg hidden = {(const uint8_t *)"(redacted)", 10};

/* Appends the argument, quoted and escaped as for redis-cli. */
static void put_argument(bytes *b, const nd_arg *arg)
{
    static const char named[256] = {['\\'] = '\\', ['"'] = '"',  ['\n'] = 'n', ['\r'] = 'r',
                                    ['\t'] = 't',  ['\a'] = 'a', ['\b'] = 'b'};
    uint8_t *begun = bytes_reserve(b, (size_t)arg->len * ESCAPED_BYTES + 3), *p = begun;
    /* A deferred command's keys already have their database prefix. */
    const uint32_t prefix = nd_db_prefix_length(arg->ptr, arg->len);
    *p++ = ' ';
    *p++ = '"';
    for (uint32_t i = prefix; i < arg->len; i++) {
        const uint8_t c = arg->ptr[i];
        if (named[c]) {
            *p++ = '\\';
            *p++ = (uint8_t)named[c];
        } else if (c >= 32 && c < 127) {
            *p++ = c;
        } else {
            *p++ = '\\';
            *p++ = 'x';
            *p++ = (uint8_t)"0123456789abcdef"[c >> 4];
            *p++ = (uint8_t)"0123456789abcdef"[c & 15];
        }
    }
    *p++ = '"';
    b->len += (size_t)(p - begun);
}

/* Whether the argument is a user name or a password. In HELLO, the client or user may itself be called "auth". */
static bool is_credential_arg(const nd_cmdrow *row, const nd_arg *argv, uint32_t i)
{
    if (strcmp(row->name, "auth") == 0)
        return i > 0;
    return strcmp(row->name, "hello") == 0 &&
           ((i > 1 && cmd_is_word(&argv[i - 1], "auth")) || (i > 2 && cmd_is_word(&argv[i - 2], "auth")));
}

static void put_line(bytes *b, uint32_t db, const char *who, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    struct timespec now;
    char *head = (char *)bytes_reserve(b, HEAD_BYTES);
    clock_gettime(CLOCK_REALTIME, &now);
    b->len +=
        (size_t)snprintf(head, HEAD_BYTES, "+%lld.%06ld [%u %s]", (long long)now.tv_sec, now.tv_nsec / 1000, db, who);
    for (uint32_t i = 0; i < argc; i++)
        put_argument(b, is_credential_arg(row, argv, i) ? &hidden : &argv[i]);
    memcpy(bytes_reserve(b, 2), "\r\n", 2);
    b->len += 2;
}

static void format_client_address(const conn *c, char *text, size_t n)
{
    struct sockaddr_in6 from = {0};
    socklen_t len = sizeof from;
    if (getpeername(c->fd, (struct sockaddr *)&from, &len) < 0)
        from.sin6_port = 0;
    char host[INET6_ADDRSTRLEN];
    address_text(&from, host, sizeof host);
    snprintf(text, n, strchr(host, ':') ? "[%s]:%u" : "%s:%u", host, ntohs(from.sin6_port));
}

static void send_lines(nd_engine *e, bytes *lines)
{
    if (lines->len)
        pubsub_send_monitor_lines(e, &(nd_arg){lines->p, (uint32_t)lines->len});
    free(lines->p);
    *lines = (bytes){0};
}

void monitor_show_command(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc)
{
    char who[INET6_ADDRSTRLEN + 10];
    const nd_cmdrow *row = c->last;
    if (!row || c->solo == SOLO_WAITS || c->asked || c->sidecar)
        return;
    if (strcmp(row->name, "discard") == 0)
        c->monitor_lines.len = 0;
    if (!(row->flags & ND_CMD_ADMIN)) {
        format_client_address(c, who, sizeof who);
        put_line(&c->monitor_lines, c->db, who, row, argv, argc);
    }
    if (c->queueing && strcmp(row->name, "multi") != 0)
        return;
    send_lines(e, &c->monitor_lines);
    monitor_flush(e); /* the calls of a script that ran at once */
}

void monitor_flush(nd_engine *e)
{
    send_lines(e, &e->pubsub->called);
    e->pubsub->ended = 0;
}

void monitor_record_script_call(nd_engine *e, uint32_t db, const nd_arg *argv, uint32_t argc)
{
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    if (row && !(row->flags & ND_CMD_ADMIN))
        put_line(&e->pubsub->called, db, "lua", row, argv, argc);
}

void monitor_end_script(nd_engine *e, bool done)
{
    if (!done)
        e->pubsub->called.len = e->pubsub->ended;
    e->pubsub->ended = e->pubsub->called.len;
}
