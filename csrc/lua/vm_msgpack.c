/* vm_msgpack.c: cmsgpack.* for scripts: the MessagePack format, whole numbers as integers. */
#include <math.h>
#include <string.h>

#include "lua/vm_int.h"

#define DEPTH_MAX 16 /* deeper tables become nil, as in Redis */

static void put_tagged_int(lua_State *L, vm_buf *b, int code, uint64_t v, int bytes)
{
    uint8_t out[9] = {(uint8_t)code};
    for (int i = 0; i < bytes; i++)
        out[1 + i] = (uint8_t)(v >> 8 * (bytes - 1 - i));
    vm_buf_append(L, b, out, (size_t)bytes + 1);
}

/* Writes a length in its shortest form: in the type byte up to `most`, else in 1 (if the type allows), 2 or 4 bytes. */
static void put_length(lua_State *L, vm_buf *b, int fixed, size_t most, int one, int two, size_t n)
{
    if (n <= most)
        vm_buf_append_byte(L, b, fixed | (int)n);
    else if (one && n < 256)
        put_tagged_int(L, b, one, n, 1);
    else
        n < 65536 ? put_tagged_int(L, b, two, n, 2) : put_tagged_int(L, b, two + 1, n, 4);
}

static void pack_number(lua_State *L, vm_buf *b, double v)
{
    if (v != floor(v) || v < -9223372036854775808.0 || v >= 9223372036854775808.0) {
        float f = (float)v;
        uint32_t u32;
        uint64_t u64;
        memcpy(&u32, &f, 4);
        memcpy(&u64, &v, 8);
        (double)f == v ? put_tagged_int(L, b, 0xca, u32, 4) : put_tagged_int(L, b, 0xcb, u64, 8);
        return;
    }
    int64_t i = (int64_t)v;
    if (i >= -32 && i < 128)
        vm_buf_append_byte(L, b, (int)(i & 0xff));
    else if (i >= 0)
        i < 256          ? put_tagged_int(L, b, 0xcc, (uint64_t)i, 1)
        : i < 65536      ? put_tagged_int(L, b, 0xcd, (uint64_t)i, 2)
        : i < 4294967296 ? put_tagged_int(L, b, 0xce, (uint64_t)i, 4)
                         : put_tagged_int(L, b, 0xcf, (uint64_t)i, 8);
    else
        i >= -128          ? put_tagged_int(L, b, 0xd0, (uint64_t)i, 1)
        : i >= -32768      ? put_tagged_int(L, b, 0xd1, (uint64_t)i, 2)
        : i >= -2147483648 ? put_tagged_int(L, b, 0xd2, (uint64_t)i, 4)
                           : put_tagged_int(L, b, 0xd3, (uint64_t)i, 8);
}

static void pack_value(lua_State *L, vm_buf *b, int depth);

static void pack_table(lua_State *L, vm_buf *b, int depth)
{
    luaL_checkstack(L, 6, "msgpack");
    size_t n = 0;
    double max = 0;
    bool array = true;
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1), n++) {
        double k = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        array = array && k >= 1 && k == floor(k);
        max = k > max ? k : max;
    }
    if (array && max == (double)n) {
        put_length(L, b, 0x90, 15, 0, 0xdc, n);
        for (size_t i = 1; i <= n; i++) {
            lua_rawgeti(L, -1, (int)i);
            pack_value(L, b, depth + 1);
            lua_pop(L, 1);
        }
        return;
    }
    put_length(L, b, 0x80, 15, 0, 0xde, n);
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1)) {
        lua_pushvalue(L, -2);
        pack_value(L, b, depth + 1);
        lua_pop(L, 1);
        pack_value(L, b, depth + 1);
    }
}

static void pack_value(lua_State *L, vm_buf *b, int depth)
{
    size_t n;
    const char *s;
    switch (lua_type(L, -1)) {
    case LUA_TSTRING:
        s = lua_tolstring(L, -1, &n);
        put_length(L, b, 0xa0, 31, 0xd9, 0xda, n);
        vm_buf_append(L, b, s, n);
        break;
    case LUA_TNUMBER:
        pack_number(L, b, lua_tonumber(L, -1));
        break;
    case LUA_TBOOLEAN:
        vm_buf_append_byte(L, b, lua_toboolean(L, -1) ? 0xc3 : 0xc2);
        break;
    case LUA_TTABLE:
        if (depth < DEPTH_MAX) {
            pack_table(L, b, depth);
            break;
        }
        /* fall through */
    default:
        vm_buf_append_byte(L, b, 0xc0);
    }
}

static int msgpack_pack(lua_State *L)
{
    int n = lua_gettop(L);
    vm_buf *b = vm_empty_scratch_buffer();
    luaL_argcheck(L, n > 0, 0, "MessagePack pack needs input.");
    luaL_checkstack(L, 4, "msgpack");
    for (int i = 1; i <= n; i++) {
        lua_pushvalue(L, i);
        pack_value(L, b, 0);
        lua_pop(L, 1);
    }
    lua_pushlstring(L, (const char *)b->p, b->len);
    return 1;
}

/* ---- unpacking ---- */

typedef struct packed {
    const uint8_t *p, *end;
} packed;

static uint64_t read_big_endian(lua_State *L, packed *m, size_t bytes)
{
    uint64_t v = 0;
    if ((size_t)(m->end - m->p) < bytes)
        luaL_error(L, "Missing bytes in input.");
    while (bytes-- > 0)
        v = v << 8 | *m->p++;
    return v;
}

