/* wait.c: see wait.h. */
#include "groups/scripts/wait.h"

#include "base/num.h"

#define WAITAOF_ARGS 4

static const char *argument_error(const nd_arg *argv, uint32_t argc)
{
    int64_t n;
    if (!nd_parse_i64(argv[1].ptr, argv[1].len, &n))
        return "ERR value is not an integer or out of range";
    if (argc == WAITAOF_ARGS && (n < 0 || n > 1))
        return "ERR value is out of range, value must between 0 and 1";
    if (argc == WAITAOF_ARGS && (!nd_parse_i64(argv[2].ptr, argv[2].len, &n) || n < 0))
        return "ERR value is out of range, must be positive";
    if (!nd_parse_i64(argv[argc - 1].ptr, argv[argc - 1].len, &n))
        return "ERR timeout is not an integer or out of range";
    return n < 0 ? "ERR timeout is negative" : NULL;
}

void reply_to_wait_command_in_script(const nd_arg *argv, uint32_t argc, uint64_t copies, nd_reply *reply)
{
    const char *error = argument_error(argv, argc);
    if (error) {
        nd_reply_error(reply, error);
        return;
    }
    if (argc == WAITAOF_ARGS) {
        nd_reply_array(reply, 2);
        nd_reply_int(reply, 1);
    }
    nd_reply_int(reply, (int64_t)copies);
}
