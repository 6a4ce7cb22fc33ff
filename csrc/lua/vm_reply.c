/* vm_reply.c: replies of commands become values of Lua, and a script's value becomes its reply, both as Redis has it. */
#include <string.h>

#include "base/num.h"
#include "lua/vm_int.h"

#define DEPTH_MAX 1000

/* ---- from replies to values ---- */

void vm_push_single_field_table(lua_State *L, const char *name, const void *p, size_t n)
{
    lua_createtable(L, 0, 1);
    lua_pushlstring(L, p, n);
    lua_setfield(L, -2, name);
}

static const uint8_t *line_end(const uint8_t *p, const uint8_t *end)
{
    const uint8_t *at = memchr(p, '\r', (size_t)(end - p));
    ND_ASSERT(at);
    return at;
}

static const uint8_t *push_value(lua_State *L, const uint8_t *p, const uint8_t *end);

/* Pushes {map = {key = value, …}} or {set = {member = true, …}} */
static const uint8_t *push_members(lua_State *L, const uint8_t *next, const uint8_t *end, int64_t n, bool map)
{
    lua_createtable(L, 0, 1);
    lua_createtable(L, 0, (int)n);
    for (int64_t i = 0; i < n; i++) {
        next = push_value(L, next, end);
        if (map)
            next = push_value(L, next, end);
        else
            lua_pushboolean(L, 1);
        lua_rawset(L, -3);
    }
    lua_setfield(L, -2, map ? "map" : "set");
    return next;
}

/* Pushes {verbatim_string = {format = "txt", string = text}} */
static void push_verbatim(lua_State *L, const uint8_t *p, size_t n)
{
    lua_createtable(L, 0, 1);
    vm_push_single_field_table(L, "format", p, n < 3 ? n : 3);
    lua_pushlstring(L, (const char *)p + (n < 4 ? n : 4), n < 4 ? 0 : n - 4);
    lua_setfield(L, -2, "string");
    lua_setfield(L, -2, "verbatim_string");
}

/* Pushes the reply at p, and returns its end. */
static const uint8_t *push_value(lua_State *L, const uint8_t *p, const uint8_t *end)
{
    const uint8_t *eol = line_end(p, end), *next = eol + 2;
    int64_t n = 0; /* the value, length or count, if the type has one */
    if (!nd_parse_i64(p + 1, (uint32_t)(eol - p - 1), &n) && *p == ':')
        n = strtoll((const char *)p + 1, NULL, 10);
    luaL_checkstack(L, 6, "the reply is nested too deeply");
    switch (*p) {
    case ':':
        lua_pushnumber(L, (double)n);
        return next;
    case '$':
    case '=':
        if (n < 0)
            lua_pushboolean(L, 0);
        else if (*p == '$')
            lua_pushlstring(L, (const char *)next, (size_t)n);
        else
            push_verbatim(L, next, (size_t)n);
        return n < 0 ? next : next + n + 2;
    case '+':
        vm_push_single_field_table(L, "ok", p + 1, (size_t)(eol - p - 1));
        return next;
    case '-':
        vm_push_single_field_table(L, "err", p + 1, (size_t)(eol - p - 1));
        return next;
    case '(':
        vm_push_single_field_table(L, "big_number", p + 1, (size_t)(eol - p - 1));
        return next;
    case '_':
        lua_pushnil(L);
        return next;
    case '#':
        lua_pushboolean(L, p[1] == 't');
        return next;
    case ',':
        lua_createtable(L, 0, 1);
        lua_pushnumber(L, strtod((const char *)p + 1, NULL));
        lua_setfield(L, -2, "double");
        return next;
    case '%':
    case '~':
        return push_members(L, next, end, n, *p == '%');
    default:
        ND_ASSERT(*p == '*');
    }
    if (n < 0) {
        lua_pushboolean(L, 0);
        return next;
    }
    lua_createtable(L, (int)n, 0);
    for (int64_t i = 1; i <= n; i++) {
        next = push_value(L, next, end);
        lua_rawseti(L, -2, (int)i);
    }
    return next;
}

void vm_push_reply(lua_State *L, const nd_reply *reply)
{
    const uint8_t *end = reply->buf + reply->len, *behind = push_value(L, reply->buf, end);
    ND_ASSERT(behind == end);
}

/* ---- from values to replies ---- */

void vm_write_line(nd_reply *out, char kind, const char *p, size_t n)
{
    static const char *const nothing = "";
    nd_reply_raw(out, &kind, 1);
    for (size_t from = 0, i = 0; i <= n; i++) {
        if (i < n && p[i] != '\r' && p[i] != '\n')
            continue;
        nd_reply_raw(out, n ? p + from : nothing, i - from);
        if (i < n)
            nd_reply_raw(out, " ", 1);
        from = i + 1;
    }
    nd_reply_raw(out, "\r\n", 2);
}

bool vm_has_field(lua_State *L, const char *name, int type)
{
    lua_pushstring(L, name);
    lua_rawget(L, -2);
    if (lua_type(L, -1) == type)
        return true;
    lua_pop(L, 1);
    return false;
}

static bool write_field_as_line(lua_State *L, nd_reply *out, const char *name, char kind)
{
    size_t n;
    if (!vm_has_field(L, name, LUA_TSTRING))
        return false;
    const char *p = lua_tolstring(L, -1, &n);
    vm_write_line(out, kind, p, n);
    lua_pop(L, 1);
    return true;
}

