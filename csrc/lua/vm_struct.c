/* vm_struct.c: struct.* for scripts: numbers and texts as bytes. */
#include <string.h>

#include "lua/vm_int.h"

#define NATIVE_ALIGN 8
#define INTEGER_MAX 32 /* widest integer in bytes; bytes beyond the eighth are zero */

typedef struct format {
    const char *p;
    bool big;
    char kind; /* 0 = the end */
    size_t size;
    size_t align_max; /* numbers up to this size are naturally aligned; 1 = packed */
} format;

/* Parses the digits at f->p. Returns `unset` if there are none. */
static size_t parse_size(format *f, size_t unset)
{
    size_t n = 0;
    if (*f->p < '0' || *f->p > '9')
        return unset;
    for (; *f->p >= '0' && *f->p <= '9'; f->p++)
        n = n < 1u << 24 ? n * 10 + (size_t)(*f->p - '0') : n;
    return n;
}

/* Consumes a modifier for the following items, if f->p is at one. */
static bool parse_modifier(lua_State *L, format *f)
{
    switch (*f->p) {
    case ' ':
        break;
    case '>':
        f->big = true;
        break;
    case '<':
        f->big = false;
        break;
    case '!':
        f->p++;
        f->align_max = parse_size(f, NATIVE_ALIGN);
        if (f->align_max == 0 || (f->align_max & (f->align_max - 1)))
            luaL_error(L, "alignment %d is not a power of 2", (int)f->align_max);
        return true;
    default:
        return false;
    }
    f->p++;
    return true;
}

static void next_format_item(lua_State *L, format *f)
{
    static const char kinds[] = "bBhHlLTfd";
    static const uint8_t sizes[] = {1, 1, 2, 2, 8, 8, 8, 4, 8};
    while (parse_modifier(L, f))
        continue;
    f->kind = *f->p;
    if (!f->kind)
        return;
    const char *at = strchr(kinds, *f->p++);
    if (at)
        f->size = sizes[at - kinds];
    else if (f->kind == 'i' || f->kind == 'I')
        f->size = parse_size(f, 4);
    else if (f->kind == 'c')
        f->size = parse_size(f, 1);
    else if (f->kind == 's' || f->kind == 'x')
        f->size = 1;
    else
        luaL_argerror(L, 1, lua_pushfstring(L, "invalid format option '%c'", f->kind));
    if ((f->kind == 'i' || f->kind == 'I') && (f->size < 1 || f->size > INTEGER_MAX))
        luaL_error(L, "integral size %d is larger than limit of %d", (int)f->size, INTEGER_MAX);
}

/* Returns the padding before an item that would begin at `at`. */
static size_t alignment_padding(const format *f, size_t at)
{
    size_t align = f->size < f->align_max ? f->size : f->align_max;
    return strchr("scx", f->kind) || align < 2 || (align & (align - 1)) ? 0 : -at & (align - 1);
}

static void pack_value(lua_State *L, vm_buf *b, const format *f, double v)
{
    uint64_t u = v >= 0x1p63 && v < 0x1p64 ? (uint64_t)v : (uint64_t)vm_to_integer(v);
    if (f->kind == 'd')
        memcpy(&u, &v, 8);
    if (f->kind == 'f') {
        float single = (float)v;
        uint32_t u32;
        memcpy(&u32, &single, 4);
        u = u32;
    }
    for (size_t i = 0; i < f->size; i++) {
        size_t at = f->big ? f->size - 1 - i : i;
        vm_buf_append_byte(L, b, at < 8 ? (int)(u >> 8 * at & 0xff) : 0);
    }
}

