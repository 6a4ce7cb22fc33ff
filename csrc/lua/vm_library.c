/* vm_library.c: the text of a library runs, and registers its functions (functions.h).
 *
 * Its globals are a table of its own. While it is loaded that has `redis` alone, with few functions in it; afterwards what its functions
 * ask for is looked up among the globals of all scripts.
 */
#include <string.h>

#include "lua/functions.h"
#include "lua/vm_int.h"

#define FUNCTIONS "functions" /* registry key of the table of functions by name */
#define BAD_NAME \
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"

static int raise_error(lua_State *L, const char *text)
{
    vm_push_single_field_table(L, "err", text, strlen(text));
    return lua_error(L);
}

/* ---- redis.register_function ---- */

static bool is_valid_name(const char *p, size_t n)
{
    for (size_t i = 0; i < n; i++)
        if (!((p[i] >= 'a' && p[i] <= 'z') || (p[i] >= 'A' && p[i] <= 'Z') || (p[i] >= '0' && p[i] <= '9') ||
              p[i] == '_'))
            return false;
    return n > 0;
}

static uint32_t parse_flags(lua_State *L, int table)
{
    uint32_t flags = 0, flag;
    for (int i = 1;; i++) {
        lua_rawgeti(L, table, i);
        if (lua_isnil(L, -1))
            break;
        if (lua_type(L, -1) != LUA_TSTRING || !vm_parse_flag(lua_tostring(L, -1), &flag))
            raise_error(L, "ERR unknown flag given");
        flags |= flag;
        lua_pop(L, 1);
    }
    lua_pop(L, 1);
    return flags;
}

/* Pushes the named arguments in positional order: name, callback, description. Returns the flags. */
static uint32_t parse_named_arguments(lua_State *L)
{
    uint32_t flags = 0;
    lua_settop(L, 1);
    lua_pushnil(L); /* stack slot 2: the name */
    lua_pushnil(L); /* stack slot 3: the callback */
    lua_pushnil(L); /* stack slot 4: the description */
    lua_pushnil(L);
    while (lua_next(L, 1)) {
        const char *key = lua_type(L, -2) == LUA_TSTRING ? lua_tostring(L, -2) : "";
        if (strcmp(key, "function_name") == 0) {
            if (!lua_isstring(L, -1))
                raise_error(L, "ERR function_name argument given to redis.register_function must be a string");
            lua_replace(L, 2);
        } else if (strcmp(key, "description") == 0) {
            if (!lua_isstring(L, -1))
                raise_error(L, "ERR description argument given to redis.register_function must be a string");
            lua_replace(L, 4);
        } else if (strcmp(key, "callback") == 0) {
            if (!lua_isfunction(L, -1))
                raise_error(L, "ERR callback argument given to redis.register_function must be a function");
            lua_replace(L, 3);
        } else if (strcmp(key, "flags") == 0) {
            if (!lua_istable(L, -1))
                raise_error(
                    L, "ERR flags argument to redis.register_function must be a table representing function flags");
            flags = parse_flags(L, lua_gettop(L));
            lua_pop(L, 1);
        } else {
            raise_error(L, "ERR unknown argument given to redis.register_function");
        }
    }
    if (lua_isnil(L, 2))
        raise_error(L, "ERR redis.register_function must get a function name argument");
    if (lua_isnil(L, 3))
        raise_error(L, "ERR redis.register_function must get a callback argument");
    lua_remove(L, 1);
    return flags;
}

static void append_with_length(lua_State *L, vm_buf *b, const char *p, size_t n)
{
    const uint32_t len = p ? (uint32_t)n : UINT32_MAX;
    vm_buf_append(L, b, &len, sizeof len);
    vm_buf_append(L, b, p, p ? n : 0);
}

static int register_function(lua_State *L)
{
    uint32_t flags = 0;
    size_t name_n, about_n = 0;
    const int n = lua_gettop(L);
    if (n < 1 || n > 2)
        return raise_error(L, "ERR wrong number of arguments to redis.register_function");
    if (n == 1 && !lua_istable(L, 1))
        return raise_error(L,
                           "ERR calling redis.register_function with a single argument is only applicable to Lua table "
                           "(representing named arguments).");
    if (n == 2 && !lua_isstring(L, 1))
        return raise_error(L, "ERR first argument to redis.register_function must be a string");
    if (n == 2 && !lua_isfunction(L, 2))
        return raise_error(L, "ERR second argument to redis.register_function must be a function");
    if (n == 1)
        flags = parse_named_arguments(L);
    lua_settop(L, 3);
    const char *name = lua_tolstring(L, 1, &name_n), *about = lua_tolstring(L, 3, &about_n);
    if (!is_valid_name(name, name_n))
        return raise_error(L, BAD_NAME);
    lua_getfield(L, LUA_REGISTRYINDEX, FUNCTIONS);
    lua_getfield(L, 4, name);
    if (!lua_isnil(L, -1))
        return raise_error(L, "ERR Function already exists in the library");
    lua_pushvalue(L, 2);
    lua_setfield(L, 4, name);
    vm_buf_append(L, &vm_now->scratch, &flags, sizeof flags);
    append_with_length(L, &vm_now->scratch, name, name_n);
    append_with_length(L, &vm_now->scratch, about, about_n);
    return 0;
}

/* ---- running a library ---- */

/* Replaces the `redis` table on top of the stack with a read-only subset, for use while a library loads. */
static void push_restricted_redis_table(lua_State *L)
{
    static const char *const names[] = {"log",         "REDIS_VERSION", "REDIS_VERSION_NUM", "LOG_DEBUG",
                                        "LOG_VERBOSE", "LOG_NOTICE",    "LOG_WARNING"};
    lua_createtable(L, 0, 8);
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        lua_getfield(L, -2, names[i]);
        lua_setfield(L, -2, names[i]);
    }
    lua_pushcfunction(L, register_function);
    lua_setfield(L, -2, "register_function");
    lua_getmetatable(L, LUA_GLOBALSINDEX);
    lua_setmetatable(L, -2);
    lua_remove(L, -2);
}

