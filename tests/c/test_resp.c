/* The scanner: whole commands, every split of them, inline words, and what is refused. Silent when all holds. */
#include "clients/resp.h"

#include <string.h>

static void scan_whole(const char *bytes, size_t len, uint32_t argc, const char **want)
{
    /* at every split: nothing before the last byte, then the same arguments, from memory that moved meanwhile */
    for (size_t cut = 0; cut <= len; cut++) {
        nd_resp r;
        nd_resp_init(&r);
        uint8_t *first = malloc(cut + 1), *all = malloc(len + 1);
        memcpy(first, bytes, cut);
        memcpy(all, bytes, len);
        if (cut < len)
            ND_ASSERT(nd_resp_scan(&r, first, cut) == 0);
        free(first);
        ND_ASSERT(nd_resp_scan(&r, all, len) == (int64_t)len);
        ND_ASSERT(r.argc == argc);
        for (uint32_t i = 0; i < argc; i++)
            ND_ASSERT(r.argv[i].len == strlen(want[i]) && memcmp(r.argv[i].ptr, want[i], r.argv[i].len) == 0);
        nd_resp_next(&r);
        ND_ASSERT(!nd_resp_has_partial_command(&r));
        free(all);
        nd_resp_free(&r);
    }
}

static void refused(const char *bytes, const char *error)
{
    nd_resp r;
    nd_resp_init(&r);
    uint8_t copy[256];
    memcpy(copy, bytes, strlen(bytes));
    ND_ASSERT(nd_resp_scan(&r, copy, strlen(bytes)) < 0);
    ND_ASSERT(strcmp(r.error, error) == 0);
    nd_resp_free(&r);
}

static void pipeline(void)
{
    char bytes[] = "*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING\r\n";
    size_t len = sizeof bytes - 1, at = 0;
    uint32_t argcs[3] = {1, 2, 1};
    nd_resp r;
    nd_resp_init(&r);
    for (int i = 0; i < 3; i++) {
        int64_t n = nd_resp_scan(&r, (uint8_t *)bytes + at, len - at);
        ND_ASSERT(n > 0 && r.argc == argcs[i]);
        at += (size_t)n;
        nd_resp_next(&r);
    }
    ND_ASSERT(at == len);
    nd_resp_free(&r);
}

static void huge_argument_table_is_returned(void)
{
    nd_resp r;
    nd_resp_init(&r);
    size_t cap = 5000 * 8 + 32, len = 0;
    uint8_t *bytes = malloc(cap);
    len += (size_t)snprintf((char *)bytes, cap, "*5000\r\n");
    for (int i = 0; i < 5000; i++)
        len += (size_t)snprintf((char *)bytes + len, cap - len, "$1\r\nx\r\n");
    ND_ASSERT(nd_resp_scan(&r, bytes, len) == (int64_t)len && r.argc == 5000);
    nd_resp_next(&r);
    ND_ASSERT(r.cap == 0);
    nd_resp_free(&r);
    free(bytes);
}

/* Whatever its pieces, a command that is too long is passed over without being kept, and what is behind it is a command again. */
static void too_long(const char *head, uint32_t args, size_t each, const char *why)
{
    const size_t cap = 64 + args * (each + 16);
    char *bytes = malloc(cap), *p = bytes + sprintf(bytes, "%s", head);
    for (uint32_t i = 0; i < args; i++) {
        p += sprintf(p, "$%zu\r\n", each);
        memset(p, 'x', each);
        p = (char *)memcpy(p + each, "\r\n", 2) + 2;
    }
    p += sprintf(p, "*1\r\n$4\r\nPING\r\n");
    nd_resp r;
    nd_resp_init(&r);
    uint32_t refused = 0, commands = 0;
    const size_t len = (size_t)(p - bytes), piece = 65537;
    for (size_t at = 0, have = 0; at < len;) {
        int64_t used = nd_resp_scan(&r, (uint8_t *)bytes + at, have - at);
        ND_ASSERT(used >= 0);
        if (used == 0) {
            ND_ASSERT(have < len && (!r.passing || have - at < 64));
            have = len - have < piece ? len : have + piece;
            continue;
        }
        refused += r.refused != NULL;
        ND_ASSERT(!r.refused || strcmp(r.refused, why) == 0);
        commands += r.argc == 1 && refused == 1;
        at += (size_t)used;
        nd_resp_next(&r);
    }
    ND_ASSERT(refused == 1 && commands == 1 && !nd_resp_has_partial_command(&r));
    nd_resp_free(&r);
    free(bytes);
}

