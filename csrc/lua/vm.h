/* vm.h: scripts in Lua 5.1. They run where their effects are decided, at the leader, and nowhere else.
 *
 * Each run begins with the same bytes of memory (arena.h): nothing of an earlier script is left. So a script can be stopped at any
 * instruction, also within a function of the library that never ends: a timer counts the thread's CPU time, and its signal leaves
 * the script. A process may have several interpreters, all used by the same thread.
 */
#ifndef ND_VM_H
#define ND_VM_H
#include "commands/reply.h"

#define ND_REDIS_VERSION "7.4.0" /* the Redis version whose API scripts get, as in INFO */
#define ND_REDIS_VERSION_NUM 0x070400
#define ND_SHA_BYTES 20
#define ND_SHA_HEX 41           /* size of a SHA-1 in hexadecimal, with the terminator */
#define ND_CALL_ERROR_BYTES 512 /* size of an error text, with the terminator */

typedef struct nd_vm nd_vm;

/* A compiled script. It lives while the interpreter keeps it or somebody has a reference to it. */
typedef struct nd_script {
    struct nd_script *next;          /* next script in the same hash bucket */
    struct nd_script *newer, *older; /* the LRU list */
    uint32_t refs;
    uint8_t sha[ND_SHA_BYTES];
    nd_arg text;
    uint32_t flags; /* ND_SCRIPT_* */
    bool loaded;    /* added by SCRIPT LOAD, so its text stays until SCRIPT FLUSH */
    bool lists;     /* the script calls KEYS, SCAN, DBSIZE or RANDOMKEY by name */
    bool kept;      /* the script is in the interpreter's cache */
    uint8_t *image; /* the interpreter with the compiled script on its stack; NULL = to be compiled again */
    size_t image_len;
} nd_script;

/* cffi:begin */
/* The flags in the first line of a script: #!lua flags=… */
#define ND_SCRIPT_NO_WRITES 1
#define ND_SCRIPT_ALLOW_OOM 2
#define ND_SCRIPT_NO_CLUSTER 4
#define ND_SCRIPT_DECLARED 8 /* the script has a #! line */
#define ND_SCRIPT_ALLOW_STALE 16
#define ND_SCRIPT_ALLOW_CROSS_SLOT 32
/* cffi:end */

typedef enum nd_called {
    ND_CALL_DONE,
    ND_CALL_REFUSED, /* the error is in error[]: the script may catch it */
    ND_CALL_ENDS     /* aborts the script uncatchably; the caller knows why */
} nd_called;

typedef enum nd_ran {
    ND_RAN,         /* the script finished or raised an error; its writes stay */
    ND_RAN_TOO_FAR, /* the script exceeded the time or memory limit; its writes must be undone */
    ND_RAN_ENDED    /* by ND_CALL_ENDS: nothing was written to the reply */
} nd_ran;

typedef struct nd_vm_run {
    const nd_arg *keys, *args;
    uint32_t keys_n, args_n;
    uint64_t seed;     /* seed of math.random */
    size_t answer_max; /* reply limit in bytes; a longer reply is truncated, as it is never sent; 0 = none */
    /* redis.call: the command's reply goes to `reply`. */
    nd_called (*call)(void *ctx, const nd_arg *argv, uint32_t argc, nd_reply *reply, char error[ND_CALL_ERROR_BYTES]);
    /* Implements redis.acl_check_cmd. Returns 1 if the command is allowed, 0 if not, or -1 if it is unknown. */
    int (*permits)(void *ctx, const nd_arg *argv, uint32_t argc);
    /* redis.log: level 0 (debug) to 3 (warning). */
    void (*log)(void *ctx, int level, const char *text, size_t len);
    void *ctx;
} nd_vm_run;

/* cpu_ms limits each compilation and run. Returns NULL if there is no memory for an interpreter. */
nd_vm *nd_vm_new(uint32_t cpu_ms);
void nd_vm_set_cpu_limit(nd_vm *vm, uint32_t cpu_ms);
/* keep_alive is called about every 100 ms while a script runs, possibly from the timer's signal handler at a point where only the
 * interpreter's own memory is in use. It must not use the interpreter or the rows. */
void nd_vm_set_keep_alive(nd_vm *vm, void (*keep_alive)(void *ctx), void *ctx);
void nd_vm_free(nd_vm *vm);

void nd_sha1(const void *text, size_t len, uint8_t sha[ND_SHA_BYTES]);
void nd_sha_text(const uint8_t sha[ND_SHA_BYTES], char text[ND_SHA_HEX]);
bool nd_sha_parse(const nd_arg *text, uint8_t sha[ND_SHA_BYTES]); /* returns false if it is malformed */

/* These find a cached script by its hash or its text, or return NULL. */
nd_script *nd_vm_find_script_by_sha(nd_vm *vm, const uint8_t sha[ND_SHA_BYTES]);
nd_script *nd_vm_find_script_by_text(nd_vm *vm, const nd_arg *text);
/* Compiles and caches a script. On failure returns NULL and sets *error, which is valid until the next call. */
nd_script *nd_vm_compile(nd_vm *vm, const nd_arg *text, const char **error);
void nd_vm_flush_scripts(nd_vm *vm); /* empties the cache; referenced scripts live until released */
uint32_t nd_vm_script_count(const nd_vm *vm);
size_t nd_vm_bytes(const nd_vm *vm); /* memory used by cached scripts */
nd_script *nd_script_ref(nd_script *s);
void nd_script_unref(nd_script *s);

/* Runs the script, and appends its reply or error to `out`. */
nd_ran nd_vm_run_script(nd_vm *vm, nd_script *s, const nd_vm_run *run, nd_reply *out);
/* Calls `wait`, during which other interpreters may run, as on another stack (base/fiber.h). That time does not count
 * towards the limit of the script whose redis.call is under way, if there is one. */
void nd_vm_suspend(nd_vm *vm, void (*wait)(void *ctx), void *ctx);
#endif
