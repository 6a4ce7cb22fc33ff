/* vm_json.c: cjson.* for scripts: the behaviour of lua-cjson 2.1 with Redis's settings, in the interpreter's own memory. */
#include <math.h>
#include <string.h>

#include "lua/vm_int.h"

const vm_json_settings vm_json_defaults = {.digits = 14,
                                           .encode_depth = 1000,
                                           .decode_depth = 1000,
                                           .takes_invalid = true,
                                           .sparse_ratio = 2,
                                           .sparse_safe = 10};

static const char ONE_ARGUMENT[] = "expected 1 argument";

static const char ARRAY_MARK[] = "__is_cjson_array"; /* in the metatable of a table that is an array even if empty */

static void encode_value(lua_State *L, vm_buf *b, int depth);

static void encode_text(lua_State *L, vm_buf *b, int at)
{
    size_t n;
    const char *s = lua_tolstring(L, at, &n);
    vm_buf_append_byte(L, b, '"');
    for (size_t i = 0, from = 0; i <= n; i++) {
        uint8_t c = i < n ? (uint8_t)s[i] : 0;
        if (i < n && c >= 32 && c != '"' && c != '\\' && c != '/' && c != 127)
            continue;
        vm_buf_append(L, b, s + from, i - from);
        from = i + 1;
        if (i == n)
            break;
        static const char plain[] = "\b\t\n\f\r\"\\/", named[] = "btnfr\"\\/";
        const char *p = c ? strchr(plain, c) : NULL;
        char text[8];
        int len = p ? snprintf(text, sizeof text, "\\%c", named[p - plain]) : snprintf(text, sizeof text, "\\u%04x", c);
        vm_buf_append(L, b, text, (size_t)len);
    }
    vm_buf_append_byte(L, b, '"');
}

static void encode_number(lua_State *L, vm_buf *b, double v)
{
    char text[40];
    if (!isfinite(v) && vm_now->json.invalid == JSON_REFUSE)
        luaL_error(L, "Cannot serialise number: must not be NaN or Inf");
    if (!isfinite(v) && vm_now->json.invalid == JSON_NULL)
        vm_buf_append(L, b, "null", 4);
    else
        vm_buf_append(L, b, text, (size_t)snprintf(text, sizeof text, "%.*g", vm_now->json.digits, v));
}

/* Returns the table's length if it is an array, or -1 if it must be encoded as an object. */
static int array_length(lua_State *L)
{
    if (luaL_getmetafield(L, -1, ARRAY_MARK)) {
        const bool is_array = lua_toboolean(L, -1);
        lua_pop(L, 1);
        if (is_array)
            return (int)lua_objlen(L, -1);
    }
    double max = 0;
    int n = 0;
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1), n++) {
        double k = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        if (k < 1 || k != floor(k)) {
            lua_pop(L, 2);
            return -1;
        }
        max = k > max ? k : max;
    }
    const vm_json_settings *set = &vm_now->json;
    bool sparse = set->sparse_ratio > 0 && max > set->sparse_safe && max > (double)set->sparse_ratio * n;
    if (sparse && !set->sparse_is_object)
        luaL_error(L, "Cannot serialise table: excessively sparse array");
    return n && !sparse ? (int)max : -1;
}

static void encode_table(lua_State *L, vm_buf *b, int depth)
{
    if (depth > vm_now->json.encode_depth)
        luaL_error(L, "Cannot serialise, excessive nesting (%d)", depth);
    luaL_checkstack(L, 6, "json");
    int n = array_length(L);
    vm_buf_append_byte(L, b, n >= 0 ? '[' : '{');
    for (int i = 1; i <= n; i++) {
        if (i > 1)
            vm_buf_append_byte(L, b, ',');
        lua_rawgeti(L, -1, i);
        encode_value(L, b, depth + 1);
        lua_pop(L, 1);
    }
    bool first = true;
    if (n < 0) {
        for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1), first = false) {
            if (!first)
                vm_buf_append_byte(L, b, ',');
            if (lua_type(L, -2) == LUA_TNUMBER) {
                vm_buf_append_byte(L, b, '"');
                encode_number(L, b, lua_tonumber(L, -2));
                vm_buf_append_byte(L, b, '"');
            } else if (lua_type(L, -2) == LUA_TSTRING) {
                encode_text(L, b, -2);
            } else {
                luaL_error(L, "Cannot serialise %s: table key must be a number or string", luaL_typename(L, -2));
            }
            vm_buf_append_byte(L, b, ':');
            encode_value(L, b, depth + 1);
        }
    }
    vm_buf_append_byte(L, b, n >= 0 ? ']' : '}');
}