/* As many as fit: a DEL of a million keys is one command. */
static void many_arguments(void)
{
    const uint32_t n = 2900000;
    char *bytes = malloc(16 + 6 * (size_t)n), *p = bytes + sprintf(bytes, "*%u\r\n", n);
    for (uint32_t i = 0; i < n; i++)
        p = (char *)memcpy(p, "$0\r\n\r\n", 6) + 6;
    nd_resp r;
    nd_resp_init(&r);
    ND_ASSERT(nd_resp_scan(&r, (uint8_t *)bytes, (size_t)(p - bytes)) == p - bytes && r.argc == n);
    nd_resp_free(&r);
    free(bytes);
}

/* The limits of who has not said who it is outlive a line of many words. */
static void limits_of_strangers_stay(void)
{
    nd_resp r;
    nd_resp_init(&r);
    r.strict = true;
    uint8_t words[4001], command[] = "*11\r\n";
    for (size_t i = 0; i < 4000; i++)
        words[i] = i % 2 ? ' ' : 'x';
    words[4000] = '\n';
    ND_ASSERT(nd_resp_scan(&r, words, sizeof words) == sizeof words && r.argc == 2000);
    nd_resp_next(&r);
    ND_ASSERT(nd_resp_scan(&r, command, sizeof command - 1) < 0);
    nd_resp_free(&r);
}

int main(void)
{
#define WHOLE(bytes, ...) \
    do { \
        const char *want[] = {__VA_ARGS__}; \
        scan_whole(bytes, sizeof(bytes) - 1, sizeof want / sizeof *want, want); \
    } while (0)
    WHOLE("*2\r\n$3\r\nGET\r\n$5\r\nkey:1\r\n", "GET", "key:1");
    WHOLE("*3\r\n$3\r\nSET\r\n$0\r\n\r\n$4\r\n\r\n\r\n\r\n", "SET", "", "\r\n\r\n");
    WHOLE("SET a  \"b c\\x41\\n\" 'd\\'e'\r\n", "SET", "a", "b cA\n", "d'e");
    WHOLE("PING\n", "PING");
    scan_whole("*0\r\n", 4, 0, NULL);
    scan_whole("*-1\r\n", 5, 0, NULL);
    scan_whole("\r\n", 2, 0, NULL);
    pipeline();
    huge_argument_table_is_returned();
    limits_of_strangers_stay();
    many_arguments();
    too_long("*20\r\n", 20, 1 << 20, ND_RESP_LONG_COMMAND);
    too_long("*3\r\n$3\r\nSET\r\n", 2, 16777217, ND_RESP_LONG_VALUE);
    too_long("*3000001\r\n", 3000001, 0, ND_RESP_LONG_COMMAND);
    refused("*x\r\n", "Protocol error: invalid multibulk length");
    refused("*2147483648\r\n", "Protocol error: invalid multibulk length");
    refused("*1\r\n$536870913\r\n", "Protocol error: invalid bulk length");
    refused("*1\r\n:1\r\n", "Protocol error: expected '$', got ':'");
    refused("*1\r\n$-1\r\n", "Protocol error: invalid bulk length");
    refused("*1\r\n$99999999999999999999\r\n", "Protocol error: invalid bulk length");
    refused("*1\r\n$1\r\nabc\r\n", "Protocol error: bulk string not ended by CRLF");
    refused("SET \"a\r\n", "Protocol error: unbalanced quotes in request");
    refused("SET \"a\"b\r\n", "Protocol error: unbalanced quotes in request");
    return 0;
}
