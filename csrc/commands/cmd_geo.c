/* cmd_geo.c: geospatial commands, on sorted sets whose scores are geohashes.
 *
 * A score interleaves 26 bits of longitude and 26 of latitude (longitude first), so each grid cell is a contiguous
 * range of scores. A search reads a few cells around its shape. Distances are along a great circle (haversine).
 */
#include "commands/zset.h"

#include <math.h>

#include "base/trig.h"
#include "commands/old_entries.h"

#define STEPS 26
#define LATITUDE_MAX 85.05112878
#define LONGITUDE_MAX 180.0
#define RADIUS_M 6372797.560856 /* the earth's radius */
#define CELLS_MAX 3             /* most cells that a search reads in each direction */
#define ERR_UNIT "ERR unsupported unit provided. please use M, KM, FT, MI"

typedef struct geo_point {
    double lon, lat;
} geo_point;

/* ---- scores ---- */

/* Moves bit i of v to bit 2 i. */
static uint64_t spread_bits(uint32_t v)
{
    uint64_t x = 0;
    for (uint32_t i = 0; i < 32; i++)
        x |= (uint64_t)(v >> i & 1) << 2 * i;
    return x;
}

static uint32_t gather_bits(uint64_t x)
{
    uint32_t v = 0;
    for (uint32_t i = 0; i < 32; i++)
        v |= (uint32_t)(x >> 2 * i & 1) << i;
    return v;
}

static uint32_t quantize_coordinate(double v, double max) { return (uint32_t)((v + max) / (2 * max) * (1u << STEPS)); }

static uint64_t encode_geohash(geo_point p, double latitude_max)
{
    return spread_bits(quantize_coordinate(p.lat, latitude_max)) |
           spread_bits(quantize_coordinate(p.lon, LONGITUDE_MAX)) << 1;
}

/* Returns the centre of a cell of the finest grid. */
static double cell_centre(uint32_t step, double max)
{
    double low = -max + step * 1.0 / (1u << STEPS) * (2 * max), high = -max + (step + 1.0) / (1u << STEPS) * (2 * max),
           v = (low + high) / 2;
    return v > max ? max : v < -max ? -max : v;
}

static geo_point decode_geohash(double score)
{
    uint64_t bits = score >= 0 && score < 0x1p63 ? (uint64_t)score : 0;
    return (geo_point){cell_centre(gather_bits(bits >> 1), LONGITUDE_MAX),
                       cell_centre(gather_bits(bits), LATITUDE_MAX)};
}

/* ---- distances ---- */

static double radians(double degrees) { return degrees * (M_PI / 180); }

typedef struct trigonometry {
    double (*sin)(double), (*cos)(double), (*asin)(double);
} trigonometry;

/* A write must have the same result on all replicas. A read, whose level is 0, may use the host's faster functions. */
static const trigonometry *trigonometry_for(const nd_cmd *c)
{
    static const trigonometry portable = {nd_sin, nd_cos, nd_asin}, of_host = {sin, cos, asin};
    return old_entry_uses_host_trigonometry(c->level) ? &of_host : &portable;
}

static double distance(const trigonometry *t, geo_point a, geo_point b)
{
    double u = t->sin((radians(b.lat) - radians(a.lat)) / 2), v = t->sin((radians(b.lon) - radians(a.lon)) / 2);
    return 2 * RADIUS_M * t->asin(sqrt(u * u + t->cos(radians(a.lat)) * t->cos(radians(b.lat)) * v * v));
}

/* Returns the metres in the unit at argv[i], or 0 after replying with an error. */
static double parse_unit(nd_cmd *c, uint32_t i)
{
    static const struct {
        const char *name;
        double metres;
    } units[] = {{"m", 1}, {"km", 1000}, {"ft", 0.3048}, {"mi", 1609.34}};
    for (uint32_t k = 0; k < 4; k++)
        if (cmd_is_word(cmd_arg(c, i), units[k].name))
            return units[k].metres;
    cmd_error(c, ERR_UNIT);
    return 0;
}

static void reply_distance(nd_cmd *c, double v)
{
    char text[64];
    int len = snprintf(text, sizeof text, "%.4f", v);
    cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)text, (uint32_t)len});
}

static void reply_coordinate(nd_cmd *c, double v)
{
    char text[ND_LONG_DOUBLE_CHARS + 3] = ",";
    uint32_t len = nd_print_long_double(text + 1, v);
    if (c->reply->resp == 2) {
        nd_reply_bulk(c->reply, text + 1, len);
        return;
    }
    memcpy(text + 1 + len, "\r\n", 2);
    nd_reply_raw(c->reply, text, len + 3);
}

