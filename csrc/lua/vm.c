/* vm.c: see vm.h: the interpreter, its images, and how a script runs. Which scripts are kept is in scripts.c. */
#include <string.h>

#include "lua/functions.h"
#include "lua/vm_int.h"

#define MEMORY_MAX (64u << 20)
#define SCRATCH_MAX (64u << 20)
#define SCRATCH_KEEP (1u << 20)
#define ERROR_TEXT_MAX 4096

static const char CHANGED_VARIABLES[] = "ERR the function changed a variable of its library and was rolled back: "
                                        "keep state in keys, and declare other variables inside the function";

nd_vm *vm_now;

/* ---- memory outside of the interpreter's ---- */

vm_buf *vm_empty_scratch_buffer(void)
{
    vm_now->scratch.len = 0;
    return &vm_now->scratch;
}

void vm_buf_append(lua_State *L, vm_buf *b, const void *p, size_t n)
{
    if (b->cap - b->len < n) {
        if (b->len + n > SCRATCH_MAX) {
            vm_now->over = VM_NO_MEMORY;
            luaL_error(L, "not enough memory");
        }
        enum vm_place before = vm_set_execution_context(VM_HOST);
        b->cap = 2 * b->cap > b->len + n ? 2 * b->cap : b->len + n + 1024;
        b->p = realloc(b->p, b->cap);
        ND_ASSERT(b->p);
        vm_set_execution_context(before);
    }
    if (n)
        memcpy(b->p + b->len, p, n);
    b->len += n;
}

static void scratch_trim(vm_buf *b)
{
    if (b->cap <= SCRATCH_KEEP)
        return;
    free(b->p);
    *b = (vm_buf){0};
}

/* ---- creating the interpreter ---- */

static int open_libraries(lua_State *L)
{
    vm_open_base(L);
    vm_open_redis(L);
    vm_open_json(L);
    vm_open_msgpack(L);
    vm_open_struct(L);
    vm_open_bit(L);
    vm_protect_globals(L);
    return 0;
}

uint8_t *vm_save_image(nd_vm *vm, size_t *len)
{
    /* Collect garbage now, and postpone the next collection, so that most scripts end before it. */
    lua_gc(vm->L, LUA_GCRESTART, 0);
    lua_gc(vm->L, LUA_GCSETPAUSE, 1000);
    lua_gc(vm->L, LUA_GCCOLLECT, 0);
    /* Collect often after that: Lua 5.1 does not collect when memory runs out, so garbage counts against the limit. */
    lua_gc(vm->L, LUA_GCSETPAUSE, 150);
    lua_gc(vm->L, LUA_GCSETSTEPMUL, 400);
    *len = nd_arena_used(vm->arena);
    uint8_t *p = malloc(*len);
    ND_ASSERT(p);
    memcpy(p, vm->arena, *len);
    return p;
}

nd_vm *nd_vm_new(uint32_t cpu_ms)
{
    nd_arena *arena = nd_arena_map(MEMORY_MAX);
    if (!arena)
        return NULL;
    nd_vm *vm = calloc(1, sizeof *vm);
    ND_ASSERT(vm);
    vm->arena = arena;
    vm->cpu_ms = cpu_ms;
    vm->c_locale = newlocale(LC_ALL_MASK, "C", (locale_t)0);
    nd_reply_init(&vm->reply);
    vm_now = vm;
    vm->L = lua_newstate(nd_arena_alloc, arena);
    ND_ASSERT(vm->L && vm->c_locale);
    lua_pushcfunction(vm->L, open_libraries);
    ND_ASSERT(lua_pcall(vm->L, 0, 0, 0) == 0);
    vm->base = vm_save_image(vm, &vm->base_len);
    return vm;
}

void nd_vm_set_cpu_limit(nd_vm *vm, uint32_t cpu_ms) { vm->cpu_ms = cpu_ms; }

void nd_vm_set_keep_alive(nd_vm *vm, void (*keep_alive)(void *ctx), void *ctx)
{
    vm->keep_alive = keep_alive;
    vm->keep_alive_ctx = ctx;
}

void nd_vm_free(nd_vm *vm)
{
    if (!vm)
        return;
    nd_vm_flush_scripts(vm);
    nd_arena_unmap(vm->arena);
    freelocale(vm->c_locale);
    nd_reply_free(&vm->reply);
    free(vm->scratch.p);
    free(vm->argv);
    free(vm->numbers);
    free(vm->base);
    free(vm);
    vm_now = NULL;
}

/* ---- running ---- */

int vm_on_error(lua_State *L)
{
    lua_Debug d = {0};
    if (lua_isstring(L, 1))
        lua_pushfstring(L, "ERR %s", lua_tostring(L, 1));
    else if (!lua_istable(L, 1) || !vm_has_field(L, "err", LUA_TSTRING))
        lua_pushstring(L, "ERR unknown error");
    for (int level = 1; lua_getstack(L, level, &d) && lua_getinfo(L, "Sl", &d) && d.currentline < 0; level++)
        continue;
    vm_now->error_line = d.currentline;
    return 1;
}

