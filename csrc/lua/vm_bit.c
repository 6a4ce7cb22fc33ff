/* vm_bit.c: bit.* for scripts: operations on numbers of 32 bits. */
#include "lua/vm_int.h"

static int32_t check_int32(lua_State *L, int i)
{
    union {
        double d;
        uint64_t u;
    } v = {.d = luaL_checknumber(L, i) + 6755399441055744.0}; /* 2^52 + 2^51: modulo 2^32 */
    return (int32_t)v.u;
}

static int push_result(lua_State *L, int32_t v)
{
    lua_pushnumber(L, v);
    return 1;
}

static int bit_tobit(lua_State *L) { return push_result(L, check_int32(L, 1)); }
static int bit_bnot(lua_State *L) { return push_result(L, ~check_int32(L, 1)); }

static int fold_arguments(lua_State *L, int op)
{
    int32_t v = check_int32(L, 1);
    for (int i = 2; i <= lua_gettop(L); i++)
        v = op == 0 ? v & check_int32(L, i) : op == 1 ? v | check_int32(L, i) : v ^ check_int32(L, i);
    return push_result(L, v);
}

static int bit_band(lua_State *L) { return fold_arguments(L, 0); }
static int bit_bor(lua_State *L) { return fold_arguments(L, 1); }
static int bit_bxor(lua_State *L) { return fold_arguments(L, 2); }
static int bit_lshift(lua_State *L)
{
    return push_result(L, (int32_t)((uint32_t)check_int32(L, 1) << (check_int32(L, 2) & 31)));
}
static int bit_rshift(lua_State *L)
{
    return push_result(L, (int32_t)((uint32_t)check_int32(L, 1) >> (check_int32(L, 2) & 31)));
}
static int bit_arshift(lua_State *L) { return push_result(L, check_int32(L, 1) >> (check_int32(L, 2) & 31)); }
static int bit_bswap(lua_State *L) { return push_result(L, (int32_t)__builtin_bswap32((uint32_t)check_int32(L, 1))); }

static int rotate_left(lua_State *L, uint32_t by)
{
    uint32_t v = (uint32_t)check_int32(L, 1);
    return push_result(L, (int32_t)(v << (by & 31) | v >> (-by & 31)));
}

static int bit_rol(lua_State *L) { return rotate_left(L, (uint32_t)check_int32(L, 2)); }
static int bit_ror(lua_State *L) { return rotate_left(L, -(uint32_t)check_int32(L, 2)); }

static int bit_tohex(lua_State *L)
{
    int32_t n = lua_isnone(L, 2) ? 8 : check_int32(L, 2);
    uint32_t digits = n < 0 ? -(uint32_t)n : (uint32_t)n;
    char text[9];
    digits = digits > 8 ? 8 : digits;
    snprintf(text, sizeof text, n < 0 ? "%08X" : "%08x", (uint32_t)check_int32(L, 1));
    lua_pushlstring(L, text + 8 - digits, digits);
    return 1;
}

void vm_open_bit(lua_State *L)
{
    static const luaL_Reg functions[] = {
        {"tobit", bit_tobit}, {"bnot", bit_bnot},     {"band", bit_band},     {"bor", bit_bor},
        {"bxor", bit_bxor},   {"lshift", bit_lshift}, {"rshift", bit_rshift}, {"arshift", bit_arshift},
        {"bswap", bit_bswap}, {"rol", bit_rol},       {"ror", bit_ror},       {"tohex", bit_tohex},
        {NULL, NULL}};
    luaL_register(L, "bit", functions);
    lua_pop(L, 1);
}
