/* test_vm.c: the interpreter by itself: what a script may not do to the one after it, and how it ends that would not. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "lua/vm.h"

static nd_vm *vm;
static nd_reply reply;
static uint32_t calls;
static size_t answer_max = 1 << 20;

static nd_called answer(void *ctx, const nd_arg *argv, uint32_t argc, nd_reply *out, char error[ND_CALL_ERROR_BYTES])
{
    (void)ctx;
    calls++;
    if (argv[0].len == 3 && memcmp(argv[0].ptr, "end", 3) == 0)
        return ND_CALL_ENDS;
    if (argv[0].len == 2 && memcmp(argv[0].ptr, "no", 2) == 0) {
        snprintf(error, ND_CALL_ERROR_BYTES, "ERR no");
        return ND_CALL_REFUSED;
    }
    if (argv[0].len == 4 && memcmp(argv[0].ptr, "slow", 4) == 0)
        for (const uint64_t until = nd_clock_us() + 3000; nd_clock_us() < until;)
            continue;
    nd_reply_bulk(out, argv[argc - 1].ptr, argv[argc - 1].len);
    return ND_CALL_DONE;
}

static int permits(void *ctx, const nd_arg *argv, uint32_t argc)
{
    (void)ctx;
    (void)argv;
    return argc > 1;
}

static void note(void *ctx, int level, const char *text, size_t len)
{
    (void)ctx;
    (void)text;
    ND_ASSERT(level == 3 && len == 4);
}

static nd_ran run_text(const char *text)
{
    const char *error = NULL;
    const nd_arg code = {(const uint8_t *)text, (uint32_t)strlen(text)},
                 argv[2] = {{(const uint8_t *)"k", 1}, {(const uint8_t *)"v", 1}};
    const nd_vm_run run = {.keys = argv,
                           .args = argv + 1,
                           .keys_n = 1,
                           .args_n = 1,
                           .answer_max = answer_max,
                           .call = answer,
                           .permits = permits,
                           .log = note};
    nd_script *s = nd_vm_compile(vm, &code, &error);
    if (!s)
        fprintf(stderr, "%s: %s\n", text, error);
    ND_ASSERT(s);
    reply.len = 0;
    return nd_vm_run_script(vm, s, &run, &reply);
}

static void expect(const char *text, const char *answers)
{
    nd_ran ran = run_text(text);
    nd_reply_raw(&reply, "", 1);
    if (ran != ND_RAN || strcmp((const char *)reply.buf, answers) != 0)
        fprintf(stderr, "%s\n  %d %s  not %s\n", text, ran, (const char *)reply.buf, answers);
    ND_ASSERT(ran == ND_RAN && strcmp((const char *)reply.buf, answers) == 0);
}

static void expect_end(const char *text, const char *says)
{
    nd_ran ran = run_text(text);
    nd_reply_raw(&reply, "", 1);
    if (ran != ND_RAN_TOO_FAR || !strstr((const char *)reply.buf, says))
        fprintf(stderr, "%s\n  %d %s\n", text, ran, (const char *)reply.buf);
    ND_ASSERT(ran == ND_RAN_TOO_FAR && strstr((const char *)reply.buf, says));
}

static void nothing_is_left_of_a_script(void)
{
    expect("rawset(_G, 'left', 1) string.format = nil return {KEYS[1], ARGV[1]}", "*2\r\n$1\r\nk\r\n$1\r\nv\r\n");
    expect("return {os.clock() > 0, os.exit == nil, redis.REDIS_VERSION}", "*3\r\n:1\r\n:1\r\n$5\r\n7.4.0\r\n");
    expect("return {rawget(_G, 'left') == nil, string.format('%d', 3)}", "*2\r\n:1\r\n$1\r\n3\r\n");
    expect("cjson.encode_number_precision(3) return cjson.encode(1.23456)", "$4\r\n1.23\r\n");
    expect("return cjson.encode(1.23456)", "$7\r\n1.23456\r\n");
}

/* Also one that catches errors, is in a function of the library, or in a coroutine. */
static void a_script_that_never_ends_is_ended(void)
{
    nd_vm_set_cpu_limit(vm, 30);
    expect_end("while true do end", "too much time");
    expect_end("while true do pcall(function() while true do end end) end", "too much time");
    expect_end("coroutine.wrap(function() while true do end end)()", "too much time");
    expect_end("return string.find(string.rep('a', 60), string.rep('a*', 30) .. 'b')", "too much time");
    expect_end("while true do redis.pcall('get', 'x') end", "too much time");
    expect_end("local t = {} while true do t[1] = cjson.encode({1, 2}) end", "too much time");
    nd_vm_set_cpu_limit(vm, 10000);
    expect("return 1", ":1\r\n");
}

/* The host's code may run for most of the time, or for all of it once the reply is being made. */
static void time_in_the_host_counts(void)
{
    nd_vm_set_cpu_limit(vm, 30);
    expect_end("while true do redis.call('slow') end", "too much time");
    answer_max = 0;
    expect_end("local t = {} for i = 1, 100 do t = {t, t} end return t", "too much time");
    answer_max = 1 << 20;
    nd_vm_set_cpu_limit(vm, 10000);
}

