/* error_stats.h: counts the errors that clients get by their first word, for INFO errorstats. */
#ifndef ND_ERROR_STATS_H
#define ND_ERROR_STATS_H
#include "clients/conn.h"

/* `text` is the error without its leading '-'. Scripts can invent codes: one that is no plain word counts as ERR, and
 * those beyond the table's capacity count as OTHER. */
void error_stats_count(nd_engine *e, const conn *c, const void *text, size_t n);
#endif
