/* scripts.c: the script cache (vm.h). Scripts are found by hash or text, and recompiled if their image was evicted.
 *
 * Scripts from SCRIPT LOAD stay until SCRIPT FLUSH, because clients rely on them. Those only seen in EVAL may be
 * evicted, least recently used first, because some clients send a new text with each call.
 */
#include <ctype.h>
#include <string.h>
#include <strings.h>

#include "base/nd.h"
#include "lua/functions.h"
#include "lua/vm_int.h"
#include "store/rowhash.h"

#define KEPT_BYTES_MAX (64u << 20)
#define COMPACTED_BYTES_MIN 1024 /* the parser leaves little behind for a shorter text */

nd_script *nd_script_ref(nd_script *s)
{
    s->refs++;
    return s;
}

void nd_script_unref(nd_script *s)
{
    ND_ASSERT(s->refs > 0);
    if (--s->refs)
        return;
    free((void *)s->text.ptr);
    free(s->image);
    free(s);
}

uint32_t nd_vm_script_count(const nd_vm *vm) { return vm->scripts_n; }

size_t nd_vm_bytes(const nd_vm *vm) { return vm->scripts_bytes; }

/* ---- the LRU list ---- */

static void lru_remove(nd_vm *vm, nd_script *s)
{
    *(s->newer ? &s->newer->older : &vm->newest) = s->older;
    *(s->older ? &s->older->newer : &vm->oldest) = s->newer;
    s->newer = s->older = NULL;
}

static void lru_push_front(nd_vm *vm, nd_script *s)
{
    s->older = vm->newest;
    *(vm->newest ? &vm->newest->newer : &vm->oldest) = s;
    vm->newest = s;
}

static void lru_touch(nd_vm *vm, nd_script *s)
{
    if (!s->kept || vm->newest == s)
        return;
    lru_remove(vm, s);
    lru_push_front(vm, s);
}

/* ---- the tables ---- */

static nd_script **script_slot_by_sha(nd_vm *vm, const uint8_t sha[ND_SHA_BYTES])
{
    nd_script **at = &vm->by_sha[(sha[0] | sha[1] << 8) % VM_TABLE];
    while (*at && memcmp((*at)->sha, sha, ND_SHA_BYTES) != 0)
        at = &(*at)->next;
    return at;
}

static nd_script **script_slot_by_text(nd_vm *vm, const nd_arg *text)
{
    uint64_t tail = 0;
    const uint32_t n = text->len < 8 ? text->len : 8;
    if (n)
        memcpy(&tail, text->ptr + text->len - n, n);
    return &vm->by_text[(nd_mix64(tail) + text->len) % VM_TABLE];
}

nd_script *nd_vm_find_script_by_sha(nd_vm *vm, const uint8_t sha[ND_SHA_BYTES]) { return *script_slot_by_sha(vm, sha); }

nd_script *nd_vm_find_script_by_text(nd_vm *vm, const nd_arg *text)
{
    uint8_t sha[ND_SHA_BYTES];
    nd_script **last = script_slot_by_text(vm, text), *s = *last;
    if (s && nd_bytes_equal(&s->text, text))
        return s; /* a hit in the cache by text avoids computing the SHA-1 */
    nd_sha1(text->ptr, text->len, sha);
    s = nd_vm_find_script_by_sha(vm, sha);
    if (s)
        *last = s;
    return s;
}

static void evict_script(nd_vm *vm, nd_script *s)
{
    nd_script **last = script_slot_by_text(vm, &s->text);
    if (*last == s)
        *last = NULL;
    *script_slot_by_sha(vm, s->sha) = s->next;
    lru_remove(vm, s);
    s->next = NULL;
    s->kept = false;
    vm->scripts_n--;
    vm->scripts_bytes -= sizeof *s + s->text.len + s->image_len;
    nd_script_unref(s);
}

void nd_vm_flush_scripts(nd_vm *vm)
{
    while (vm->newest)
        evict_script(vm, vm->newest);
}

