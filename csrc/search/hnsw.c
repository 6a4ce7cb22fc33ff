/* hnsw.c: see hnsw.h. */
#include "search/hnsw_impl.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"

/* ---- memory ---- */

static void *realloc_counted(hnsw *g, void *p, uint64_t before, uint64_t after)
{
    p = realloc(p, after);
    ND_ASSERT(p);
    g->bytes += after - before;
    return p;
}

void hnsw_reserve(hnsw *g, uint64_t cap)
{
    const uint64_t old = g->nodes_cap;
    g->nodes = realloc_counted(g, g->nodes, old * sizeof(node), cap * sizeof(node));
    g->copies = realloc_counted(g, g->copies, old * g->codes.size, cap * g->codes.size);
    g->lowest = realloc_counted(g, g->lowest, old * level0_row_length(g) * 4, cap * level0_row_length(g) * 4);
    g->seen = realloc_counted(g, g->seen, old * 4, cap * 4);
    memset(g->seen + old, 0, (cap - old) * 4);
    g->nodes_cap = (uint32_t)cap;
}

hnsw *hnsw_new_with_codes(const codes *c, uint32_t links, uint32_t tries)
{
    hnsw *g = calloc(1, sizeof *g);
    ND_ASSERT(g);
    *g = (hnsw){.codes = *c,
                .links = links,
                .tries = tries,
                .entry = NONE,
                .repair_cursor = NONE,
                .random = 0x9E3779B97F4A7C15};
    g->target = malloc(g->codes.size);
    ND_ASSERT(g->target);
    return g;
}

hnsw *hnsw_new(uint32_t metric, uint32_t dimension, uint32_t links, uint32_t tries, const float *sample, uint32_t n)
{
    codes c;
    codes_train(&c, metric, dimension, sample, n);
    return hnsw_new_with_codes(&c, links, tries);
}

void hnsw_free(hnsw *g)
{
    for (uint32_t i = 0; g && i < g->nodes_n; i++)
        free(g->nodes[i].upper);
    if (!g)
        return;
    quantizer_free(&g->codes);
    free(g->nodes);
    free(g->copies);
    free(g->lowest);
    free(g->seen);
    free(g->free);
    free(g->by_code);
    free(g->open.p);
    free(g->found.p);
    free(g->target);
    free(g);
}

uint64_t hnsw_bytes(const hnsw *g) { return g->bytes; }

uint64_t hnsw_bytes_for(uint32_t dimension, uint32_t links, uint64_t nodes)
{
    return nodes * (dimension * (dimension < CODES_SHORT_MIN ? 4 : 1) + 48 + 8ull * links + 8 + sizeof(node));
}

uint64_t hnsw_next_node_bytes(const hnsw *g)
{
    return g->free_n || g->nodes_n < g->nodes_cap
               ? 0
               : g->bytes / 4 + 4096 * (g->codes.size + level0_row_length(g) * 4 + 64);
}

uint32_t hnsw_size(const hnsw *g) { return g->nodes_n - g->free_n - g->vacant; }

/* ---- heaps ---- */

static void heap_push(heap *h, hnsw_near one)
{
    if (h->n == h->cap) {
        h->cap = h->cap * 2 + 256;
        h->p = realloc(h->p, h->cap * sizeof *h->p);
        ND_ASSERT(h->p);
    }
    uint32_t i = h->n++;
    for (; i && h->p[(i - 1) / 2].distance < one.distance; i = (i - 1) / 2)
        h->p[i] = h->p[(i - 1) / 2];
    h->p[i] = one;
}

static hnsw_near heap_pop(heap *h)
{
    const hnsw_near first = h->p[0], last = h->p[--h->n];
    uint32_t i = 0;
    for (uint32_t c; (c = 2 * i + 1) < h->n; i = c) {
        c += c + 1 < h->n && h->p[c + 1].distance > h->p[c].distance;
        if (h->p[c].distance <= last.distance)
            break;
        h->p[i] = h->p[c];
    }
    h->p[i] = last;
    return first;
}

/* ---- searching ---- */

static float node_distance(const hnsw *g, uint32_t a, uint32_t b)
{
    return codes_distance(&g->codes, node_code(g, a), node_code(g, b));
}

/* Greedy search in one level: follows links while they get closer to the target. */
static hnsw_near greedy_search(const hnsw *g, const uint8_t *target, hnsw_near at, uint32_t level)
{
    for (bool nearer = true; nearer;) {
        const uint32_t *links = node_links(g, at.node, level);
        nearer = false;
        for (uint32_t i = 1; i <= links[0]; i++) {
            const float distance = codes_distance(&g->codes, target, node_code(g, links[i]));
            if (distance < at.distance) {
                at = (hnsw_near){distance, links[i]};
                nearer = true;
            }
        }
    }
    return at;
}

