/* prometheus.c: see prometheus.h. */
#include "commands/series/prometheus.h"
#include "commands/old_entries.h"

#include <math.h>

#define SLACK_DIVISOR 10
#define FAR_MS (1ll << 48) /* about 9,000 years; longer times are cut to this, so that their sums cannot overflow */

/* A quick test that rules out most other series. */
static bool may_be_metric(const nd_cmd *c, const nd_arg *key)
{
    return !old_entry_predates_prometheus(c->level) && key->len > METRICS_HASH_CHARS &&
           key->ptr[key->len - METRICS_HASH_CHARS - 1] == ':';
}

static bool is_metric(series *s)
{
    if (!may_be_metric(s->c, &s->h.key))
        return false;
    series_extra x = series_load_extra(s);
    const bool found = metrics_is_key_of(&s->h.key, x.labels, x.n_labels);
    series_extra_free(&x);
    return found;
}

static bool is_spelled(const nd_arg *a, const char *word)
{
    return a->len == strlen(word) && memcmp(a->ptr, word, a->len) == 0;
}

bool prometheus_parse_value(nd_cmd *c, uint32_t key, uint32_t value, double *v)
{
    static const uint64_t nan_bits = ND_METRICS_NAN;
    const nd_arg *text = cmd_arg(c, value);
    series s;
    if (cmd_stopped(c) || !may_be_metric(c, cmd_arg(c, key)))
        return false;
    if (is_spelled(text, "NaN"))
        memcpy(v, &nan_bits, sizeof *v);
    else if (is_spelled(text, "+Inf") || is_spelled(text, "-Inf"))
        *v = text->ptr[0] == '+' ? INFINITY : -INFINITY;
    else
        return false;
    series_open(c, key, &s);
    return !cmd_stopped(c) && (!s.h.exists || is_metric(&s));
}

bool prometheus_expires(series *s) { return s->meta.retention_ms && is_metric(s); }

static int64_t bounded(int64_t ms) { return ms < FAR_MS ? ms : FAR_MS; }

void prometheus_renew_expiry(series *s, int64_t ts)
{
    nd_cmd *c = s->c;
    const int64_t retention = bounded(s->meta.retention_ms);
    const int64_t needed = bounded(ts > c->now_ms ? ts : c->now_ms) + retention;
    if (cmd_stopped(c) || s->h.expire_ms >= needed || !prometheus_expires(s))
        return;
    s->h.expire_ms = needed + retention / SLACK_DIVISOR;
    cmd_set_expiry(c, &s->h.key, s->h.expire_ms);
}