static void encode_value(lua_State *L, vm_buf *b, int depth)
{
    switch (lua_type(L, -1)) {
    case LUA_TSTRING:
        encode_text(L, b, -1);
        break;
    case LUA_TNUMBER:
        encode_number(L, b, lua_tonumber(L, -1));
        break;
    case LUA_TBOOLEAN:
        lua_toboolean(L, -1) ? vm_buf_append(L, b, "true", 4) : vm_buf_append(L, b, "false", 5);
        break;
    case LUA_TTABLE:
        encode_table(L, b, depth + 1);
        break;
    case LUA_TNIL:
        vm_buf_append(L, b, "null", 4);
        break;
    case LUA_TLIGHTUSERDATA:
        if (!lua_touserdata(L, -1)) {
            vm_buf_append(L, b, "null", 4);
            break;
        }
        /* fall through */
    default:
        luaL_error(L, "Cannot serialise %s: type not supported", luaL_typename(L, -1));
    }
}

static int json_encode(lua_State *L)
{
    luaL_argcheck(L, lua_gettop(L) == 1, 1, ONE_ARGUMENT);
    vm_buf *b = vm_empty_scratch_buffer();
    encode_value(L, b, 0);
    lua_pushlstring(L, (const char *)b->p, b->len);
    return 1;
}

/* ---- decoding ---- */

typedef struct json {
    const char *begin, *p, *end;
    vm_buf *text;
} json;

static void fail_at(lua_State *L, const json *j, const char *wanted, const char *found, const char *at)
{
    luaL_error(L, "Expected %s but found %s at character %d", wanted, found, (int)(at - j->begin) + 1);
}

static bool accept_word(json *j, const char *w)
{
    size_t n = strlen(w);
    if ((size_t)(j->end - j->p) < n || memcmp(j->p, w, n) != 0)
        return false;
    j->p += n;
    return true;
}

/* Raises the error for an unexpected token at j->p, in lua-cjson's words. */
static void fail_unexpected_token(lua_State *L, json *j, const char *wanted)
{
    static const char marks[] = "{}[]:,\"";
    static const char *const names[] = {"T_OBJ_BEGIN", "T_OBJ_END", "T_ARR_BEGIN", "T_ARR_END",
                                        "T_COLON",     "T_COMMA",   "T_STRING"};
    const char *at = j->p, *mark = at < j->end && *at ? strchr(marks, *at) : NULL;
    const char *found = at >= j->end                                        ? "T_END"
                        : mark                                              ? names[mark - marks]
                        : *at == '-' || (*at >= '0' && *at <= '9')          ? "T_NUMBER"
                        : accept_word(j, "true") || accept_word(j, "false") ? "T_BOOLEAN"
                        : accept_word(j, "null")                            ? "T_NULL"
                                                                            : "invalid token";
    fail_at(L, j, wanted, found, at);
}

static void skip_whitespace(json *j)
{
    while (j->p < j->end && (*j->p == ' ' || *j->p == '\t' || *j->p == '\n' || *j->p == '\r'))
        j->p++;
}

/* Parses four hexadecimal digits at p. Returns -1 if they are invalid. */
static int32_t parse_hex4(const json *j, const char *p)
{
    int32_t v = 0;
    for (int i = 0; i < 4; i++) {
        char c = p + i < j->end ? p[i] | 32 : 0;
        if (!((c >= '0' && c <= '9') || (c >= 'a' && c <= 'f')))
            return -1;
        v = v << 4 | (c <= '9' ? c - '0' : c - 'a' + 10);
    }
    return v;
}

static void add_utf8(lua_State *L, vm_buf *b, uint32_t v)
{
    if (v < 0x80) {
        vm_buf_append_byte(L, b, (int)v);
        return;
    }
    int more = v < 0x800 ? 1 : v < 0x10000 ? 2 : 3;
    vm_buf_append_byte(L, b, (int)((0xFF00 >> (more + 1) & 0xFF) | v >> 6 * more));
    while (more-- > 0)
        vm_buf_append_byte(L, b, (int)(0x80 | (v >> 6 * more & 0x3F)));
}

