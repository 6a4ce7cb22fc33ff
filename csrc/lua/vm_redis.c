/* vm_redis.c: the table `redis` of scripts, with the functions and numbers of Redis 7.0. */
#include <string.h>

#include "base/num.h"
#include "lua/vm_int.h"

#define ARGS_KEEP 64

static const char NO_ARGUMENT[] = "ERR Please specify at least one argument for this redis lib call";
static const char WRONG_ARGUMENT[] = "ERR Lua redis lib command arguments must be strings or integers";

/* Raises or returns an error in the form {err = text}. */
static int raise_or_return_error(lua_State *L, const char *text, bool raised)
{
    vm_push_single_field_table(L, "err", text, strlen(text));
    return raised ? lua_error(L) : 1;
}

/* ---- redis.call ---- */

static void reserve_argv(nd_vm *vm, uint32_t n)
{
    if (n <= vm->argv_cap)
        return;
    vm->argv_cap = n + ARGS_KEEP;
    vm->argv = realloc(vm->argv, vm->argv_cap * sizeof *vm->argv);
    vm->numbers = realloc(vm->numbers, vm->argv_cap * sizeof *vm->numbers);
    ND_ASSERT(vm->argv && vm->numbers);
}

/* Converts the Lua arguments to a command in vm->argv, which borrows the strings. */
static void build_argv(lua_State *L, nd_vm *vm, uint32_t n)
{
    reserve_argv(vm, n);
    for (uint32_t i = 0; i < n; i++) {
        size_t len;
        if (lua_type(L, (int)i + 1) != LUA_TNUMBER) {
            vm->argv[i].ptr = (const uint8_t *)lua_tolstring(L, (int)i + 1, &len);
            vm->argv[i].len = (uint32_t)len;
            continue;
        }
        char *text = vm->numbers[i];
        double v = lua_tonumber(L, (int)i + 1);
        bool whole = fabs(v) < 1e17 && v == (double)(int64_t)v;
        int k = whole ? (int)nd_print_i64(text, (int64_t)v) : snprintf(text, sizeof *vm->numbers, "%.17g", v);
        vm->argv[i] = (nd_arg){(const uint8_t *)text, (uint32_t)k};
    }
}

static int call_command(lua_State *L, bool raises)
{
    nd_vm *vm = vm_now;
    int n = lua_gettop(L);
    char error[ND_CALL_ERROR_BYTES];
    if (vm->over)
        return luaL_error(L, "%s", vm->over);
    if (n == 0)
        return raise_or_return_error(L, NO_ARGUMENT, raises);
    for (int i = 1; i <= n; i++)
        if (!lua_isstring(L, i))
            return raise_or_return_error(L, WRONG_ARGUMENT, raises);
    vm_set_execution_context(VM_HOST);
    build_argv(L, vm, (uint32_t)n);
    vm->reply.len = 0;
    vm->reply.resp = vm->resp;
    nd_called done = vm->run->call(vm->run->ctx, vm->argv, (uint32_t)n, &vm->reply, error);
    vm_set_execution_context(VM_LUA);
    if (done == ND_CALL_REFUSED)
        return raise_or_return_error(L, error, raises);
    if (done == ND_CALL_ENDS) {
        vm->ended = true;
        vm->over = "ERR the script was ended";
        return luaL_error(L, "%s", vm->over);
    }
    lua_settop(L, 0); /* the arguments may fill the stack */
    vm_push_reply(L, &vm->reply);
    return raises && vm->reply.buf[0] == '-' ? lua_error(L) : 1;
}

static int redis_call(lua_State *L) { return call_command(L, true); }

static int redis_pcall(lua_State *L) { return call_command(L, false); }

static int redis_acl_check_cmd(lua_State *L)
{
    nd_vm *vm = vm_now;
    int n = lua_gettop(L);
    if (n == 0)
        return raise_or_return_error(L, NO_ARGUMENT, true);
    for (int i = 1; i <= n; i++)
        if (!lua_isstring(L, i))
            return raise_or_return_error(L, WRONG_ARGUMENT, true);
    vm_set_execution_context(VM_HOST);
    build_argv(L, vm, (uint32_t)n);
    int may = vm->run->permits(vm->run->ctx, vm->argv, (uint32_t)n);
    vm_set_execution_context(VM_LUA);
    if (may < 0)
        return raise_or_return_error(L, "ERR Invalid command passed to redis.acl_check_cmd()", true);
    lua_pushboolean(L, may);
    return 1;
}

/* ---- other functions ---- */

static int redis_error_reply(lua_State *L)
{
    size_t n;
    if (lua_gettop(L) != 1 || lua_type(L, 1) != LUA_TSTRING)
        return raise_or_return_error(L, "ERR wrong number or type of arguments", false);
    const char *p = lua_tolstring(L, 1, &n);
    lua_createtable(L, 0, 1);
    if (n && p[0] == '-')
        lua_pushlstring(L, p + 1, n - 1);
    else if (!memchr(p, ' ', n)) /* a single word is a message, not an error code */
        lua_pushfstring(L, "ERR %s", p);
    else
        lua_pushvalue(L, 1);
    lua_setfield(L, -2, "err");
    return 1;
}