static hnsw_near find_entry_point(const hnsw *g, const uint8_t *target, uint32_t level)
{
    hnsw_near at = {codes_distance(&g->codes, target, node_code(g, g->entry)), g->entry};
    for (uint32_t l = g->top; l > level; l--)
        at = greedy_search(g, target, at, l);
    return at;
}

static void reset_visited(hnsw *g)
{
    if (++g->walk == 0) {
        memset(g->seen, 0, g->nodes_cap * 4ull);
        g->walk = 1;
    }
}

typedef struct filter {  /* selects the results of a search */
    hnsw_wanted *wanted; /* if NULL, all linked nodes pass, even deleted ones */
    void *ctx;
} filter;

static const filter ALL_NODES = {0};

static bool passes_filter(const hnsw *g, uint32_t i, const filter *f)
{
    const uint32_t document = g->nodes[i].document;
    return !f->wanted || (document != NONE && f->wanted(f->ctx, document));
}

/* Collects the unvisited links, and prefetches their codes. Returns their number. */
static uint32_t collect_unvisited_links(hnsw *g, const uint32_t *links, uint32_t *out)
{
    uint32_t n = 0;
    for (uint32_t i = 1; i <= links[0]; i++)
        if (g->seen[links[i]] != g->walk) {
            g->seen[links[i]] = g->walk;
            const uint8_t *p = node_code(g, links[i]);
            for (uint32_t b = 0; b < g->codes.size && b < 512; b += 64)
                __builtin_prefetch(p + b);
            out[n++] = links[i];
        }
    return n;
}

/* Adds a node, and those with the same code, to the results unless `most` others are nearer. */
static void add_to_results(hnsw *g, hnsw_near one, uint32_t most, const filter *f)
{
    heap *found = &g->found;
    for (; one.node != NONE; one.node = f->wanted ? g->nodes[one.node].next : NONE) {
        if (!passes_filter(g, one.node, f))
            continue;
        if (found->n == most) {
            if (one.distance >= found->p[0].distance)
                return;
            heap_pop(found);
        }
        heap_push(found, one);
    }
}

/* Fills g->found with the `most` nearest nodes that pass the filter, starting from `at`. Returns false after too many
 * comparisons. */
static bool search_level(hnsw *g, const uint8_t *target, hnsw_near at, uint32_t level, uint32_t most, const filter *f,
                         uint64_t compared_max)
{
    uint32_t next[2 * HNSW_LINKS_MAX];
    uint64_t compared = 0;
    heap *open = &g->open, *found = &g->found;
    open->n = found->n = 0;
    reset_visited(g);
    g->seen[at.node] = g->walk;
    heap_push(open, (hnsw_near){-at.distance, at.node});
    add_to_results(g, at, most, f);
    while (open->n) {
        const hnsw_near from = heap_pop(open);
        if (found->n == most && -from.distance > found->p[0].distance)
            break;
        const uint32_t n = collect_unvisited_links(g, node_links(g, from.node, level), next);
        if ((compared += n) > compared_max)
            return false;
        for (uint32_t i = 0; i < n; i++) {
            const float distance = codes_distance(&g->codes, target, node_code(g, next[i]));
            if (found->n == most && distance >= found->p[0].distance)
                continue;
            heap_push(open, (hnsw_near){-distance, next[i]});
            add_to_results(g, (hnsw_near){distance, next[i]}, most, f);
        }
    }
    return true;
}

int64_t hnsw_search(hnsw *g, const float *v, uint32_t most, hnsw_wanted *wanted, void *ctx, uint64_t compared_max,
                    const hnsw_near **out)
{
    if (g->entry == NONE || !most)
        return 0;
    codes_quantize(&g->codes, v, g->target);
    if (!search_level(g, g->target, find_entry_point(g, g->target, 0), 0, most, &(filter){wanted, ctx}, compared_max))
        return -1;
    for (uint32_t i = 0; i < g->found.n; i++)
        g->found.p[i].node = g->nodes[g->found.p[i].node].document;
    *out = g->found.p;
    return g->found.n;
}

/* ---- links ---- */

static int compare_distances(const void *a, const void *b)
{
    const hnsw_near *x = a, *y = b;
    return x->distance != y->distance ? (x->distance > y->distance) - (x->distance < y->distance)
                                      : (x->node > y->node) - (x->node < y->node);
}