/* Decodes the escape sequence whose backslash is at j->p. */
static void decode_escape(lua_State *L, json *j, const char *wanted)
{
    static const char named[] = "btnfr\"\\/", plain[] = "\b\t\n\f\r\"\\/";
    const char *from = j->p;
    const char c = from + 1 < j->end ? from[1] : 0, *at = c ? strchr(named, c) : NULL;
    j->p += 2;
    if (at) {
        vm_buf_append_byte(L, j->text, plain[at - named]);
        return;
    }
    if (c != 'u')
        fail_at(L, j, wanted, "invalid escape code", from);
    int32_t v = parse_hex4(j, from + 2), low = 0;
    j->p += 4;
    if (v >= 0 && (v & 0xF800) == 0xD800) { /* a surrogate, whose other half must follow */
        low =
            (v & 0x400) == 0 && j->end - j->p >= 6 && j->p[0] == '\\' && j->p[1] == 'u' ? parse_hex4(j, j->p + 2) : -1;
        v = (low & 0xFC00) == 0xDC00 && low >= 0 ? 0x10000 + ((v & 0x3FF) << 10) + (low & 0x3FF) : -1;
        j->p += 6;
    }
    if (v < 0)
        fail_at(L, j, wanted, "invalid unicode escape code", from);
    add_utf8(L, j->text, (uint32_t)v);
}

static void decode_text(lua_State *L, json *j, const char *wanted)
{
    j->text->len = 0;
    for (j->p++;;) {
        const char *from = j->p;
        while (j->p < j->end && *j->p != '"' && *j->p != '\\')
            j->p++;
        vm_buf_append(L, j->text, from, (size_t)(j->p - from));
        if (j->p >= j->end)
            fail_at(L, j, wanted, "unexpected end of string", j->end);
        if (*j->p == '"')
            break;
        decode_escape(L, j, wanted);
    }
    j->p++;
    lua_pushlstring(L, (const char *)j->text->p, j->text->len);
}

static void decode_value(lua_State *L, json *j, int depth);

static void decode_container(lua_State *L, json *j, int depth, bool object)
{
    if (depth > vm_now->json.decode_depth)
        luaL_error(L, "Found too many nested data structures (%d)", depth);
    luaL_checkstack(L, 4, "json");
    lua_newtable(L);
    if (!object && vm_now->json.marks_arrays) {
        if (luaL_newmetatable(L, ARRAY_MARK)) {
            lua_pushboolean(L, 1);
            lua_setfield(L, -2, ARRAY_MARK);
        }
        lua_setmetatable(L, -2);
    }
    j->p++;
    skip_whitespace(j);
    if (j->p < j->end && *j->p == (object ? '}' : ']')) {
        j->p++;
        return;
    }
    for (int i = 1;; i++) {
        skip_whitespace(j);
        if (object) {
            if (j->p >= j->end || *j->p != '"')
                fail_unexpected_token(L, j, "object key string");
            decode_text(L, j, "object key string");
            skip_whitespace(j);
            if (!accept_word(j, ":"))
                fail_unexpected_token(L, j, "colon");
        }
        decode_value(L, j, depth + 1);
        object ? lua_rawset(L, -3) : lua_rawseti(L, -2, i);
        skip_whitespace(j);
        if (accept_word(j, object ? "}" : "]"))
            return;
        if (!accept_word(j, ","))
            fail_unexpected_token(L, j, object ? "comma or object end" : "comma or array end");
    }
}

static void decode_value(lua_State *L, json *j, int depth)
{
    skip_whitespace(j);
    char c = j->p < j->end ? *j->p : 0;
    if (c == '"') {
        decode_text(L, j, "value");
    } else if (c == '{' || c == '[') {
        decode_container(L, j, depth + 1, c == '{');
    } else if (accept_word(j, "true") || accept_word(j, "false")) {
        lua_pushboolean(L, c == 't');
    } else if (accept_word(j, "null")) {
        lua_pushlightuserdata(L, NULL);
    } else {
        char *end = NULL; /* a Lua string ends with a zero byte */
        const bool digits = c == '-' || (c >= '0' && c <= '9'), named = c && strchr("nNiI", c);
        double v = digits || named ? strtod(j->p, &end) : 0;
        if (digits && end == j->p)
            fail_at(L, j, "value", "invalid number", j->p);
        if (!end || end == j->p || (!isfinite(v) && !vm_now->json.takes_invalid))
            fail_unexpected_token(L, j, "value");
        j->p = end;
        lua_pushnumber(L, v);
    }
}

