/* test_runs.c: the commands of one read take one round of the log, also if several are for one key slot. */
#include "rounds_kit.h"

/* Sends `format` n times, with the number modulo `key_count` for each of its two places. */
static void takes_one_round(const char *format, uint32_t n, uint32_t key_count, uint32_t reply_lines)
{
    worker ws[WORKERS];
    start_stopped(ws);
    client c = connect_to(&ws[0]);
    for (uint32_t i = 0; i < n; i++)
        lines(&c, format, i % key_count, i % key_count);
    send_all(ws, &c);
    ND_ASSERT(rounds_to_finish(ws) == 1);
    serve(ws, &c, 1, n * reply_lines);
    ND_ASSERT(!memchr(c.in, '-', c.in_len));
    end_all(ws, &c, 1);
}

int main(void)
{
    takes_one_round("SET key:%u %u\r\n", 100, 93, 1);
    takes_one_round("INCR n\r\n", 100, 1, 1);
    takes_one_round("INCR key:%u\r\n", 100, 4, 1);
    takes_one_round("SADD set:%u a\r\nINCR {set:%u}n\r\n", 20, 20, 2);
    takes_one_round("INCR key:%u\r\nSCARD {key:%u}set\r\n", 50, 4, 2);
    return 0;
}