static void reply_point(nd_cmd *c, geo_point p)
{
    nd_reply_array(c->reply, 2);
    reply_coordinate(c, p.lon);
    reply_coordinate(c, p.lat);
}

/* Parses the longitude and latitude at argv[i] and argv[i + 1]. */
static geo_point parse_point(nd_cmd *c, uint32_t i)
{
    char text[160];
    geo_point p = {cmd_arg_double(c, i, ERR_NOT_FLOAT), cmd_arg_double(c, i + 1, ERR_NOT_FLOAT)};
    if (fabs(p.lon) > LONGITUDE_MAX || fabs(p.lat) > LATITUDE_MAX) {
        snprintf(text, sizeof text, "ERR invalid longitude,latitude pair %f,%f", p.lon, p.lat);
        cmd_error(c, text);
    }
    return p;
}

/* ---- single points ---- */

static void cmd_geoadd(nd_cmd *c)
{
    uint32_t first = 2, how = 0;
    for (; first < c->argc; first++) {
        if (cmd_is_word(cmd_arg(c, first), "nx"))
            how |= ZADD_NX;
        else if (cmd_is_word(cmd_arg(c, first), "xx"))
            how |= ZADD_XX;
        else if (cmd_is_word(cmd_arg(c, first), "ch"))
            how |= ZADD_CH;
        else
            break;
    }
    if ((c->argc - first) % 3 != 0 || ((how & ZADD_NX) && (how & ZADD_XX)))
        cmd_error(c, ERR_SYNTAX);
    for (uint32_t i = first; i < c->argc && !cmd_stopped(c); i += 3) {
        parse_point(c, i);
        if (c->argv[i + 2].len > ND_SORTED_KEY_BYTES_MAX - SCORE_BYTES)
            cmd_refuse(c, ERR_MEMBER_TOO_LONG);
    }
    if (first == c->argc) /* no members were given; reply as ZADD does */
        cmd_error(c, ERR_SYNTAX);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    int64_t changed = 0;
    for (uint32_t i = first; i < c->argc && !cmd_stopped(c); i += 3) {
        double score = (double)encode_geohash(parse_point(c, i), LATITUDE_MAX);
        zadd_result done = zset_add(&h, cmd_arg(c, i + 2), how, &score);
        changed += done == ZADD_ADDED || ((how & ZADD_CH) && done == ZADD_UPDATED);
    }
    cmd_reply_int(c, changed);
}

static void cmd_geopos(nd_cmd *c)
{
    double score;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    cmd_reply_array(c, c->argc - 2);
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i++)
        if (zset_score(&h, cmd_arg(c, i), &score))
            reply_point(c, decode_geohash(score));
        else
            nd_reply_nil_array(c->reply);
}

static void cmd_geohash(nd_cmd *c)
{
    static const char letters[] = "0123456789bcdefghjkmnpqrstuvwxyz";
    double score;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    cmd_reply_array(c, c->argc - 2);
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i++) {
        char text[11];
        if (!zset_score(&h, cmd_arg(c, i), &score)) {
            cmd_reply_nil(c);
            continue;
        }
        uint64_t bits = encode_geohash(decode_geohash(score), 90); /* standard geohashes use latitudes up to 90 */
        for (uint32_t k = 0; k < 11; k++)
            text[k] = letters[k < 10 ? bits >> (52 - 5 * (k + 1)) & 31 : 0]; /* 52 bits make ten letters */
        nd_reply_bulk(c->reply, text, sizeof text);
    }
}

static void cmd_geodist(nd_cmd *c)
{
    double metres = c->argc == 5 ? parse_unit(c, 4) : 1, from, to;
    if (c->argc > 5)
        cmd_error(c, ERR_SYNTAX);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    if (zset_score(&h, cmd_arg(c, 2), &from) && zset_score(&h, cmd_arg(c, 3), &to))
        reply_distance(c, distance(trigonometry_for(c), decode_geohash(from), decode_geohash(to)) / metres);
    else
        cmd_reply_nil(c);
}

/* ---- searches ---- */

typedef struct found {
    size_t at; /* the member's offset in search.bytes */
    uint32_t len, number;
    double distance, score;
} found;

typedef struct search {
    bool centred, shaped, box, any;
    bool coord, dist, hash; /* WITHCOORD, WITHDIST, WITHHASH */
    int order;              /* 1 nearest first, -1 last, 0 any */
    int64_t count;          /* 0 = all */
    geo_point centre;
    double width, height, metres; /* both sizes are the radius for a circle; metres per unit */
    uint32_t to;                  /* index in argv of the destination key, or 0 */
    bool to_dist;                 /* STOREDIST: store distances as the scores */
    found *v;
    uint32_t n, cap;
    uint8_t *bytes;
    size_t len, bytes_cap;
} search;

