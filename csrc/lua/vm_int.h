/* vm_int.h: what the files of the interpreter share. Nothing else includes it. */
#ifndef ND_VM_INT_H
#define ND_VM_INT_H
#include <locale.h>
#include <lua5.1/lauxlib.h>
#include <lua5.1/lua.h>
#include <lua5.1/lualib.h>
#include <math.h>

#include "lua/arena.h"
#include "lua/vm.h"

typedef struct vm_buf { /* lives outside the interpreter's memory, since an error may unwind at any point */
    uint8_t *p;
    size_t len, cap;
} vm_buf;

#define VM_TABLE 1024

typedef struct vm_json_settings { /* what a script may set by cjson's functions */
    int digits, encode_depth, decode_depth;
    bool sparse_is_object, takes_invalid, marks_arrays;
    int sparse_ratio, sparse_safe;
    enum { JSON_REFUSE, JSON_WRITE, JSON_NULL } invalid; /* NaN and infinity */
} vm_json_settings;
extern const vm_json_settings vm_json_defaults;

struct nd_vm {
    nd_arena *arena;
    lua_State *L;
    uint8_t *base; /* image of a fresh interpreter with its libraries */
    size_t base_len;
    locale_t c_locale;
    uint32_t cpu_ms;
    void (*keep_alive)(void *ctx);
    void *keep_alive_ctx;
    nd_arg body; /* the text being compiled */
    nd_script *by_sha[VM_TABLE];
    nd_script *by_text[VM_TABLE]; /* recently used scripts, by text */
    nd_script *newest, *oldest;
    uint32_t scripts_n;
    size_t scripts_bytes;
    char error[ND_CALL_ERROR_BYTES];
    vm_buf scratch;
    /* State of the running script. */
    const nd_vm_run *run;
    nd_reply *out;
    const char *over; /* the reason for an uncatchable abort */
    bool ended;       /* the host has aborted the script */
    bool is_function;
    int error_line;
    int status;   /* Lua's status code */
    bool loaded;  /* a library has compiled, so any failure is from running it */
    uint8_t resp; /* redis.setresp */
    vm_json_settings json;
    uint64_t random;
    /* State of redis.call. */
    nd_reply reply;
    nd_arg *argv;
    char (*numbers)[32];
    uint32_t argv_cap;
};

extern nd_vm *vm_now; /* the interpreter that is running or compiling; only one at a time */

/* vm_limit.c. A signal may leave the script only where nothing outside the interpreter's memory is half changed: VM_LUA. */
enum vm_place { VM_IDLE, VM_LUA, VM_HOST };
enum vm_place vm_set_execution_context(enum vm_place place); /* returns the previous state */
/* For long loops in VM_HOST: the script may be stopped here, as it may anywhere in VM_LUA. */
void vm_safe_point(void);
/* Calls f(vm) in VM_LUA. Returns false if it was interrupted for exceeding vm->cpu_ms of CPU time. */
bool vm_run_with_cpu_limit(nd_vm *vm, void (*f)(nd_vm *vm));

#define VM_NO_MEMORY "ERR the script needs more than 64 MB of memory and was rolled back"

/* Returns the emptied scratch buffer. Growing it beyond 64 MiB aborts the script. */
vm_buf *vm_empty_scratch_buffer(void);
void vm_buf_append(lua_State *L, vm_buf *b, const void *p, size_t n);
static inline void vm_buf_append_byte(lua_State *L, vm_buf *b, int c)
{
    uint8_t v = (uint8_t)c;
    vm_buf_append(L, b, &v, 1);
}

/* The handler of uncaught errors: turns the error value into its text, and notes the line. It runs under the script's limits, so
 * that nothing the script has made is looked at outside of them. */
int vm_on_error(lua_State *L);

uint8_t *vm_save_image(nd_vm *vm, size_t *len); /* collects garbage, and returns a copy of the interpreter's memory */
/* scripts.c: restores the script's image into the interpreter. Returns NULL, or an error if recompiling fails. */
const char *vm_restore_image(nd_vm *vm, nd_script *s);

bool vm_parse_flag(const char *name, uint32_t *flag); /* parses a flag of #!lua or redis.register_function */
/* vm_library.c: compiles a function, and leaves only it on the stack. Returns NULL or an error. */
const char *vm_compile_function(nd_vm *vm, const nd_arg *text, uint32_t *flags);

/* vm_variables.c: hashes the variables of its library that a function can reach. It must be alone on the stack. */
uint64_t vm_hash_library_variables(lua_State *L);

/* Converts to an integer. NaN and out-of-range values become INT64_MIN, as on the processors that Redis runs on. */
static inline int64_t vm_to_integer(double v) { return fabs(v) < 0x1p63 ? (int64_t)v : INT64_MIN; }

/* vm_reply.c */
/* Pushes a field of the table on top if it has this type, else nothing. No metamethod runs. */
bool vm_has_field(lua_State *L, const char *name, int type);
void vm_push_reply(lua_State *L, const nd_reply *reply);
void vm_push_single_field_table(lua_State *L, const char *name, const void *p, size_t n); /* {name = text} */
void vm_write_value(lua_State *L, nd_reply *out);                                         /* pops the value */
void vm_write_line(nd_reply *out, char kind, const char *p, size_t n);                    /* kind: '+', '-' or '(' */

/* Libraries: each leaves the stack as it was. */
void vm_open_base(lua_State *L);
void vm_protect_globals(lua_State *L); /* makes globals read-only, and reading an unknown one an error */
void vm_open_redis(lua_State *L);
void vm_open_json(lua_State *L);
void vm_open_msgpack(lua_State *L);
void vm_open_struct(lua_State *L);
void vm_open_bit(lua_State *L);
#endif