static void write_double(nd_reply *out, double v)
{
    char text[40];
    int n = snprintf(text, sizeof text, "%.17g", v);
    if (out->resp != 3) {
        nd_reply_bulk(out, text, (size_t)n);
        return;
    }
    nd_reply_raw(out, ",", 1);
    nd_reply_raw(out, text, (size_t)n);
    nd_reply_raw(out, "\r\n", 2);
}

static void write_value(lua_State *L, nd_reply *out, int depth);

/* Writes the keys of the table on top of the stack, with their values if it is a map. */
static void write_members(lua_State *L, nd_reply *out, int depth, bool map)
{
    size_t n = 0;
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1))
        n++;
    map ? nd_reply_map(out, n) : nd_reply_set_header(out, n);
    for (lua_pushnil(L); lua_next(L, -2);) {
        lua_pushvalue(L, -2);
        write_value(L, out, depth + 1);
        if (map)
            write_value(L, out, depth + 1);
        else
            lua_pop(L, 1);
    }
}

static void write_verbatim(lua_State *L, nd_reply *out)
{
    size_t n = 0, kind_n = 0;
    const char *text = vm_has_field(L, "string", LUA_TSTRING) ? lua_tolstring(L, -1, &n) : NULL;
    if (text)
        lua_insert(L, -2); /* below the table, where it stays */
    const char *kind = text && vm_has_field(L, "format", LUA_TSTRING) ? lua_tolstring(L, -1, &kind_n) : NULL;
    if (!kind) {
        nd_reply_nil(out);
    } else if (out->resp != 3) {
        nd_reply_bulk(out, text, n);
    } else {
        char head[40];
        nd_reply_raw(out, head, (size_t)snprintf(head, sizeof head, "=%zu\r\n%-3.3s:", n + 4, kind));
        nd_reply_raw(out, text, n);
        nd_reply_raw(out, "\r\n", 2);
    }
    lua_pop(L, (text != NULL) + (kind != NULL));
}

/* Writes the tables that stand for RESP3 types: {double = n}, {map = {…}}, {set = {…}}, {big_number = text},
 * {verbatim_string = {…}} */
static bool write_resp3_table(lua_State *L, nd_reply *out, int depth)
{
    size_t n;
    if (vm_has_field(L, "double", LUA_TNUMBER)) {
        write_double(out, lua_tonumber(L, -1));
    } else if (vm_has_field(L, "map", LUA_TTABLE)) {
        write_members(L, out, depth, true);
    } else if (vm_has_field(L, "set", LUA_TTABLE)) {
        write_members(L, out, depth, false);
    } else if (vm_has_field(L, "big_number", LUA_TSTRING)) {
        const char *p = lua_tolstring(L, -1, &n);
        if (out->resp == 3)
            vm_write_line(out, '(', p, n);
        else
            nd_reply_bulk(out, p, n);
    } else if (vm_has_field(L, "verbatim_string", LUA_TTABLE)) {
        write_verbatim(L, out);
    } else {
        return false;
    }
    lua_pop(L, 1);
    return true;
}

/* Writes the table as an array, up to its first nil. */
static void write_array(lua_State *L, nd_reply *out, int depth)
{
    int n = 0;
    for (bool nil = false; !nil; n++) {
        lua_rawgeti(L, -1, n + 1);
        nil = lua_isnil(L, -1);
        lua_pop(L, 1);
    }
    nd_reply_array(out, (size_t)n - 1);
    for (int i = 1; i < n; i++) {
        lua_rawgeti(L, -1, i);
        write_value(L, out, depth + 1);
    }
}

static void write_value(lua_State *L, nd_reply *out, int depth)
{
    size_t n;
    const char *p;
    vm_safe_point();
    if (vm_now->run->answer_max && out->len > vm_now->run->answer_max) { /* a table may contain itself many times */
        lua_pop(L, 1);
        return;
    }
    if (depth > DEPTH_MAX || !lua_checkstack(L, 8)) {
        nd_reply_error(out, "ERR reached lua stack limit");
        lua_pop(L, 1);
        return;
    }
    switch (lua_type(L, -1)) {
    case LUA_TSTRING:
        p = lua_tolstring(L, -1, &n);
        nd_reply_bulk(out, p, n);
        break;
    case LUA_TNUMBER:
        nd_reply_int(out, vm_to_integer(lua_tonumber(L, -1)));
        break;
    case LUA_TBOOLEAN:
        if (vm_now->resp == 3 && out->resp == 3)
            nd_reply_raw(out, lua_toboolean(L, -1) ? "#t\r\n" : "#f\r\n", 4);
        else if (vm_now->resp == 3)
            nd_reply_int(out, lua_toboolean(L, -1));
        else if (lua_toboolean(L, -1))
            nd_reply_int(out, 1);
        else
            nd_reply_nil(out);
        break;
    case LUA_TTABLE:
        if (!write_field_as_line(L, out, "err", '-') && !write_field_as_line(L, out, "ok", '+') &&
            !write_resp3_table(L, out, depth))
            write_array(L, out, depth);
        break;
    default:
        nd_reply_nil(out);
    }
    lua_pop(L, 1);
}

void vm_write_value(lua_State *L, nd_reply *out) { write_value(L, out, 0); }