static int struct_pack(lua_State *L)
{
    format f = {.p = luaL_checkstring(L, 1), .align_max = 1};
    vm_buf *b = vm_empty_scratch_buffer();
    int arg = 2;
    for (next_format_item(L, &f); f.kind; next_format_item(L, &f)) {
        size_t n;
        for (n = alignment_padding(&f, b->len); n > 0; n--)
            vm_buf_append_byte(L, b, 0);
        if (f.kind == 'x') {
            vm_buf_append_byte(L, b, 0);
        } else if (f.kind == 's' || f.kind == 'c') {
            const char *s = luaL_checklstring(L, arg++, &n);
            luaL_argcheck(L, f.kind == 's' || n >= f.size, arg - 1, "string too short");
            vm_buf_append(L, b, s, f.kind == 's' || f.size == 0 ? n : f.size);
            if (f.kind == 's')
                vm_buf_append_byte(L, b, 0);
        } else {
            pack_value(L, b, &f, luaL_checknumber(L, arg++));
        }
    }
    lua_pushlstring(L, (const char *)b->p, b->len);
    return 1;
}

static void unpack_value(lua_State *L, const format *f, const uint8_t *p)
{
    uint64_t u = 0;
    for (size_t i = 0; i < f->size && i < 8; i++)
        u |= (uint64_t)p[f->big ? f->size - 1 - i : i] << 8 * i;
    double d;
    float single;
    uint32_t u32 = (uint32_t)u;
    memcpy(&d, &u, 8);
    memcpy(&single, &u32, 4);
    int shift = f->size < 8 ? 64 - 8 * (int)f->size : 0;
    if (f->kind == 'd' || f->kind == 'f')
        lua_pushnumber(L, f->kind == 'd' ? d : single);
    else
        lua_pushnumber(L, f->kind >= 'a' ? (double)((int64_t)(u << shift) >> shift) : (double)u);
}

static int struct_unpack(lua_State *L)
{
    size_t len;
    format f = {.p = luaL_checkstring(L, 1), .align_max = 1};
    const uint8_t *s = (const uint8_t *)luaL_checklstring(L, 2, &len);
    double from = luaL_optnumber(L, 3, 1);
    luaL_argcheck(L, from >= 1, 3, "offset must be 1 or greater");
    luaL_argcheck(L, from <= (double)len + 1, 2, "data string too short");
    size_t at = (size_t)from - 1;
    int n = 0;
    for (next_format_item(L, &f); f.kind; next_format_item(L, &f)) {
        size_t size = f.size, pad = alignment_padding(&f, at);
        luaL_argcheck(L, pad <= len - at, 2, "data string too short");
        at += pad;
        luaL_checkstack(L, 3, "too many results");
        if (f.kind == 's') {
            const uint8_t *end = memchr(s + at, 0, len - at);
            luaL_argcheck(L, end, 2, "unfinished string in data");
            size = (size_t)(end - s) - at + 1;
        } else if (f.kind == 'c' && size == 0) {
            luaL_argcheck(L, n > 0 && lua_isnumber(L, -1), 2, "format `c0' needs a previous size");
            size = (size_t)vm_to_integer(lua_tonumber(L, -1)); /* a negative size becomes huge, and is refused */
            lua_pop(L, 1);
            n--;
        }
        luaL_argcheck(L, size <= len - at, 2, "data string too short");
        if (f.kind == 's' || f.kind == 'c')
            lua_pushlstring(L, (const char *)s + at, size - (f.kind == 's'));
        else if (f.kind != 'x')
            unpack_value(L, &f, s + at);
        n += f.kind != 'x';
        at += size;
    }
    lua_pushnumber(L, (double)at + 1);
    return n + 1;
}

static int struct_size(lua_State *L)
{
    format f = {.p = luaL_checkstring(L, 1), .align_max = 1};
    size_t sum = 0;
    for (next_format_item(L, &f); f.kind; next_format_item(L, &f)) {
        if (f.kind == 's' || (f.kind == 'c' && f.size == 0))
            luaL_argerror(L, 1, lua_pushfstring(L, "option '%c' has no fixed size", f.kind));
        sum += alignment_padding(&f, sum) + f.size;
    }
    lua_pushnumber(L, (double)sum);
    return 1;
}

void vm_open_struct(lua_State *L)
{
    static const luaL_Reg functions[] = {
        {"pack", struct_pack}, {"unpack", struct_unpack}, {"size", struct_size}, {NULL, NULL}};
    luaL_register(L, "struct", functions);
    lua_pop(L, 1);
}