/* Evicts until the cache fits its limit. The newest script always stays. */
static void evict_to_fit(nd_vm *vm)
{
    for (nd_script *s = vm->oldest, *newer; s && s != vm->newest && vm->scripts_bytes > KEPT_BYTES_MAX; s = newer) {
        newer = s->newer;
        if (!s->loaded) {
            evict_script(vm, s);
            continue;
        }
        vm->scripts_bytes -= s->image_len;
        s->image_len = 0;
        free(s->image);
        s->image = NULL;
    }
}

/* ---- compiling ---- */

bool vm_parse_flag(const char *name, uint32_t *flag)
{
    static const struct {
        const char *name;
        uint32_t flag;
    } known[] = {{"no-writes", ND_SCRIPT_NO_WRITES},
                 {"allow-oom", ND_SCRIPT_ALLOW_OOM},
                 {"no-cluster", ND_SCRIPT_NO_CLUSTER},
                 {"allow-stale", ND_SCRIPT_ALLOW_STALE},
                 {"allow-cross-slot-keys", ND_SCRIPT_ALLOW_CROSS_SLOT}};
    for (size_t i = 0; i < sizeof known / sizeof *known; i++)
        if (strcmp(known[i].name, name) == 0) {
            *flag = known[i].flag;
            return true;
        }
    return false;
}

/* Parses an optional #! line. *body is the rest, including the line break, so that line numbers are preserved. */
static const char *parse_shebang(nd_vm *vm, const nd_arg *text, nd_arg *body, uint32_t *flags)
{
    uint32_t one;
    *body = *text;
    *flags = 0;
    if (text->len < 2 || memcmp(text->ptr, "#!", 2) != 0)
        return NULL;
    const uint8_t *eol = memchr(text->ptr, '\n', text->len);
    if (!eol)
        return "ERR Invalid script shebang";
    char line[256];
    size_t n = (size_t)(eol - text->ptr) - 2;
    n = n < sizeof line - 1 ? n : sizeof line - 1;
    memcpy(line, text->ptr + 2, n);
    line[n] = 0;
    *body = (nd_arg){eol, text->len - (uint32_t)(eol - text->ptr)};
    *flags = ND_SCRIPT_DECLARED;
    char *rest = NULL, *word = strtok_r(line, " \t\r", &rest);
    if (!word || strcmp(word, "lua") != 0) {
        snprintf(vm->error, sizeof vm->error, "ERR Unexpected engine in script shebang: #!%s", word ? word : "");
        return vm->error;
    }
    while ((word = strtok_r(NULL, " \t\r", &rest))) {
        if (strncmp(word, "flags=", 6) != 0) {
            snprintf(vm->error, sizeof vm->error, "ERR Unknown lua shebang option: %s", word);
            return vm->error;
        }
        char *more = NULL;
        for (char *flag = strtok_r(word + 6, ",", &more); flag; flag = strtok_r(NULL, ",", &more)) {
            if (!vm_parse_flag(flag, &one)) {
                snprintf(vm->error, sizeof vm->error, "ERR Unexpected flag in script shebang: %s", flag);
                return vm->error;
            }
            *flags |= one;
        }
    }
    return NULL;
}

static void load_body(nd_vm *vm)
{
    vm->status = luaL_loadbuffer(vm->L, (const char *)vm->body.ptr, vm->body.len, "@user_script");
}

/* Loads vm->body, and sets vm->status. Returns false if that takes too much time. */
static bool load_into_fresh_interpreter(nd_vm *vm)
{
    memcpy(vm->arena, vm->base, vm->base_len);
    lua_gc(vm->L, LUA_GCSTOP, 0);
    vm->over = NULL;
    return vm_run_with_cpu_limit(vm, load_body);
}

static int append_bytecode(lua_State *L, const void *p, size_t n, void *code)
{
    if (n)
        nd_reply_raw(code, p, n);
    return 0;
}

/* Loads the compiled script again from its own bytecode. Each run copies the image, which the parser's freed tables
 * would make much larger. Returns false if the script must be compiled again. */