static void unpack_text(lua_State *L, packed *m, size_t n)
{
    if ((size_t)(m->end - m->p) < n)
        luaL_error(L, "Missing bytes in input.");
    lua_pushlstring(L, (const char *)m->p, n);
    m->p += n;
}

static void unpack_value(lua_State *L, packed *m);

static void unpack_container(lua_State *L, packed *m, size_t n, bool map)
{
    luaL_checkstack(L, 4, "msgpack");
    lua_newtable(L);
    for (size_t i = 1; i <= n; i++) {
        unpack_value(L, m);
        if (map) {
            unpack_value(L, m);
            if (lua_isnil(L, -2))
                lua_pop(L, 2);
            else
                lua_rawset(L, -3);
        } else {
            lua_rawseti(L, -2, (int)i);
        }
    }
}

static double bits_to_float(uint32_t bits)
{
    float f;
    memcpy(&f, &bits, sizeof f);
    return f;
}

static double bits_to_double(uint64_t bits)
{
    double d;
    memcpy(&d, &bits, sizeof d);
    return d;
}

/* Unpacks the types 0xc4 to 0xdf, whose value or length follows the type byte. */
static void unpack_multibyte(lua_State *L, packed *m, int c)
{
    if (c == 0xca)
        lua_pushnumber(L, bits_to_float((uint32_t)read_big_endian(L, m, 4)));
    else if (c == 0xcb)
        lua_pushnumber(L, bits_to_double(read_big_endian(L, m, 8)));
    else if (c >= 0xcc && c <= 0xcf)
        lua_pushnumber(L, (double)read_big_endian(L, m, 1u << (c - 0xcc)));
    else if (c == 0xd0)
        lua_pushnumber(L, (int8_t)read_big_endian(L, m, 1));
    else if (c == 0xd1)
        lua_pushnumber(L, (int16_t)read_big_endian(L, m, 2));
    else if (c == 0xd2)
        lua_pushnumber(L, (int32_t)read_big_endian(L, m, 4));
    else if (c == 0xd3)
        lua_pushnumber(L, (double)(int64_t)read_big_endian(L, m, 8));
    else if (c >= 0xc4 && c <= 0xc6)
        unpack_text(L, m, read_big_endian(L, m, 1u << (c - 0xc4)));
    else if (c >= 0xd9 && c <= 0xdb)
        unpack_text(L, m, read_big_endian(L, m, 1u << (c - 0xd9)));
    else if (c >= 0xdc)
        unpack_container(L, m, read_big_endian(L, m, c & 1 ? 4 : 2), c >= 0xde);
    else
        luaL_error(L, "Bad data format in input.");
}

static void unpack_value(lua_State *L, packed *m)
{
    int c = (int)read_big_endian(L, m, 1);
    if (c < 0x80 || c >= 0xe0)
        lua_pushnumber(L, (int8_t)c);
    else if (c == 0xc0)
        lua_pushnil(L);
    else if (c == 0xc2 || c == 0xc3)
        lua_pushboolean(L, c & 1);
    else if (c < 0x90)
        unpack_container(L, m, c & 15, true);
    else if (c < 0xa0)
        unpack_container(L, m, c & 15, false);
    else if (c < 0xc0)
        unpack_text(L, m, c & 31);
    else
        unpack_multibyte(L, m, c);
}

/* Unpacks up to `limit` values from the offset on. With `tells`, the next offset comes first, or -1 at the end. */
static int unpack_values(lua_State *L, int limit, double offset, bool tells)
{
    size_t n;
    const uint8_t *s = (const uint8_t *)luaL_checklstring(L, 1, &n);
    if (limit < 0 || offset < 0)
        return luaL_error(L, "Invalid request to unpack with offset of %d and limit of %d.", (int)offset, limit);
    if (offset > (double)n)
        return luaL_error(L, "Start offset %d greater than input length %d.", (int)offset, (int)n);
    packed m = {s + (size_t)offset, s + n};
    int values = 0;
    if (tells)
        lua_pushnil(L);
    const int at = lua_gettop(L);
    for (; m.p < m.end && (limit == 0 || values < limit); values++) {
        luaL_checkstack(L, 1, "too many values");
        unpack_value(L, &m);
    }
    if (!tells)
        return values;
    lua_pushnumber(L, m.p == m.end ? -1 : (double)(m.p - s));
    lua_replace(L, at);
    return values + 1;
}

static int msgpack_unpack(lua_State *L) { return unpack_values(L, 0, 0, false); }

static int msgpack_unpack_one(lua_State *L) { return unpack_values(L, 1, luaL_optnumber(L, 2, 0), true); }

static int msgpack_unpack_limit(lua_State *L)
{
    int limit = (int)luaL_checknumber(L, 2);
    return unpack_values(L, limit, luaL_optnumber(L, 3, 0), true);
}

void vm_open_msgpack(lua_State *L)
{
    static const luaL_Reg functions[] = {{"pack", msgpack_pack},
                                         {"unpack", msgpack_unpack},
                                         {"unpack_one", msgpack_unpack_one},
                                         {"unpack_limit", msgpack_unpack_limit},
                                         {NULL, NULL}};
    luaL_register(L, "cmsgpack", functions);
    lua_pop(L, 1);
}