/* Whether an already chosen neighbour is nearer to the candidate than the choosing node is, making a link redundant. */
static bool is_redundant_link(const hnsw *g, hnsw_near one, const uint32_t *chosen)
{
    for (uint32_t i = 1; i <= chosen[0]; i++)
        if (node_distance(g, one.node, chosen[i]) < one.distance)
            return true;
    return false;
}

/* Sets a node's links to the nearest candidates in diverse directions. */
static void select_neighbours(const hnsw *g, uint32_t of, uint32_t level, hnsw_near *from, uint32_t n, uint32_t most)
{
    uint32_t *links = node_links(g, of, level);
    qsort(from, n, sizeof *from, compare_distances);
    links[0] = 0;
    for (uint32_t i = 0; i < n && links[0] < most; i++)
        if (!is_redundant_link(g, from[i], links))
            links[++links[0]] = from[i].node;
}

static void add_reverse_link(hnsw *g, uint32_t from, uint32_t to, uint32_t level)
{
    hnsw_near all[2 * HNSW_LINKS_MAX + 1];
    uint32_t *links = node_links(g, from, level);
    const uint32_t n = links[0], most = max_links(g, level);
    for (uint32_t i = 1; i <= n; i++)
        if (links[i] == to)
            return;
    if (n < most) {
        links[++links[0]] = to;
        return;
    }
    for (uint32_t i = 0; i < n; i++)
        all[i] = (hnsw_near){node_distance(g, from, links[i + 1]), links[i + 1]};
    all[n] = (hnsw_near){node_distance(g, from, to), to};
    select_neighbours(g, from, level, all, n + 1, most);
}

/* Draws a level. Each has 1 / links as many nodes as the one below. */
static uint8_t random_level(hnsw *g)
{
    g->random ^= g->random << 13;
    g->random ^= g->random >> 7;
    g->random ^= g->random << 17;
    const double level = -log(((double)(g->random >> 11) + 1) / 9007199254740993.0) / log(g->links);
    return (uint8_t)(level < LEVELS_MAX ? level : LEVELS_MAX);
}

uint32_t hnsw_alloc_node(hnsw *g, uint32_t document, uint8_t level)
{
    if (!g->free_n && g->nodes_n == g->nodes_cap)
        hnsw_reserve(g, g->nodes_cap + g->nodes_cap / 4 + 4096ull);
    const uint32_t i = g->free_n ? g->free[--g->free_n] : g->nodes_n++;
    node *n = &g->nodes[i];
    *n = (node){.document = document, .next = NONE, .level = level};
    if (n->level) {
        const uint64_t size = n->level * (g->links + 1ull) * 4;
        n->upper = realloc_counted(g, NULL, 0, size);
        memset(n->upper, 0, size);
    }
    g->lowest[i * level0_row_length(g)] = 0;
    return i;
}

/* Links a node in one level to some of the candidates in `from`, in both directions. */
static void connect_node(hnsw *g, uint32_t i, uint32_t level, hnsw_near *from, uint32_t n)
{
    select_neighbours(g, i, level, from, n, g->links);
    const uint32_t *links = node_links(g, i, level);
    for (uint32_t k = 1; k <= links[0]; k++)
        add_reverse_link(g, links[k], i, level);
}

static bool node_has_quantized_vector(const hnsw *g, uint32_t i, const uint8_t *code)
{
    return is_linked(&g->nodes[i]) && memcmp(node_code(g, i), code, g->codes.size) == 0;
}

/* Returns the code's slot in by_code, or where it would go. The hash is keyed by addresses, which no client knows. */
static uint32_t *find_quantized_vector_slot(const hnsw *g, const uint8_t *code)
{
    for (uint64_t h = nd_sip13(&(nd_sip){(uintptr_t)g, (uintptr_t)&find_quantized_vector_slot}, code, g->codes.size);;
         h++) {
        uint32_t *slot = &g->by_code[h & g->code_mask];
        if (*slot == NONE || node_has_quantized_vector(g, *slot, code))
            return slot;
    }
}

static void free_code_table(hnsw *g)
{
    g->bytes -= g->by_code ? (g->code_mask + 1ull) * 4 : 0;
    free(g->by_code);
    g->by_code = NULL;
}