static bool reload_from_bytecode(nd_vm *vm)
{
    const nd_arg text = vm->body;
    nd_reply code;
    nd_reply_init(&code);
    lua_dump(vm->L, append_bytecode, &code);
    vm->body = (nd_arg){code.buf, (uint32_t)code.len};
    const bool loaded = load_into_fresh_interpreter(vm) && vm->status == 0;
    vm->body = text;
    nd_reply_free(&code);
    return loaded;
}

/* Compiles the text onto the interpreter's stack. Returns NULL or an error. */
static const char *compile_script(nd_vm *vm, const nd_arg *text, uint32_t *flags)
{
    if (nd_script_text_is_function(text))
        return vm_compile_function(vm, text, flags);
    const char *error = parse_shebang(vm, text, &vm->body, flags);
    if (error)
        return error;
    if (vm->body.len && vm->body.ptr[0] == LUA_SIGNATURE[0])
        return "ERR Error compiling script (new function): bytecode is not accepted, only source text";
    bool in_time = load_into_fresh_interpreter(vm);
    if (in_time && vm->status == 0 && vm->body.len >= COMPACTED_BYTES_MIN && !reload_from_bytecode(vm))
        in_time = load_into_fresh_interpreter(vm);
    if (!in_time)
        return "ERR Error compiling script (new function): it takes too much time";
    if (vm->status == 0)
        return NULL;
    snprintf(vm->error, sizeof vm->error, "ERR Error compiling script (new function): %s", lua_tostring(vm->L, -1));
    return vm->error;
}

/* Compiles the script, replacing the interpreter's current state. */
static const char *recompile(nd_vm *vm, nd_script *s)
{
    locale_t before = uselocale(vm->c_locale);
    vm_now = vm;
    const char *error = compile_script(vm, &s->text, &s->flags);
    if (!error)
        s->image = vm_save_image(vm, &s->image_len);
    uselocale(before);
    return error;
}

/* Whether the text seems to call a command on all keys, by a literal name as in ('keys'. */
static bool seems_to_list_keys(const nd_arg *text)
{
    static const char *const names[] = {"keys", "scan", "dbsize", "randomkey"};
    const uint8_t *p = text->ptr, *end = text->ptr + text->len;
    while (p < end && (p = memchr(p, '(', (size_t)(end - p)))) {
        for (p++; p < end && isspace(*p); p++)
            continue;
        for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
            const size_t n = strlen(names[i]);
            if ((size_t)(end - p) > n + 1 && (*p == '"' || *p == '\'') && p[n + 1] == *p &&
                strncasecmp((const char *)p + 1, names[i], n) == 0)
                return true;
        }
    }
    return false;
}

nd_script *nd_vm_compile(nd_vm *vm, const nd_arg *text, const char **error)
{
    nd_script *s = nd_vm_find_script_by_text(vm, text);
    if (s)
        return s;
    s = calloc(1, sizeof *s);
    uint8_t *copy = malloc(text->len + 1);
    ND_ASSERT(s && copy);
    if (text->len)
        memcpy(copy, text->ptr, text->len);
    s->refs = 1;
    s->text = (nd_arg){copy, text->len};
    nd_sha1(copy, text->len, s->sha);
    s->lists = seems_to_list_keys(&s->text);
    *error = recompile(vm, s);
    if (*error) {
        nd_script_unref(s);
        return NULL;
    }
    *script_slot_by_sha(vm, s->sha) = s;
    *script_slot_by_text(vm, text) = s;
    lru_push_front(vm, s);
    s->kept = true;
    vm->scripts_n++;
    vm->scripts_bytes += sizeof *s + s->text.len + s->image_len;
    evict_to_fit(vm);
    return s;
}

const char *vm_restore_image(nd_vm *vm, nd_script *s)
{
    lru_touch(vm, s);
    if (s->image) {
        memcpy(vm->arena, s->image, s->image_len);
        return NULL;
    }
    const char *error = recompile(vm, s);
    if (!error && s->kept) {
        vm->scripts_bytes += s->image_len;
        evict_to_fit(vm);
    }
    return error;
}