static int redis_status_reply(lua_State *L)
{
    if (lua_gettop(L) != 1 || lua_type(L, 1) != LUA_TSTRING)
        return raise_or_return_error(L, "ERR wrong number or type of arguments", false);
    lua_createtable(L, 0, 1);
    lua_pushvalue(L, 1);
    lua_setfield(L, -2, "ok");
    return 1;
}

static int redis_sha1hex(lua_State *L)
{
    size_t n;
    uint8_t sha[ND_SHA_BYTES];
    char text[ND_SHA_HEX];
    if (lua_gettop(L) != 1)
        return raise_or_return_error(L, "ERR wrong number of arguments", true);
    const char *p = lua_tolstring(L, 1, &n);
    nd_sha1(p ? p : "", p ? n : 0, sha);
    nd_sha_text(sha, text);
    lua_pushstring(L, text);
    return 1;
}

static int redis_log(lua_State *L)
{
    nd_vm *vm = vm_now;
    int n = lua_gettop(L);
    if (n < 2)
        return raise_or_return_error(L, "ERR redis.log() requires two arguments or more.", true);
    if (!lua_isnumber(L, 1))
        return raise_or_return_error(L, "ERR First argument must be a number (log level).", true);
    int64_t level = vm_to_integer(lua_tonumber(L, 1));
    if (level < 0 || level > 3)
        return raise_or_return_error(L, "ERR Invalid debug level.", true);
    luaL_Buffer b;
    luaL_buffinit(L, &b);
    for (int i = 2; i <= n; i++) {
        size_t len;
        const char *p = lua_tolstring(L, i, &len);
        if (!p)
            continue;
        if (i > 2)
            luaL_addchar(&b, ' ');
        luaL_addlstring(&b, p, len);
    }
    luaL_pushresult(&b);
    size_t len;
    const char *text = lua_tolstring(L, -1, &len);
    vm_set_execution_context(VM_HOST);
    if (vm->run) /* there is no log while a library is being loaded */
        vm->run->log(vm->run->ctx, (int)level, text, len);
    vm_set_execution_context(VM_LUA);
    return 0;
}

static int redis_setresp(lua_State *L)
{
    if (lua_gettop(L) != 1)
        return raise_or_return_error(L, "ERR redis.setresp() requires one argument.", true);
    int64_t resp = vm_to_integer(lua_tonumber(L, 1));
    if (resp != 2 && resp != 3)
        return raise_or_return_error(L, "ERR RESP version must be 2 or 3.", true);
    vm_now->resp = (uint8_t)resp;
    return 0;
}

/* redis.set_repl has no effect: a script's effects are always logged and replicated. */
static int redis_set_repl(lua_State *L)
{
    if (lua_gettop(L) != 1)
        return raise_or_return_error(L, "ERR redis.set_repl() requires two arguments.", true);
    int64_t flags = vm_to_integer(lua_tonumber(L, 1));
    if (flags & ~3)
        return raise_or_return_error(
            L, "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.", true);
    if (flags != 3)
        return raise_or_return_error(
            L, "ERR all effects of a script are replicated here: redis.set_repl accepts only REPL_ALL", true);
    return 0;
}

static int redis_replicate_commands(lua_State *L)
{
    lua_pushboolean(L, 1);
    return 1;
}

/* Does nothing, as in Redis when no debugger is attached. */
static int redis_breakpoint(lua_State *L)
{
    lua_pushboolean(L, 0);
    return 1;
}

static int redis_debug(lua_State *L)
{
    (void)L;
    return 0;
}

void vm_open_redis(lua_State *L)
{
    static const luaL_Reg functions[] = {{"call", redis_call},
                                         {"pcall", redis_pcall},
                                         {"acl_check_cmd", redis_acl_check_cmd},
                                         {"error_reply", redis_error_reply},
                                         {"status_reply", redis_status_reply},
                                         {"sha1hex", redis_sha1hex},
                                         {"log", redis_log},
                                         {"setresp", redis_setresp},
                                         {"set_repl", redis_set_repl},
                                         {"replicate_commands", redis_replicate_commands},
                                         {"breakpoint", redis_breakpoint},
                                         {"debug", redis_debug},
                                         {NULL, NULL}};
    static const struct {
        const char *name;
        double v;
    } numbers[] = {{"LOG_DEBUG", 0},  {"LOG_VERBOSE", 1},
                   {"LOG_NOTICE", 2}, {"LOG_WARNING", 3},
                   {"REPL_NONE", 0},  {"REPL_AOF", 1},
                   {"REPL_SLAVE", 2}, {"REPL_REPLICA", 2},
                   {"REPL_ALL", 3},   {"REDIS_VERSION_NUM", ND_REDIS_VERSION_NUM}};
    luaL_register(L, "redis", functions);
    for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) {
        lua_pushnumber(L, numbers[i].v);
        lua_setfield(L, -2, numbers[i].name);
    }
    lua_pushstring(L, ND_REDIS_VERSION);
    lua_setfield(L, -2, "REDIS_VERSION");
    lua_pop(L, 1);
}
