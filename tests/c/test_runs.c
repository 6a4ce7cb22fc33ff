/* test_runs.c: the commands of one read take one round of the log, also if several are for one key slot. */
#include "rounds_kit.h"

/* Sends the lines of `format`, which have up to three words and two places for the number. */
static void say_words(client *c, const char *format, uint32_t number, bool is_inline)
{
    char text[128], name[32], key[32], value[32];
    snprintf(text, sizeof text, format, number, number);
    for (char *line = strtok(text, "\r\n"); line; line = strtok(NULL, "\r\n")) {
        const bool has_value = sscanf(line, "%31s %31s %31s", name, key, value) == 3;
        if (is_inline)
            lines(c, "%s\r\n", line);
        else
            say(c, name, key, has_value ? value : NULL, has_value ? strlen(value) : 0);
    }
}

/* Sends `format` n times, with numbers below `key_count`. */
static void takes_one_round(const char *format, uint32_t n, uint32_t key_count, uint32_t reply_lines, bool is_inline)
{
    worker ws[WORKERS];
    start_stopped(ws);
    client c = connect_to(&ws[0]);
    for (uint32_t i = 0; i < n; i++)
        say_words(&c, format, i % key_count, is_inline);
    send_all(ws, &c);
    ND_ASSERT(rounds_to_finish(ws) == 1);
    serve(ws, &c, 1, n * reply_lines);
    ND_ASSERT(!memchr(c.in, '-', c.in_len));
    end_all(ws, &c, 1);
}

int main(void)
{
    for (int is_inline = 0; is_inline < 2; is_inline++) {
        slot_order = false;
        takes_one_round("INCR n\r\n", 100, 1, 1, is_inline);
        takes_one_round("INCR {n}%u\r\n", 100, 93, 1, is_inline);
        slot_order = true;
        takes_one_round("SET key:%u %u\r\n", 100, 93, 1, is_inline);
        takes_one_round("INCR key:%u\r\n", 100, 4, 1, is_inline);
        takes_one_round("SADD set:%u a\r\nINCR {set:%u}n\r\n", 20, 20, 2, is_inline);
        takes_one_round("INCR key:%u\r\nSCARD {key:%u}set\r\n", 50, 4, 2, is_inline);
    }
    return 0;
}