/* Gives the document the node with its code if that is vacant, and otherwise chains it to that node. */
static uint32_t attach_to_equal_node(hnsw *g, uint32_t same, uint32_t document)
{
    if (g->nodes[same].vacant) {
        g->nodes[same].vacant = false;
        g->nodes[same].document = document;
        if (--g->vacant == 0)
            free_code_table(g);
        return same;
    }
    const uint32_t i = hnsw_alloc_node(g, document, 0);
    g->nodes[i].follows = true;
    g->nodes[i].next = g->nodes[same].next;
    g->nodes[same].next = i;
    return i;
}

uint32_t hnsw_add(hnsw *g, const float *v, uint32_t document)
{
    codes_quantize(&g->codes, v, g->target);
    const bool zero = codes_is_zero(&g->codes, v);
    const uint32_t saved = g->by_code ? *find_quantized_vector_slot(g, g->target) : NONE;
    if (zero && saved != NONE)
        g->zero = saved;
    if (saved != NONE)
        return attach_to_equal_node(g, saved, document);
    if (zero && g->zero < g->nodes_n && node_has_quantized_vector(g, g->zero, g->target))
        return attach_to_equal_node(g, g->zero, document);
    const bool first = g->entry == NONE;
    if (!first)
        search_level(g, g->target, find_entry_point(g, g->target, 0), 0, g->tries, &ALL_NODES, UINT64_MAX);
    for (uint32_t k = 0; !first && k < g->found.n; k++)
        if (node_has_quantized_vector(g, g->found.p[k].node, g->target))
            return attach_to_equal_node(g, g->found.p[k].node, document);
    const uint8_t level = zero ? 0 : random_level(g);
    const uint32_t i = hnsw_alloc_node(g, document, level);
    g->zero = zero ? i : g->zero;
    g->unsaved++;
    memcpy(g->copies + (uint64_t)i * g->codes.size, g->target, g->codes.size);
    for (uint32_t l = 0; !first && l <= level && l <= g->top; l++) {
        if (l)
            search_level(g, g->target, find_entry_point(g, g->target, l), l, g->tries, &ALL_NODES, UINT64_MAX);
        connect_node(g, i, l, g->found.p, g->found.n);
    }
    if (first || level > g->top) {
        g->entry = i;
        g->top = level;
    }
    return i;
}

void hnsw_set_document(hnsw *g, uint32_t i, uint32_t document) { g->nodes[i].document = document; }

/* ---- deleted documents ---- */

bool hnsw_renumber(hnsw *g, const uint32_t *to)
{
    uint32_t without = 0;
    for (uint32_t i = 0; i < g->nodes_n; i++) {
        node *n = &g->nodes[i];
        if (n->document != NONE) {
            n->document = to[n->document];
            g->gone |= n->document == NONE;
        }
        without += n->document == NONE;
    }
    return 2 * (without - g->free_n - g->vacant) <= hnsw_size(g);
}

static void release_node(hnsw *g, uint32_t i)
{
    node *n = &g->nodes[i];
    g->bytes -= n->level * (g->links + 1ull) * 4;
    free(n->upper);
    *n = (node){.document = NONE, .next = NONE, .level = FREE};
    if (g->free_n == g->free_cap) {
        g->free = realloc_counted(g, g->free, g->free_cap * 4ull, g->free_cap * 8ull + 4096);
        g->free_cap = g->free_cap * 2 + 1024;
    }
    g->free[g->free_n++] = i;
}

/* Marks deleted nodes as leaving, unless they head a chain of duplicates. Deleted duplicates have no incoming links,
 * and are freed at once. */
static void begin_node_removal(hnsw *g)
{
    for (uint32_t i = 0; i < g->nodes_n; i++) {
        node *n = &g->nodes[i];
        if (!is_linked(n))
            continue;
        for (uint32_t *next = &n->next; *next != NONE;) {
            const uint32_t after = *next;
            if (g->nodes[after].document != NONE) {
                next = &g->nodes[after].next;
                continue;
            }
            *next = g->nodes[after].next;
            release_node(g, after);
        }
        n->leaving = n->document == NONE && n->next == NONE && !n->vacant;
        g->unsaved += n->leaving;
    }
    g->gone = false;
    g->repair_cursor = 0;
}

/* Links a node to the neighbours of its leaving neighbours. */
static void link_around_removed_nodes(hnsw *g, uint32_t of, uint32_t level)
{
    uint32_t *links = node_links(g, of, level), leaving = 0;
    for (uint32_t i = 1; i <= links[0]; i++)
        leaving += g->nodes[links[i]].leaving;
    if (!leaving)
        return;
    g->nodes[of].lost |= level == 0 && 2 * leaving >= links[0];
    reset_visited(g);
    g->seen[of] = g->walk;
    g->found.n = 0;
    for (uint32_t i = 0; i <= links[0]; i++) {
        const uint32_t *from = i ? node_links(g, links[i], level) : links;
        if (i && !g->nodes[links[i]].leaving)
            continue;
        for (uint32_t k = 1; k <= from[0]; k++) {
            if (g->seen[from[k]] == g->walk || g->nodes[from[k]].leaving)
                continue;
            g->seen[from[k]] = g->walk;
            heap_push(&g->found, (hnsw_near){node_distance(g, of, from[k]), from[k]});
        }
    }
    select_neighbours(g, of, level, g->found.p, g->found.n, max_links(g, level));
}

