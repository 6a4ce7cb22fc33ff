/* vm_variables.c: a fingerprint of all variables and tables that a function can reach from its library.
 *
 * Each run starts from the same image, so an object that the library made always has the same address.
 */
#include "base/nd.h"
#include "lua/vm_int.h"
#include "store/rowhash.h"

enum { SEEN = 2, PENDING = 3 }; /* stack positions, after the function: a set and a list of tables and functions */

/* Returns the hash of the value at the absolute position `at`, and schedules a visit if it can hold further values. */
static uint64_t hash_value(lua_State *L, int at, int *pending_n)
{
    const int type = lua_type(L, at);
    size_t len;
    if (type == LUA_TNUMBER) {
        const lua_Number number = lua_tonumber(L, at);
        return nd_rowhash_key((const uint8_t *)&number, sizeof number);
    }
    if (type == LUA_TSTRING) /* equal strings are one object */
        return nd_mix64((uintptr_t)lua_tolstring(L, at, &len));
    if (type == LUA_TTABLE || type == LUA_TFUNCTION) {
        lua_pushvalue(L, at);
        lua_rawget(L, SEEN);
        if (lua_isnil(L, -1)) {
            lua_pushvalue(L, at);
            lua_pushboolean(L, 1);
            lua_rawset(L, SEEN);
            lua_pushvalue(L, at);
            lua_rawseti(L, PENDING, ++*pending_n);
        }
        lua_pop(L, 1);
    }
    return nd_mix64((uintptr_t)lua_topointer(L, at) + 2 * (uint64_t)type + (uint64_t)lua_toboolean(L, at));
}

/* Returns the hash of what the table or function at `at` holds, in any order. */
static uint64_t hash_contents(lua_State *L, int at, int *pending_n)
{
    uint64_t sum = 0;
    if (lua_isfunction(L, at)) {
        for (int i = 1; !lua_iscfunction(L, at) && lua_getupvalue(L, at, i); i++, lua_pop(L, 1))
            sum += nd_mix64(hash_value(L, at + 1, pending_n) + (uint64_t)i);
        return sum;
    }
    if (lua_rawequal(L, at, LUA_GLOBALSINDEX))
        return 0;
    if (lua_getmetatable(L, at)) {
        sum += hash_value(L, at + 1, pending_n);
        lua_pop(L, 1);
    }
    for (lua_pushnil(L); lua_next(L, at); lua_pop(L, 1))
        sum += nd_mix64(3 * hash_value(L, at + 1, pending_n) + hash_value(L, at + 2, pending_n));
    return sum;
}

uint64_t vm_hash_library_variables(lua_State *L)
{
    uint64_t sum = 0;
    int pending_n = 0;
    ND_ASSERT(lua_gettop(L) == 1);
    lua_newtable(L);
    lua_newtable(L);
    hash_value(L, 1, &pending_n);
    while (pending_n) {
        lua_rawgeti(L, PENDING, pending_n--);
        sum += nd_mix64((uintptr_t)lua_topointer(L, -1) + hash_contents(L, PENDING + 1, &pending_n));
        lua_pop(L, 1);
    }
    lua_settop(L, 1);
    return sum;
}