/* Removes the members of `redis` that are only for EVAL scripts. */
static void remove_eval_only_api(lua_State *L)
{
    static const char *const names[] = {"replicate_commands", "breakpoint", "debug"};
    lua_getglobal(L, "redis");
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        lua_pushnil(L);
        lua_setfield(L, -2, names[i]);
    }
    lua_pop(L, 1);
}

/* Runs the compiled library, which is its argument. */
static int run_library(lua_State *L)
{
    lua_newtable(L);
    lua_setfield(L, LUA_REGISTRYINDEX, FUNCTIONS);
    lua_createtable(L, 0, 1); /* stack slot 2: the library's globals */
    lua_getglobal(L, "redis");
    push_restricted_redis_table(L);
    lua_setfield(L, 2, "redis");
    lua_createtable(L, 0, 2); /* stack slot 3: the metatable of those globals */
    lua_getmetatable(L, LUA_GLOBALSINDEX);
    lua_getfield(L, 4, "__index");
    lua_setfield(L, 3, "__index");
    lua_getfield(L, 4, "__newindex");
    lua_setfield(L, 3, "__newindex");
    lua_settop(L, 3);
    lua_pushvalue(L, 3);
    lua_setmetatable(L, 2);
    lua_pushvalue(L, 2);
    lua_setfenv(L, 1);
    lua_pushvalue(L, 1);
    lua_call(L, 0, 0);
    lua_pushvalue(L, LUA_GLOBALSINDEX);
    lua_setfield(L, 3, "__index");
    lua_pushliteral(L, "redis");
    lua_pushnil(L);
    lua_rawset(L, 2);
    remove_eval_only_api(L);
    return 0;
}

static void load_protected(nd_vm *vm)
{
    lua_State *L = vm->L;
    vm->status = luaL_loadbuffer(L, (const char *)vm->body.ptr, vm->body.len, "@user_function");
    vm->loaded = vm->status == 0;
    if (!vm->loaded)
        return;
    lua_pushcfunction(L, vm_on_error);
    lua_insert(L, 1);
    lua_pushcfunction(L, run_library);
    lua_insert(L, 2);
    vm->status = lua_pcall(L, 1, 0, 1);
    lua_remove(L, 1);
}

static const char *format_load_error(nd_vm *vm)
{
    lua_State *L = vm->L;
    const char *text = lua_type(L, -1) == LUA_TSTRING ? lua_tostring(L, -1) : "unknown error";
    const char *code = vm->loaded && vm->status != LUA_ERRRUN ? "ERR " : ""; /* vm_on_error has not seen it */
    snprintf(vm->error, sizeof vm->error, "ERR Error %s: %s%s",
             vm->loaded ? "registering functions" : "compiling function", code, text);
    return vm->error;
}

/* Loads a library: its functions go into the registry, and are listed in vm->scratch. Returns NULL or an error. */
static const char *load_library(nd_vm *vm, const nd_arg *text)
{
    const uint8_t *eol = memchr(text->ptr, '\n', text->len);
    if (!eol)
        return "ERR Invalid library metadata";
    vm->body = (nd_arg){eol, text->len - (uint32_t)(eol - text->ptr)}; /* lines keep their numbers */
    memcpy(vm->arena, vm->base, vm->base_len);
    lua_gc(vm->L, LUA_GCSTOP, 0);
    vm->over = NULL;
    (void)vm_empty_scratch_buffer();
    if (!vm_run_with_cpu_limit(vm, load_protected))
        return "ERR Error registering functions: ERR FUNCTION LOAD timeout";
    return vm->status == 0 ? NULL : format_load_error(vm);
}

const char *nd_library_inspect(nd_vm *vm, const nd_arg *text, nd_arg *found)
{
    locale_t before = uselocale(vm->c_locale);
    vm_now = vm;
    const char *error = load_library(vm, text);
    *found = (nd_arg){vm->scratch.p, (uint32_t)vm->scratch.len};
    uselocale(before);
    return error;
}

const char *vm_compile_function(nd_vm *vm, const nd_arg *text, uint32_t *flags)
{
    const nd_arg name = nd_function_name(text);
    const char *error = load_library(vm, &(nd_arg){text->ptr + 1, text->len - name.len - 2});
    if (error)
        return error;
    const vm_buf *b = &vm->scratch;
    *flags = ND_SCRIPT_DECLARED;
    for (size_t at = 0; at < b->len;) {
        uint32_t own, n, about;
        memcpy(&own, b->p + at, 4);
        memcpy(&n, b->p + at + 4, 4);
        memcpy(&about, b->p + at + 8 + n, 4);
        if (n == name.len && memcmp(b->p + at + 8, name.ptr, n) == 0)
            *flags |= own;
        at += 12 + n + (about == UINT32_MAX ? 0 : about);
    }
    lua_settop(vm->L, 0);
    lua_getfield(vm->L, LUA_REGISTRYINDEX, FUNCTIONS);
    lua_pushlstring(vm->L, (const char *)name.ptr, name.len);
    lua_rawget(vm->L, 1);
    lua_remove(vm->L, 1);
    lua_pushnil(vm->L); /* the other functions become garbage, unless this one refers to them */
    lua_setfield(vm->L, LUA_REGISTRYINDEX, FUNCTIONS);
    return lua_isfunction(vm->L, 1) ? NULL : "ERR Function not found";
}
