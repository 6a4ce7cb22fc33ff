/* vm_base.c: Lua's own libraries as scripts get them: without files and bytecode, and with errors that cannot be caught where a
 * script has to end. */
#include <math.h>
#include <string.h>
#include <time.h>

#include "lua/vm_int.h"
#include "store/rowhash.h"

#define PATTERN_DEPTH_MAX 2000 /* levels of recursion in the matcher: a few hundred KiB of stack */
#define UNPACK_MAX 8000        /* most values that fit on the interpreter's stack */

/* ---- calls that catch errors ---- */

/* Returns the results of a protected call, unless the script is being aborted. */
static int finish_protected_call(lua_State *L, int status)
{
    if (status == LUA_ERRMEM && !vm_now->over)
        vm_now->over = VM_NO_MEMORY;
    if (status && vm_now->over)
        return lua_error(L);
    lua_pushboolean(L, status == 0);
    lua_insert(L, 1);
    return lua_gettop(L);
}

/* As in Redis, pcall gives an error of the form {err = text} as its text; xpcall keeps the table. */
static int base_pcall(lua_State *L)
{
    luaL_checkany(L, 1);
    const int status = lua_pcall(L, lua_gettop(L) - 1, LUA_MULTRET, 0);
    if (status && lua_istable(L, -1) && vm_has_field(L, "err", LUA_TSTRING))
        lua_replace(L, -2);
    return finish_protected_call(L, status);
}

static int base_xpcall(lua_State *L)
{
    luaL_checkany(L, 2);
    lua_settop(L, 2);
    lua_insert(L, 1);
    int status = lua_pcall(L, 0, LUA_MULTRET, 1);
    lua_remove(L, 1);
    return finish_protected_call(L, status);
}

/* ---- text as code ---- */

/* Accepts only source text, because crafted bytecode can escape the sandbox. */
static int load_text(lua_State *L, const char *text, size_t len, const char *name)
{
    if (len && text[0] == LUA_SIGNATURE[0]) {
        lua_pushnil(L);
        lua_pushstring(L, "attempt to load chunk with wrong mode");
        return 2;
    }
    if (luaL_loadbuffer(L, text, len, name) == 0)
        return 1;
    lua_pushnil(L);
    lua_insert(L, -2);
    return 2;
}

static int base_loadstring(lua_State *L)
{
    size_t len;
    const char *text = luaL_checklstring(L, 1, &len);
    return load_text(L, text, len, luaL_optstring(L, 2, text));
}

/* load(function, name): its pieces are joined, up to the first that is nil or empty. */
static int base_load(lua_State *L)
{
    size_t len = 0;
    const char *name = luaL_optstring(L, 2, "=(load)");
    luaL_checktype(L, 1, LUA_TFUNCTION);
    lua_pushliteral(L, "");
    for (;;) {
        lua_pushvalue(L, 1);
        lua_call(L, 0, 1);
        if (lua_isnil(L, -1) || (lua_type(L, -1) == LUA_TSTRING && lua_objlen(L, -1) == 0))
            break;
        if (!lua_isstring(L, -1))
            return luaL_error(L, "reader function must return a string");
        lua_concat(L, 2);
    }
    lua_pop(L, 1);
    const char *text = lua_tolstring(L, -1, &len);
    return load_text(L, text, len, name);
}

/* Replaces Lua's unpack, which overflows with extreme bounds. */
static int base_unpack(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    double from = luaL_optnumber(L, 2, 1), to = luaL_opt(L, luaL_checknumber, 3, (double)lua_objlen(L, 1));
    if (from > to)
        return 0;
    if (!(to - from < UNPACK_MAX) || from < -2147483648.0 || to > 2147483647.0 ||
        !lua_checkstack(L, (int)(to - from) + 1))
        return luaL_error(L, "too many results to unpack");
    const int n = (int)(to - from) + 1;
    for (int i = 0; i < n; i++)
        lua_rawgeti(L, 1, (int)(from + i));
    return n;
}

/* ---- patterns ---- */

/* Lua 5.1's matcher recurses without a limit: once for each quantifier and parenthesis of the pattern.
 * Escaped ones are counted too, which errs on the safe side. */
static bool is_pattern_too_deep(const char *pattern, size_t n)
{
    size_t depth = 0;
    for (size_t i = 0; n > PATTERN_DEPTH_MAX && i < n; i++)
        depth += memchr("?*+-()", pattern[i], 6) != NULL;
    return depth > PATTERN_DEPTH_MAX;
}