/* Whether the node is a better entry point: in a high level, and not in a mostly deleted region. */
static bool is_better_entry(const hnsw *g, const node *n)
{
    if (!is_linked(n))
        return false;
    if (g->entry == NONE || n->lost != g->nodes[g->entry].lost)
        return g->entry == NONE || !n->lost;
    return n->level > g->top;
}

/* Frees the leaving nodes, now that nothing links to them. */
static void finish_node_removal(hnsw *g)
{
    const bool enters = g->nodes[g->entry].leaving || g->nodes[g->entry].lost;
    g->entry = enters ? NONE : g->entry;
    for (uint32_t i = 0; i < g->nodes_n; i++) {
        const node *n = &g->nodes[i];
        if (n->leaving)
            release_node(g, i);
        else if (enters && is_better_entry(g, n)) {
            g->entry = i;
            g->top = n->level;
        }
    }
}

/* Links a node as if it were new, because the survivors of a mass deletion may link only to each other. It keeps its
 * old links while there is room: one of them may be the only way to another node. */
static void relink_node(hnsw *g, uint32_t of, uint32_t level)
{
    uint32_t old[2 * HNSW_LINKS_MAX + 1], n = 0;
    const uint32_t *links = node_links(g, of, level);
    const uint8_t *target = node_code(g, of);
    memcpy(old, links, (links[0] + 1ull) * sizeof *old);
    search_level(g, target, find_entry_point(g, target, level), level, g->tries, &ALL_NODES, UINT64_MAX);
    for (uint32_t i = 0; i < g->found.n; i++)
        if (g->found.p[i].node != of)
            g->found.p[n++] = g->found.p[i];
    connect_node(g, of, level, g->found.p, n);
    for (uint32_t i = 1; i <= old[0]; i++)
        add_reverse_link(g, of, old[i], level);
}

bool hnsw_repair_step(hnsw *g)
{
    if (g->repair_cursor == NONE) {
        if (!g->gone)
            return false;
        begin_node_removal(g);
    }
    const bool left = g->repair_cursor >= g->nodes_n;
    const uint32_t i = g->repair_cursor - (left ? g->nodes_n : 0);
    if (left && i == 0)
        finish_node_removal(g);
    if (i == g->nodes_n) {
        g->repair_cursor = NONE;
        return true;
    }
    node *n = &g->nodes[i];
    const bool linked = is_linked(n) && !n->leaving;
    for (uint32_t l = 0; linked && !left && l <= n->level; l++)
        link_around_removed_nodes(g, i, l);
    for (uint32_t l = 0; linked && left && n->lost && l <= n->level && l <= g->top; l++)
        relink_node(g, i, l);
    n->lost &= !left;
    g->repair_cursor++;
    return true;
}

/* ---- nodes that were read from a file ---- */

void hnsw_index_vacant_nodes(hnsw *g)
{
    uint64_t slots = 64;
    g->read = g->vacant;
    while (slots < 2ull * g->vacant)
        slots *= 2;
    g->by_code = memset(realloc_counted(g, NULL, 0, slots * 4), 0xFF, slots * 4);
    g->code_mask = (uint32_t)slots - 1;
    for (uint32_t i = 0; i < g->nodes_n; i++) {
        if (!g->nodes[i].vacant) {
            release_node(g, i);
            continue;
        }
        uint32_t *slot = find_quantized_vector_slot(g, node_code(g, i));
        if (*slot == NONE) {
            *slot = i;
            continue;
        }
        g->nodes[i].vacant = false; /* the other node gets all documents with this code */
        g->vacant--;
        g->gone = true;
    }
}

bool hnsw_drop_vacant_nodes(hnsw *g)
{
    const bool mostly_taken = g->vacant <= g->read / 2;
    for (uint32_t i = 0; g->vacant && i < g->nodes_n; i++)
        g->nodes[i].vacant = false;
    g->gone |= g->vacant > 0;
    g->vacant = 0;
    free_code_table(g);
    return mostly_taken;
}
