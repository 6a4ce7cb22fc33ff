/* cmd_lcs.c: the longest common subsequence of two values. */
#include "commands/typed.h"

#define TABLE_BYTES_MAX ND_VALUE_BYTES_MAX /* limits the table of lengths, and so the run time */

typedef struct lcs {
    const uint8_t *a, *b;
    uint32_t a_len, b_len;
    uint32_t *table; /* (a_len + 1) x (b_len + 1) cells: the LCS length for each pair of prefixes */
} lcs;

static uint32_t *table_cell(const lcs *s, uint32_t i, uint32_t j) { return &s->table[(size_t)i * (s->b_len + 1) + j]; }

static void fill_length_table(lcs *s)
{
    s->table = calloc((size_t)(s->a_len + 1) * (s->b_len + 1), sizeof *s->table);
    ND_ASSERT(s->table);
    for (uint32_t i = 1; i <= s->a_len; i++)
        for (uint32_t j = 1; j <= s->b_len; j++) {
            uint32_t up = *table_cell(s, i - 1, j), left = *table_cell(s, i, j - 1);
            *table_cell(s, i, j) = s->a[i - 1] == s->b[j - 1] ? *table_cell(s, i - 1, j - 1) + 1
                                   : up > left                ? up
                                                              : left;
        }
}

static void reply_match_range(nd_cmd *c, uint32_t first, uint32_t n)
{
    nd_reply_array(c->reply, 2);
    nd_reply_int(c->reply, first);
    nd_reply_int(c->reply, first + n - 1);
}

/* Backtracks from the end. Writes the common bytes to `out` or, if that is NULL, each match to the reply. Returns the
 * number of matches. */
static uint64_t backtrack_subsequence(nd_cmd *c, const lcs *s, uint8_t *out, uint64_t least, bool lengths)
{
    uint32_t i = s->a_len, j = s->b_len, at = *table_cell(s, i, j), run = 0;
    uint64_t runs = 0;
    while (i > 0 && j > 0) {
        if (s->a[i - 1] == s->b[j - 1]) {
            if (out)
                out[--at] = s->a[i - 1];
            run++;
            i--;
            j--;
            if (i > 0 && j > 0 && s->a[i - 1] == s->b[j - 1])
                continue;
        } else if (*table_cell(s, i - 1, j) > *table_cell(s, i, j - 1)) {
            i--;
        } else {
            j--;
        }
        if (run > 0 && run >= least && !out) {
            nd_reply_array(c->reply, 2 + lengths);
            reply_match_range(c, i, run);
            reply_match_range(c, j, run);
            if (lengths)
                nd_reply_int(c->reply, run);
            runs++;
        }
        run = 0;
    }
    return runs;
}

static nd_arg lookup_string_arg(nd_cmd *c, uint32_t i)
{
    nd_row row;
    int found = cmd_stopped(c) ? 0 : cmd_lookup(c, cmd_arg(c, i), &row);
    if (found == 1 && row.type != ND_TYPE_STRING)
        cmd_error(c, "ERR The specified keys must contain string values");
    return found == 1 && row.type == ND_TYPE_STRING ? (nd_arg){row.val, row.len} : (nd_arg){0};
}

static void cmd_lcs(nd_cmd *c)
{
    bool length = false, places = false, lengths = false;
    uint64_t least = 0;
    nd_arg a = lookup_string_arg(c, 1);
    uint8_t *copy = malloc((size_t)a.len + 1); /* the next lookup may move the first value */
    ND_ASSERT(copy);
    if (a.len)
        memcpy(copy, a.ptr, a.len);
    nd_arg b = lookup_string_arg(c, 2);
    for (uint32_t i = 3; i < c->argc && !cmd_stopped(c); i++) {
        if (cmd_is_word(cmd_arg(c, i), "idx"))
            places = true;
        else if (cmd_is_word(cmd_arg(c, i), "len"))
            length = true;
        else if (cmd_is_word(cmd_arg(c, i), "withmatchlen"))
            lengths = true;
        else if (cmd_is_word(cmd_arg(c, i), "minmatchlen") && i + 1 < c->argc) {
            int64_t n = cmd_arg_int(c, ++i);
            least = n < 0 ? 0 : (uint64_t)n;
        } else
            cmd_error(c, ERR_SYNTAX);
    }
    if (length && places)
        cmd_error(c, "ERR If you want both the length and indexes, please just use IDX.");
    if ((uint64_t)(a.len + 1) * (b.len + 1) * sizeof(uint32_t) > TABLE_BYTES_MAX)
        cmd_refuse(c, "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
    lcs s = {copy, b.ptr, a.len, b.len, NULL};
    if (!cmd_stopped(c)) {
        fill_length_table(&s);
        uint32_t n = *table_cell(&s, s.a_len, s.b_len);
        if (places) {
            nd_reply_map(c->reply, 2);
            nd_reply_bulk(c->reply, "matches", 7);
            size_t at = c->reply->len;
            cmd_insert_array_header(c, at, backtrack_subsequence(c, &s, NULL, least, lengths));
            nd_reply_bulk(c->reply, "len", 3);
        }
        if (places || length) {
            nd_reply_int(c->reply, n);
        } else {
            uint8_t *out = malloc((size_t)n + 1);
            ND_ASSERT(out);
            backtrack_subsequence(c, &s, out, 0, false);
            nd_reply_bulk(c->reply, out, n);
            free(out);
        }
    }
    free(s.table);
    free(copy);
}

const nd_cmd_reg nd_cmds_lcs[] = {{"lcs", cmd_lcs}, {NULL, NULL}};
