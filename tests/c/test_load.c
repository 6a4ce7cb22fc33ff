/* The load generator's parts: replies end where RESP says, however their bytes come; buckets are as narrow as promised; keys are chosen
 * as asked. */
#include <math.h>

#include "base/crc32c.h"
#include "load/load_impl.h"

static const char *REPLIES[] = {
    "+OK\r\n",
    "-ERR no\r\n",
    ":12\r\n",
    "$5\r\nhe\r\no\r\n",
    "$0\r\n\r\n",
    "$-1\r\n",
    "_\r\n",
    "*-1\r\n",
    "*0\r\n",
    "*3\r\n$1\r\na\r\n*2\r\n:1\r\n-ERR in\r\n$-1\r\n",
    "%1\r\n+a\r\n~2\r\n:1\r\n:2\r\n",
    ",1.5\r\n",
    "#t\r\n",
};

/* Reads the bytes in two parts, as recv would bring them, and keeps what was not taken. */
static void split(const char *text, size_t cut)
{
    reply r = {.keeps = true};
    size_t n = strlen(text);
    bool whole = false;
    int64_t took = load_scan_reply(&r, (const uint8_t *)text, cut, &whole);
    ND_ASSERT(took >= 0 && (size_t)took <= cut && whole == (cut == n));
    if (!whole)
        ND_ASSERT(load_scan_reply(&r, (const uint8_t *)text + took, n - (size_t)took, &whole) == (int64_t)n - took &&
                  whole);
    ND_ASSERT(r.type == (uint8_t)text[0]);
    ND_ASSERT(r.nil == (strcmp(text, "$-1\r\n") == 0 || strcmp(text, "*-1\r\n") == 0 || text[0] == '_'));
    if (text[0] == '$' && !r.nil)
        ND_ASSERT(r.length == n - 6 && r.crc == nd_crc32c(0, text + 4, r.length));
}

static void test_replies(void)
{
    for (size_t i = 0; i < sizeof(REPLIES) / sizeof(*REPLIES); i++)
        for (size_t cut = 0; cut <= strlen(REPLIES[i]); cut++)
            split(REPLIES[i], cut);
    const char *wrong[] = {"HTTP/1.1 400\r\n", "$x\r\n", "$-5\r\n", "+a\rb\r\n", "*99999999999999999999\r\n"};
    for (size_t i = 0; i < sizeof(wrong) / sizeof(*wrong); i++) {
        reply r = {0};
        bool whole;
        ND_ASSERT(load_scan_reply(&r, (const uint8_t *)wrong[i], strlen(wrong[i]), &whole) == -1);
    }
}

static void test_buckets(void)
{
    for (uint32_t bucket = 1; bucket + 1 < ND_LOAD_BUCKETS; bucket++) {
        double low = (double)nd_load_bucket_start(bucket), high = (double)nd_load_bucket_start(bucket + 1);
        ND_ASSERT(low < high && (high - low <= 1 || (high - low) / low <= 1.0 / 128 + 1e-9));
    }
    ND_ASSERT(nd_load_bucket_start(ND_LOAD_BUCKETS - 1) > 100 * NS_PER_S);
}

/* The busiest key's share is what the law says, and all keys are within bounds. */
static void test_zipf(void)
{
    enum { KEYS = 1000, DRAWS = 200000 };
    static uint32_t count[KEYS];
    nd_load_common common = {0};
    nd_load *l = nd_load_new(1, 1, 7, (const uint8_t *)"", 0, 0, &common, NULL);
    nd_load_phase phase = {.order = ND_LOAD_ZIPF, .keys = KEYS, .stride = 1, .theta = 0.99};
    load_init_key_picker(&l->picker, &phase);
    for (int i = 0; i < DRAWS; i++) {
        uint64_t key = load_pick_key(l, 0);
        ND_ASSERT(key < KEYS);
        count[key]++;
    }
    double sum = 0, most = 0;
    for (int i = 0; i < KEYS; i++) {
        sum += pow(i + 1, -0.99);
        most = count[i] > most ? count[i] : most;
    }
    ND_ASSERT(fabs(most / DRAWS - 1 / sum) < 0.01);
    nd_load_free(l);
}

int main(void)
{
    test_replies();
    test_buckets();
    test_zipf();
    return 0;
}