static void count_call(void *n) { ++*(uint32_t *)n; }

static void a_long_script_keeps_its_worker_alive(void)
{
    uint32_t n = 0;
    nd_vm_set_keep_alive(vm, count_call, &n);
    nd_vm_set_cpu_limit(vm, 250);
    expect_end("while true do end", "too much time");
    ND_ASSERT(n >= 1);
    n = 0;
    expect_end("while true do redis.call('slow') end", "too much time");
    ND_ASSERT(n >= 1);
    nd_vm_set_keep_alive(vm, NULL, NULL);
    nd_vm_set_cpu_limit(vm, 10000);
}

static void expect_error(const char *text, const char *begins)
{
    ND_ASSERT(run_text(text) == ND_RAN && reply.len > strlen(begins));
    if (memcmp(reply.buf, begins, strlen(begins)) != 0)
        fprintf(stderr, "%s\n  %.*s\n", text, (int)reply.len, (const char *)reply.buf);
    ND_ASSERT(memcmp(reply.buf, begins, strlen(begins)) == 0);
}

static void no_metamethod_of_an_error_object_runs(void)
{
    static const char library[] = "\0#!lua name=bad\n"
                                  "redis.register_function({})\0f";
    const char *error = NULL;
    expect_error("error(setmetatable({}, {__index = function() error('x') end}))", "-ERR unknown error script:");
    expect_error("error(setmetatable({}, {__index = function() while true do end end}))", "-ERR unknown error script:");
    expect_error("error(setmetatable({err = 'MY text'}, {__newindex = error}))", "-MY text script:");
    ND_ASSERT(!nd_vm_compile(vm, &(nd_arg){(const uint8_t *)library, sizeof library - 1}, &error));
    ND_ASSERT(strstr(error, "registering functions: ERR redis.register_function must get a function name"));
}

static void recursion_has_an_end(void)
{
    expect_error("return string.find(string.rep('a', 300000), string.rep('a?', 300000))",
                 "-ERR user_script:1: pattern too");
    expect("local n, s, p = 0, ('a'):rep(300000), ('a?'):rep(300000) "
           "for _, f in ipairs({'match', 'gmatch', 'gfind', 'gsub'}) do "
           "n = n + (select(2, pcall(string[f], s, p, '')):find('too complex') and 1 or 0) end return n",
           ":4\r\n");
    expect("return {string.find(('a'):rep(2000), ('a?'):rep(2000))}", "*2\r\n:1\r\n:2000\r\n");
    expect("return (string.find('x' .. ('?'):rep(9000), ('?'):rep(9000), 1, true))", ":2\r\n");
    expect("cjson.decode_max_depth(1e7) return pcall(cjson.decode, ('['):rep(1e6)) and 1 or 2", ":2\r\n");
    expect("cjson.encode_max_depth(1e7) local t = {} t[1] = t return pcall(cjson.encode, t) and 1 or 2", ":2\r\n");
    expect("return pcall(cmsgpack.unpack, ('\\145'):rep(1e6)) and 1 or 2", ":2\r\n");
    expect("local function f() return ('a'):gsub('a', f) end return pcall(f) and 1 or 2", ":2\r\n");
    expect("local function f() coroutine.wrap(f)() end return pcall(f) and 1 or 2", ":2\r\n");
}

static void pcall_gives_the_text_of_an_error(void)
{
    expect("return select(2, pcall(redis.call, 'no'))", "$6\r\nERR no\r\n");
    expect("return select(2, pcall(error, {code = 7})).code", ":7\r\n");
    expect("return select(2, xpcall(function() redis.call('no') end, type))", "$5\r\ntable\r\n");
}

static void memory_has_an_end(void)
{
    expect(
        "local kept = {} for i = 1, 200 do kept[i] = (kept[1] or ('x'):rep(1e5)) .. i end " /* 20 MB, and 100 MB of garbage */
        "for i = 1, 1000 do local garbage = kept[1] .. i end return #kept",
        ":200\r\n");
    expect_end("local t = {} for i = 1, 1e9 do t[i] = {i} end", "memory");
    expect_end("return string.rep('x', 1e8)", "memory");
    expect_end("local ok = pcall(string.rep, 'x', 1e8) return ok and 1 or 2", "memory");
    ND_ASSERT(run_text("local t = {} t[1], t[2] = t, t return t") == ND_RAN && reply.len > 1 << 20 &&
              reply.len < 2 << 20);
    expect("local function f() return f() + 1 end return select(2, pcall(f)):match('stack overflow')",
           "$14\r\nstack overflow\r\n");
}

/* The interpreter's buffer shrinks when garbage is collected, though nothing is free for a smaller one. */
static void a_library_may_leave_little_memory(void)
{
    static const char text[] = "\0#!lua name=big\n"
                               "local s, part = 'x' "
                               "for i = 1, 23 do part = s s = s .. s end "
                               "local all = s .. part "
                               "redis.register_function('f', function() return #all end)\0f";
    const char *error = NULL;
    nd_script *s = nd_vm_compile(vm, &(nd_arg){(const uint8_t *)text, sizeof text - 1}, &error);
    ND_ASSERT(s);
    reply.len = 0;
    ND_ASSERT(nd_vm_run_script(vm, s, &(nd_vm_run){.call = answer}, &reply) == ND_RAN);
    ND_ASSERT(reply.len == 11 && memcmp(reply.buf, ":12582912\r\n", 11) == 0);
}