static void add_match(search *s, const nd_arg *member, double score, double away)
{
    if (s->n == s->cap) {
        s->cap = s->cap ? 2 * s->cap : 64;
        s->v = realloc(s->v, s->cap * sizeof *s->v);
    }
    if (s->bytes_cap - s->len < member->len) {
        s->bytes_cap = 2 * s->bytes_cap + member->len + 1024;
        s->bytes = realloc(s->bytes, s->bytes_cap);
    }
    ND_ASSERT(s->v && (s->bytes || member->len == 0));
    if (member->len)
        memcpy(s->bytes + s->len, member->ptr, member->len);
    s->v[s->n] = (found){s->len, member->len, s->n, away, score};
    s->len += member->len;
    s->n++;
}

static bool shape_contains(const trigonometry *t, const search *s, geo_point p, double *away)
{
    *away = distance(t, s->centre, p);
    if (!s->box)
        return *away <= s->width;
    return RADIUS_M * fabs(radians(p.lat) - radians(s->centre.lat)) <= s->height / 2 &&
           distance(t, p, (geo_point){s->centre.lon, p.lat}) <= s->width / 2;
}

/* Searches one cell of the grid with `step` bits in each direction. */
static void search_cell(nd_cmd *c, nd_coll *h, search *s, uint32_t step, uint32_t column, uint32_t row)
{
    uint64_t first = (spread_bits(row) | spread_bits(column) << 1) << 2 * (STEPS - step);
    uint64_t from = zset_rank_of_score(h, (double)first, false);
    uint64_t to = zset_rank_of_score(h, (double)(first + (1ull << 2 * (STEPS - step))), false);
    nd_walker w;
    nd_elem e;
    double away;
    nd_walker_begin(&w, h, ND_TREE_MAIN, from, to - from, false);
    while (!(s->any && s->n == s->count) && !cmd_stopped(c) && nd_walker_next(&w, &e)) {
        double score = score_decode(e.key.ptr);
        if (shape_contains(trigonometry_for(c), s, decode_geohash(score), &away))
            add_match(s, &(nd_arg){e.key.ptr + SCORE_BYTES, e.key.len - SCORE_BYTES}, score, away);
    }
    nd_walker_end(&w);
}

/* Searches the finest grid that covers the shape with few cells. Points at 180 degrees are in an extra column after the
 * last, though they lie in the first. Points at the highest latitude are in an extra row. */
static void search_covering_cells(nd_cmd *c, nd_coll *h, search *s)
{
    double half_height = s->box ? s->height / 2 : s->height, half_width = s->box ? s->width / 2 : s->width;
    double up = half_height / RADIUS_M * (180 / M_PI) + 1e-6, side = LONGITUDE_MAX;
    double low = fmax(s->centre.lat - up, -LATITUDE_MAX), high = fmin(s->centre.lat + up, LATITUDE_MAX);
    if (fabs(s->centre.lat) + up < 90 && half_width / RADIUS_M < M_PI) {
        const trigonometry *t = trigonometry_for(c);
        double narrowest = t->cos(radians(fmax(fabs(s->centre.lat - up), fabs(s->centre.lat + up))));
        double half = t->sin(half_width / RADIUS_M / 2) / narrowest;
        side = half < 1 ? fmin(2 * t->asin(half) * (180 / M_PI) + 1e-6, LONGITUDE_MAX) : LONGITUDE_MAX;
    }
    for (uint32_t step = STEPS;; step--) {
        double rows = 1u << step, height = 2 * LATITUDE_MAX / rows, width = 2 * LONGITUDE_MAX / rows;
        int64_t row = (int64_t)floor((low + LATITUDE_MAX) / height),
                last = (int64_t)floor((high + LATITUDE_MAX) / height);
        int64_t left = (int64_t)floor((s->centre.lon - side + LONGITUDE_MAX) / width);
        int64_t right = (int64_t)floor((s->centre.lon + side + LONGITUDE_MAX) / width);
        if (step > 0 && (last - row >= CELLS_MAX || right - left >= CELLS_MAX || right - left >= (int64_t)rows))
            continue;
        right = step > 0 ? right : left;
        for (; row <= last; row++)
            for (int64_t column = left; column <= right; column++) { /* columns wrap around the earth */
                uint32_t cell = (uint32_t)column & ((1u << step) - 1);
                search_cell(c, h, s, step, cell, (uint32_t)row);
                if (cell == 0)
                    search_cell(c, h, s, step, 1u << step, (uint32_t)row);
            }
        return;
    }
}