/* Upvalues: the library's function, and whether a fourth argument asks for a plain search. */
static int call_with_pattern_check(lua_State *L)
{
    const bool plain = lua_toboolean(L, lua_upvalueindex(2)) && lua_toboolean(L, 4);
    if (!plain && lua_type(L, 2) == LUA_TSTRING && is_pattern_too_deep(lua_tostring(L, 2), lua_objlen(L, 2)))
        return luaL_error(L, "pattern too complex");
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

static void install_pattern_depth_checks(lua_State *L)
{
    static const char *const names[] = {"find", "match", "gmatch", "gfind", "gsub"};
    lua_getglobal(L, LUA_STRLIBNAME);
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        lua_getfield(L, -1, names[i]);
        lua_pushboolean(L, i == 0);
        lua_pushcclosure(L, call_with_pattern_check, 2);
        lua_setfield(L, -2, names[i]);
    }
    lua_pop(L, 1);
}

/* ---- seeded random numbers ---- */

static int math_random(lua_State *L)
{
    double r = (double)(nd_mix64(vm_now->random += 0x9e3779b97f4a7c15u) >> 11) * 0x1p-53;
    int n = lua_gettop(L);
    if (n == 0) {
        lua_pushnumber(L, r);
        return 1;
    }
    double lo = n > 1 ? luaL_checknumber(L, 1) : 1, hi = luaL_checknumber(L, n > 1 ? 2 : 1);
    luaL_argcheck(L, lo <= hi, n > 1 ? 2 : 1, "interval is empty");
    lua_pushnumber(L, floor(r * (hi - lo + 1)) + lo);
    return 1;
}

static int math_randomseed(lua_State *L)
{
    double seed = luaL_checknumber(L, 1);
    memcpy(&vm_now->random, &seed, sizeof seed);
    return 0;
}

/* ---- globals ---- */

static int raise_unknown_global(lua_State *L)
{
    return luaL_error(L, "Script attempted to access nonexistent global variable '%s'", lua_tostring(L, 2));
}

static int raise_read_only(lua_State *L) { return luaL_error(L, "Attempt to modify a readonly table"); }

static void open_library(lua_State *L, const char *name, lua_CFunction open)
{
    lua_pushcfunction(L, open);
    lua_pushstring(L, name);
    lua_call(L, 1, 0);
}

static void set_function(lua_State *L, const char *table, const char *name, lua_CFunction f)
{
    lua_getglobal(L, table);
    lua_pushcfunction(L, f);
    lua_setfield(L, -2, name);
    lua_pop(L, 1);
}

/* os.clock: seconds of CPU time. Only a script's effects are logged, so its result need not be repeatable. */
static int os_clock(lua_State *L)
{
    struct timespec used;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used);
    lua_pushnumber(L, (lua_Number)used.tv_sec + (lua_Number)used.tv_nsec / 1e9);
    return 1;
}

void vm_open_base(lua_State *L)
{
    static const char *const left_out[] = {"print", "dofile", "loadfile", "newproxy", "getfenv", "setfenv"};
    open_library(L, "", luaopen_base);
    open_library(L, LUA_TABLIBNAME, luaopen_table);
    open_library(L, LUA_STRLIBNAME, luaopen_string);
    open_library(L, LUA_MATHLIBNAME, luaopen_math);
    for (size_t i = 0; i < sizeof left_out / sizeof *left_out; i++) {
        lua_pushnil(L);
        lua_setglobal(L, left_out[i]);
    }
    lua_register(L, "pcall", base_pcall);
    lua_register(L, "xpcall", base_xpcall);
    lua_register(L, "loadstring", base_loadstring);
    lua_register(L, "load", base_load);
    lua_register(L, "unpack", base_unpack);
    set_function(L, "math", "random", math_random);
    set_function(L, "math", "randomseed", math_randomseed);
    lua_newtable(L);
    lua_setglobal(L, "os");
    set_function(L, "os", "clock", os_clock);
    install_pattern_depth_checks(L);
}

void vm_protect_globals(lua_State *L)
{
    lua_createtable(L, 0, 2);
    lua_pushcfunction(L, raise_unknown_global);
    lua_setfield(L, -2, "__index");
    lua_pushcfunction(L, raise_read_only);
    lua_setfield(L, -2, "__newindex");
    lua_setmetatable(L, LUA_GLOBALSINDEX);
}