static void what_ends_a_script_is_not_caught(void)
{
    calls = 0;
    ND_ASSERT(run_text("pcall(redis.call, 'end') redis.call('get', 'x') return 1") == ND_RAN_ENDED);
    ND_ASSERT(reply.len == 0 && calls == 1);
    ND_ASSERT(run_text("xpcall(function() redis.pcall('end') end, function() end) redis.call('get')") == ND_RAN_ENDED);
    ND_ASSERT(run_text("coroutine.resume(coroutine.create(function() redis.call('end') end)) return 1") ==
              ND_RAN_ENDED);
    expect("local e = redis.pcall('no') return e.err", "$6\r\nERR no\r\n");
    expect("redis.log(redis.LOG_WARNING, 'a', 'bc') return redis.acl_check_cmd('get', 'x')", ":1\r\n");
}

static void bytecode_is_refused(void)
{
    const char *error = NULL;
    ND_ASSERT(!nd_vm_compile(vm, &(nd_arg){(const uint8_t *)"\033Lua", 4}, &error) && strstr(error, "bytecode"));
    expect("return {loadstring(string.dump(function() return 1 end)) == nil, load(coroutine.wrap(function() "
           "coroutine.yield('return ') coroutine.yield('7') end))()}",
           "*2\r\n:1\r\n:7\r\n");
    expect("return select('#', unpack({}, 1, 7900))", ":7900\r\n");
    expect("return pcall(unpack, {}, 1, 8000) and 1 or 2", ":2\r\n");
    expect("return pcall(unpack, {}, -2147483648, 2147483647) and 1 or 2", ":2\r\n");
}

/* Texts that only EVAL brought make room; those that were loaded are compiled again. */
static void scripts_are_kept_within_bounds(void)
{
    char text[64];
    const char *error;
    nd_script *loaded = nd_vm_compile(vm, &(nd_arg){(const uint8_t *)"return 'me'", 11}, &error);
    uint8_t sha[ND_SHA_BYTES];
    loaded->loaded = true;
    memcpy(sha, loaded->sha, sizeof sha);
    for (int i = 0; i < 3000; i++) {
        int n = snprintf(text, sizeof text, "return %d", i);
        ND_ASSERT(nd_vm_compile(vm, &(nd_arg){(const uint8_t *)text, (uint32_t)n}, &error));
    }
    ND_ASSERT(nd_vm_bytes(vm) <= 65u << 20 && nd_vm_script_count(vm) < 3000);
    ND_ASSERT(nd_vm_find_script_by_sha(vm, sha) == loaded && !loaded->image);
    expect("return 'me'", "$2\r\nme\r\n");
    nd_script_ref(loaded);
    nd_vm_flush_scripts(vm);
    ND_ASSERT(nd_vm_script_count(vm) == 0 && nd_vm_bytes(vm) == 0 && !nd_vm_find_script_by_sha(vm, sha));
    reply.len = 0;
    ND_ASSERT(nd_vm_run_script(vm, loaded, &(nd_vm_run){.call = answer}, &reply) == ND_RAN && reply.len == 8);
    nd_script_unref(loaded);
}

/* Its image is made from its bytecode. */
static void a_long_script_keeps_its_lines_and_names(void)
{
    char text[4096];
    sprintf(text, "%2000s\nlocal absent\nreturn select(2, pcall(function() return absent.x end))", "");
    ND_ASSERT(run_text(text) == ND_RAN);
    nd_reply_raw(&reply, "", 1);
    ND_ASSERT(strstr((const char *)reply.buf, "user_script:3: attempt to index upvalue 'absent'"));
}

static void large_numbers_become_arguments_with_17_digits(void)
{
    expect("return redis.call('echo', 2^56)", "$17\r\n72057594037927936\r\n");
    expect("return redis.call('echo', 1e17)", "$5\r\n1e+17\r\n");
}

int main(void)
{
    nd_reply_init(&reply);
    reply.resp = 2;
    vm = nd_vm_new(10000);
    ND_ASSERT(vm);
    nothing_is_left_of_a_script();
    a_script_that_never_ends_is_ended();
    time_in_the_host_counts();
    a_long_script_keeps_its_worker_alive();
    no_metamethod_of_an_error_object_runs();
    recursion_has_an_end();
    pcall_gives_the_text_of_an_error();
    memory_has_an_end();
    a_library_may_leave_little_memory();
    what_ends_a_script_is_not_caught();
    bytecode_is_refused();
    a_long_script_keeps_its_lines_and_names();
    large_numbers_become_arguments_with_17_digits();
    scripts_are_kept_within_bounds();
    nd_vm_free(vm);
    nd_reply_free(&reply);
    return 0;
}