static void push_string_array(lua_State *L, const nd_arg *v, uint32_t n)
{
    lua_createtable(L, (int)n, 0);
    for (uint32_t i = 0; i < n; i++) {
        lua_pushlstring(L, (const char *)v[i].ptr, v[i].len);
        lua_rawseti(L, -2, (int)i + 1);
    }
}

/* Runs the script that is its argument. A script gets KEYS and ARGV as globals, and a function as arguments. The reply
 * is built here too, where running out of memory is an ordinary error. */
static int run_script(lua_State *L)
{
    const nd_vm_run *run = vm_now->run;
    const uint64_t variables = vm_now->is_function ? vm_hash_library_variables(L) : 0;
    if (vm_now->is_function) {
        lua_pushvalue(L, 1);
        push_string_array(L, run->keys, run->keys_n);
        push_string_array(L, run->args, run->args_n);
        lua_call(L, 2, 1);
    } else {
        lua_pushliteral(L, "KEYS");
        push_string_array(L, run->keys, run->keys_n);
        lua_rawset(L, LUA_GLOBALSINDEX);
        lua_pushliteral(L, "ARGV");
        push_string_array(L, run->args, run->args_n);
        lua_rawset(L, LUA_GLOBALSINDEX);
        lua_call(L, 0, 1);
    }
    vm_set_execution_context(VM_HOST);
    vm_write_value(L, vm_now->out);
    vm_set_execution_context(VM_LUA);
    if (vm_now->is_function) { /* the next run starts from the image again, so a change would be lost */
        lua_settop(L, 1);
        if (vm_hash_library_variables(L) != variables)
            vm_now->over = CHANGED_VARIABLES;
    }
    return 0;
}

/* Stack: vm_on_error, run_script, the script. */
static void run_protected(nd_vm *vm) { vm->status = lua_pcall(vm->L, 1, 0, 1); }

static void write_error(nd_vm *vm, const nd_script *s, nd_reply *out)
{
    char sha[ND_SHA_HEX];
    lua_State *L = vm->L;
    if (vm->over || vm->status == LUA_ERRMEM) {
        nd_reply_error(out, vm->over ? vm->over : VM_NO_MEMORY);
        return;
    }
    nd_sha_text(s->sha, sha);
    size_t n = 17;
    const bool told = vm->status == LUA_ERRRUN && lua_type(L, -1) == LUA_TSTRING; /* else vm_on_error itself failed */
    const char *what = told ? lua_tolstring(L, -1, &n) : "ERR unknown error";
    vm_buf *text = vm_empty_scratch_buffer();
    char where[160];
    const nd_arg name = vm->is_function ? nd_function_name(&s->text) : (nd_arg){(const uint8_t *)sha, ND_SHA_HEX - 1};
    int where_n =
        snprintf(where, sizeof where, " script: %.*s, on @user_%s:%d.", (int)(name.len < 100 ? name.len : 100),
                 (const char *)name.ptr, vm->is_function ? "function" : "script", vm->error_line);
    vm_buf_append(L, text, what, n < ERROR_TEXT_MAX ? n : ERROR_TEXT_MAX);
    vm_buf_append(L, text, where, (size_t)where_n);
    vm_write_line(out, '-', (const char *)text->p, text->len);
}

nd_ran nd_vm_run_script(nd_vm *vm, nd_script *s, const nd_vm_run *run, nd_reply *out)
{
    const size_t begun = out->len;
    locale_t before = uselocale(vm->c_locale);
    vm_now = vm;
    const char *error = vm_restore_image(vm, s);
    if (error) {
        nd_reply_error(out, error);
        uselocale(before);
        return ND_RAN;
    }
    vm->run = run;
    vm->is_function = nd_script_text_is_function(&s->text);
    vm->out = out;
    vm->over = NULL;
    vm->ended = false;
    vm->error_line = 0;
    vm->resp = 2;
    vm->random = run->seed;
    vm->json = vm_json_defaults;
    lua_pushcfunction(vm->L, vm_on_error);
    lua_insert(vm->L, 1);
    lua_pushcfunction(vm->L, run_script);
    lua_insert(vm->L, 2);
    if (!vm_run_with_cpu_limit(vm, run_protected)) {
        vm->over = "ERR the script took too much time and was rolled back: do less in one script, or raise "
                   "clients.script_ms_max";
        vm->status = LUA_ERRRUN;
    }
    nd_ran ran = ND_RAN;
    if (vm->status != 0 || vm->over) { /* coroutine.resume may have caught the error that aborts the script */
        out->len = begun;
        ran = vm->ended ? ND_RAN_ENDED : vm->over || vm->status == LUA_ERRMEM ? ND_RAN_TOO_FAR : ND_RAN;
        if (!vm->ended)
            write_error(vm, s, out);
    }
    vm->run = NULL;
    nd_arena_trim(vm->arena, s->image_len);
    scratch_trim(&vm->scratch);
    uselocale(before);
    return ran;
}