static int compare_nearest_first(const void *a, const void *b)
{
    const found *x = a, *y = b;
    return x->distance != y->distance ? (x->distance < y->distance ? -1 : 1) : x->number < y->number ? -1 : 1;
}

static int compare_farthest_first(const void *a, const void *b)
{
    const found *x = a, *y = b;
    return x->distance != y->distance ? (x->distance > y->distance ? -1 : 1) : x->number < y->number ? -1 : 1;
}

static void centre_on_member(nd_cmd *c, nd_coll *h, search *s, uint32_t i)
{
    double score = 0;
    s->centred = true;
    if (h->exists && !zset_score(h, cmd_arg(c, i), &score))
        cmd_error(c, "ERR could not decode requested zset member");
    s->centre = decode_geohash(score);
}

static void parse_circle(nd_cmd *c, search *s, uint32_t i)
{
    double radius = cmd_arg_double(c, i, "ERR need numeric radius");
    if (radius < 0)
        cmd_error(c, "ERR radius cannot be negative");
    s->metres = parse_unit(c, i + 1);
    s->width = s->height = radius * s->metres;
    s->shaped = true;
}

static void parse_box(nd_cmd *c, search *s, uint32_t i)
{
    double width = cmd_arg_double(c, i, "ERR need numeric width"),
           height = cmd_arg_double(c, i + 1, "ERR need numeric height");
    if (width < 0 || height < 0)
        cmd_error(c, "ERR height or width cannot be negative");
    s->metres = parse_unit(c, i + 2);
    s->width = width * s->metres;
    s->height = height * s->metres;
    s->shaped = s->box = true;
}

/* Parses a centre or shape option of GEOSEARCH. Returns the arguments consumed, or 0 for another option. */
static uint32_t parse_shape_option(nd_cmd *c, nd_coll *h, search *s, uint32_t i)
{
    uint32_t behind = c->argc - 1 - i;
    const nd_arg *word = cmd_arg(c, i);
    if (!s->centred && behind >= 1 && cmd_is_word(word, "frommember")) {
        centre_on_member(c, h, s, i + 1);
        return 2;
    }
    if (!s->centred && behind >= 2 && cmd_is_word(word, "fromlonlat")) {
        s->centre = parse_point(c, i + 1);
        s->centred = true;
        return 3;
    }
    if (!s->shaped && behind >= 2 && cmd_is_word(word, "byradius")) {
        parse_circle(c, s, i + 1);
        return 3;
    }
    if (!s->shaped && behind >= 3 && cmd_is_word(word, "bybox")) {
        parse_box(c, s, i + 1);
        return 4;
    }
    return 0;
}

/* Parses an option about the result. Returns the arguments consumed, or 0 for another option. */
static uint32_t parse_result_option(nd_cmd *c, search *s, uint32_t i)
{
    const nd_arg *word = cmd_arg(c, i);
    if (cmd_is_word(word, "count") && i + 1 < c->argc) {
        s->count = cmd_arg_int(c, i + 1);
        if (s->count <= 0)
            cmd_error(c, "ERR COUNT must be > 0");
        return 2;
    }
    bool known = true;
    if (cmd_is_word(word, "withdist"))
        s->dist = true;
    else if (cmd_is_word(word, "withhash"))
        s->hash = true;
    else if (cmd_is_word(word, "withcoord"))
        s->coord = true;
    else if (cmd_is_word(word, "any"))
        s->any = true;
    else if (cmd_is_word(word, "asc") || cmd_is_word(word, "desc"))
        s->order = word->len == 3 ? 1 : -1;
    else
        known = false;
    return known;
}

static void store_matches(nd_cmd *c, search *s)
{
    bag b = {0};
    bool added;
    nd_coll to = cmd_coll_new(c, s->to, ND_TYPE_ZSET);
    for (uint32_t i = 0; i < s->n; i++) {
        nd_arg member = {s->bytes + s->v[i].at, s->v[i].len};
        bag_add(&b, &member, &added)->score = s->to_dist ? s->v[i].distance / s->metres : s->v[i].score;
    }
    if (!cmd_stopped(c)) {
        bag_sort(&b);
        bag_store_at_key(&b, &to);
    }
    cmd_reply_int(c, b.n);
    bag_free(&b);
}

