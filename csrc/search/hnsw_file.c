/* hnsw_file.c: see hnsw_file.h. */
#include "search/hnsw_file.h"

#include <stdlib.h>
#include <string.h>

#include "search/hnsw_impl.h"

#define DIMENSIONS_MAX 65536 /* so that the head, and a node, fit into a piece */
#define SPARE_NODES 4096

typedef struct file_header { /* followed by `dimension` floats: the quantizer's mean vector */
    uint32_t metric, dimension, links, tries;
    uint32_t whole, nodes, entry, top;
} file_header;

void nd_hnsw_stats_get(const hnsw *g, nd_hnsw_stats *out)
{
    *out = (nd_hnsw_stats){.bytes = g->bytes, .unsaved = g->unsaved, .size = hnsw_size(g), .vacant = g->vacant};
}

bool hnsw_has_parameters(const hnsw *g, uint32_t metric, uint32_t dimension, uint32_t links, uint32_t tries)
{
    return g->codes.metric == metric && g->codes.dimension == dimension && g->links == links && g->tries == tries;
}

/* ---- writing ---- */

static uint8_t *write_bytes(uint8_t *to, const void *p, size_t n) { return (uint8_t *)memcpy(to, p, n) + n; }

static uint8_t *put_node(const hnsw *g, uint32_t i, uint8_t *to)
{
    const uint8_t level = is_linked(&g->nodes[i]) ? g->nodes[i].level : FREE;
    *to++ = level;
    if (level == FREE)
        return to;
    to = write_bytes(to, node_code(g, i), g->codes.size);
    for (uint32_t l = 0; l <= level; l++)
        to = write_bytes(to, node_links(g, i, l), (node_links(g, i, l)[0] + 1ull) * 4);
    return to;
}

uint32_t nd_hnsw_write(hnsw *g, uint32_t *cursor, uint8_t out[ND_HNSW_PIECE_BYTES])
{
    const codes *c = &g->codes;
    const uint64_t node_max = 1 + c->size + (LEVELS_MAX + 1) * level0_row_length(g) * 4;
    uint8_t *to = out;
    if (*cursor == 0) {
        const file_header h = {c->metric, c->dimension, g->links, g->tries, c->whole, g->nodes_n, g->entry, g->top};
        to = write_bytes(write_bytes(to, &h, sizeof h), c->mean, c->dimension * sizeof *c->mean);
        *cursor = 1;
        return (uint32_t)(to - out);
    }
    while (*cursor <= g->nodes_n && to + node_max <= out + ND_HNSW_PIECE_BYTES)
        to = put_node(g, (*cursor)++ - 1, to);
    g->unsaved = to == out ? 0 : g->unsaved;
    return (uint32_t)(to - out);
}

/* ---- reading ---- */

hnsw *nd_hnsw_read_head(const uint8_t *p, uint32_t n, uint64_t bytes_max)
{
    file_header h;
    if (n < sizeof h)
        return NULL;
    memcpy(&h, p, sizeof h);
    if (!h.dimension || h.dimension > DIMENSIONS_MAX || n != sizeof h + h.dimension * sizeof(float) || h.links < 2 ||
        h.links > HNSW_LINKS_MAX || h.entry >= h.nodes || h.nodes > UINT32_MAX / 4)
        return NULL;
    codes c;
    codes_restore(&c, h.metric, h.dimension, h.whole, p + sizeof h);
    hnsw *g = hnsw_new_with_codes(&c, h.links, h.tries);
    const uint64_t cap = h.nodes + (h.nodes < SPARE_NODES ? h.nodes : SPARE_NODES);
    if (cap * (c.size + level0_row_length(g) * 4 + 64) > bytes_max) {
        hnsw_free(g);
        return NULL;
    }
    hnsw_reserve(g, cap);
    g->unread = h.nodes;
    g->entry = h.entry;
    g->top = h.top;
    return g;
}

static bool read_bytes(nd_arg *from, void *to, uint64_t n)
{
    if (from->len < n)
        return false;
    memcpy(to, from->ptr, n);
    *from = (nd_arg){from->ptr + n, from->len - (uint32_t)n};
    return true;
}

bool nd_hnsw_read_nodes(hnsw *g, const uint8_t *p, uint32_t n)
{
    nd_arg from = {p, n};
    for (uint8_t level; read_bytes(&from, &level, 1); g->unread--) {
        if (!g->unread || (level > LEVELS_MAX && level != FREE))
            return false;
        const uint32_t i = hnsw_alloc_node(g, NONE, level == FREE ? 0 : level);
        if (level == FREE)
            continue;
        g->nodes[i].vacant = true;
        g->vacant++;
        if (!read_bytes(&from, g->copies + (uint64_t)i * g->codes.size, g->codes.size))
            return false;
        for (uint32_t l = 0; l <= level; l++) {
            uint32_t *links = node_links(g, i, l);
            if (!read_bytes(&from, links, 4) || links[0] > max_links(g, l) ||
                !read_bytes(&from, links + 1, links[0] * 4ull))
                return false;
        }
    }
    return true;
}

static bool is_in_level(const hnsw *g, uint32_t i, uint32_t level)
{
    return i < g->nodes_n && g->nodes[i].vacant && g->nodes[i].level >= level;
}

bool nd_hnsw_read_end(hnsw *g)
{
    if (g->unread || !is_in_level(g, g->entry, g->top))
        return false;
    for (uint32_t i = 0; i < g->nodes_n; i++)
        for (uint32_t l = 0; l <= g->nodes[i].level; l++)
            for (uint32_t k = 1; k <= node_links(g, i, l)[0]; k++)
                if (!is_in_level(g, node_links(g, i, l)[k], l))
                    return false;
    hnsw_index_vacant_nodes(g);
    return true;
}