static int json_decode(lua_State *L)
{
    size_t n;
    luaL_argcheck(L, lua_gettop(L) == 1, 1, ONE_ARGUMENT);
    const char *s = luaL_checklstring(L, 1, &n);
    json j = {s, s, s + n, vm_empty_scratch_buffer()};
    decode_value(L, &j, 0);
    skip_whitespace(&j);
    if (j.p != j.end)
        fail_unexpected_token(L, &j, "the end");
    return 1;
}

/* ---- settings: each function sets what it is given, and returns what is set ---- */

static int update_int_setting(lua_State *L, int arg, int *to, int min, int max)
{
    if (!lua_isnoneornil(L, arg)) {
        int v = (int)luaL_checknumber(L, arg);
        luaL_argcheck(L, v >= min && v <= max, arg, lua_pushfstring(L, "expected integer between %d and %d", min, max));
        *to = v;
    }
    lua_pushnumber(L, *to);
    return 1;
}

static int json_set_precision(lua_State *L) { return update_int_setting(L, 1, &vm_now->json.digits, 1, 14); }

static int json_set_encode_depth(lua_State *L)
{
    return update_int_setting(L, 1, &vm_now->json.encode_depth, 1, 1 << 24);
}

static int json_set_decode_depth(lua_State *L)
{
    return update_int_setting(L, 1, &vm_now->json.decode_depth, 1, 1 << 24);
}

static int json_set_sparse_arrays(lua_State *L)
{
    vm_json_settings *set = &vm_now->json;
    lua_settop(L, 3);
    if (!lua_isnil(L, 1))
        set->sparse_is_object = lua_toboolean(L, 1);
    lua_pushboolean(L, set->sparse_is_object);
    return 1 + update_int_setting(L, 2, &set->sparse_ratio, 0, 1 << 24) +
           update_int_setting(L, 3, &set->sparse_safe, 0, 1 << 24);
}

/* cjson.encode_keep_buffer has no effect, because the server owns the buffer. */
static int json_keep_buffer(lua_State *L)
{
    lua_pushboolean(L, 1);
    return 1;
}

static int json_encode_invalid_numbers(lua_State *L)
{
    vm_json_settings *set = &vm_now->json;
    if (lua_type(L, 1) == LUA_TSTRING)
        set->invalid = strcmp(lua_tostring(L, 1), "null") == 0 ? JSON_NULL : JSON_REFUSE;
    else if (!lua_isnoneornil(L, 1))
        set->invalid = lua_toboolean(L, 1) ? JSON_WRITE : JSON_REFUSE;
    if (set->invalid == JSON_NULL)
        lua_pushstring(L, "null");
    else
        lua_pushboolean(L, set->invalid == JSON_WRITE);
    return 1;
}

static int json_decode_invalid_numbers(lua_State *L)
{
    if (!lua_isnoneornil(L, 1))
        vm_now->json.takes_invalid = lua_toboolean(L, 1);
    lua_pushboolean(L, vm_now->json.takes_invalid);
    return 1;
}

static int json_mark_arrays(lua_State *L)
{
    static const char *const words[] = {"off", "on", NULL};
    if (!lua_isnoneornil(L, 1))
        vm_now->json.marks_arrays = lua_isboolean(L, 1) ? lua_toboolean(L, 1) : luaL_checkoption(L, 1, NULL, words);
    lua_pushboolean(L, vm_now->json.marks_arrays);
    return 1;
}

static int json_new(lua_State *L)
{
    lua_getglobal(L, "cjson"); /* all instances share the script's settings */
    return 1;
}

void vm_open_json(lua_State *L)
{
    static const luaL_Reg functions[] = {{"new", json_new},
                                         {"encode", json_encode},
                                         {"decode", json_decode},
                                         {"encode_number_precision", json_set_precision},
                                         {"encode_sparse_array", json_set_sparse_arrays},
                                         {"encode_max_depth", json_set_encode_depth},
                                         {"decode_max_depth", json_set_decode_depth},
                                         {"encode_keep_buffer", json_keep_buffer},
                                         {"encode_invalid_numbers", json_encode_invalid_numbers},
                                         {"decode_invalid_numbers", json_decode_invalid_numbers},
                                         {"decode_array_with_array_mt", json_mark_arrays},
                                         {NULL, NULL}};
    luaL_register(L, "cjson", functions);
    lua_pushlightuserdata(L, NULL);
    lua_setfield(L, -2, "null");
    lua_pop(L, 1);
}