static void reply_matches(nd_cmd *c, const search *s)
{
    size_t at = c->reply->len, with = (size_t)s->dist + s->hash + s->coord;
    cmd_reply_array(c, s->n);
    for (uint32_t i = 0; i < s->n && cmd_reply_fits(c, at); i++) {
        const found *f = &s->v[i];
        if (with)
            nd_reply_array(c->reply, 1 + with);
        nd_reply_bulk(c->reply, s->bytes + f->at, f->len);
        if (s->dist)
            reply_distance(c, f->distance / s->metres);
        if (s->hash)
            nd_reply_int(c->reply, (int64_t)f->score);
        if (s->coord)
            reply_point(c, decode_geohash(f->score));
    }
}

/* Runs a search whose arguments are parsed. */
static void run_search(nd_cmd *c, nd_coll *h, search *s)
{
    if (s->any && !s->count)
        cmd_error(c, "ERR the ANY argument requires COUNT argument");
    if (s->count && !s->any && s->order == 0)
        s->order = 1;
    if (!cmd_stopped(c) && h->exists)
        search_covering_cells(c, h, s);
    if (s->order && s->n > 1)
        qsort(s->v, s->n, sizeof *s->v, s->order > 0 ? compare_nearest_first : compare_farthest_first);
    if (s->count && (int64_t)s->n > s->count)
        s->n = (uint32_t)s->count;
    if (s->to)
        store_matches(c, s);
    else
        reply_matches(c, s);
    free(s->v);
    free(s->bytes);
}

/* GEOSEARCH and GEOSEARCHSTORE: the key at argv[key]. */
static void search_command(nd_cmd *c, uint32_t key, const char *name)
{
    char text[128];
    search s = {.to = key - 1};
    nd_coll h;
    cmd_open_coll(c, key, ND_TYPE_ZSET, &h);
    for (uint32_t i = key + 1, n; i < c->argc && !cmd_stopped(c); i += n) {
        n = parse_shape_option(c, &h, &s, i);
        n = n ? n : parse_result_option(c, &s, i);
        if (n == 0 && s.to && cmd_is_word(cmd_arg(c, i), "storedist"))
            s.to_dist = (n = 1) != 0;
        if (n == 0)
            cmd_error(c, ERR_SYNTAX);
    }
    if (s.to && (s.dist || s.hash || s.coord))
        cmd_error(c, "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
    snprintf(text, sizeof text, "ERR exactly one of %s can be specified for %s",
             s.centred ? "BYRADIUS and BYBOX" : "FROMMEMBER or FROMLONLAT", name);
    if (!s.centred || !s.shaped)
        cmd_error(c, text);
    run_search(c, &h, &s);
}

static void cmd_geosearch(nd_cmd *c) { search_command(c, 1, "geosearch"); }

static void cmd_geosearchstore(nd_cmd *c) { search_command(c, 2, "geosearchstore"); }

/* GEORADIUS and its variants. The radius is at argv[radius]. */
static void radius_command(nd_cmd *c, uint32_t radius, bool may_store)
{
    search s = {0};
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    if (radius == 4)
        s.centre = parse_point(c, 2);
    else
        centre_on_member(c, &h, &s, 2);
    if (radius == 4 || h.exists) /* otherwise Redis does not parse it either */
        parse_circle(c, &s, radius);
    for (uint32_t i = radius + 2, n; i < c->argc && !cmd_stopped(c); i += n) {
        n = parse_result_option(c, &s, i);
        bool dist = cmd_is_word(cmd_arg(c, i), "storedist");
        if (n == 0 && may_store && i + 1 < c->argc && (dist || cmd_is_word(cmd_arg(c, i), "store"))) {
            s.to = i + 1;
            s.to_dist = dist;
            n = 2;
        }
        if (n == 0)
            cmd_error(c, ERR_SYNTAX);
    }
    if (s.to && (s.dist || s.hash || s.coord))
        cmd_error(c, "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
    run_search(c, &h, &s);
}

static void cmd_georadius(nd_cmd *c) { radius_command(c, 4, true); }

static void cmd_georadius_ro(nd_cmd *c) { radius_command(c, 4, false); }

static void cmd_georadiusbymember(nd_cmd *c) { radius_command(c, 3, true); }

static void cmd_georadiusbymember_ro(nd_cmd *c) { radius_command(c, 3, false); }

const nd_cmd_reg nd_cmds_geo[] = {
    {"geoadd", cmd_geoadd},
    {"geopos", cmd_geopos},
    {"geohash", cmd_geohash},
    {"geodist", cmd_geodist},
    {"geosearch", cmd_geosearch},
    {"geosearchstore", cmd_geosearchstore},
    {"georadius", cmd_georadius},
    {"georadius_ro", cmd_georadius_ro},
    {"georadiusbymember", cmd_georadiusbymember},
    {"georadiusbymember_ro", cmd_georadiusbymember_ro},
    {NULL, NULL},
};
