/* table.h: one group's series for SQL tables and remote read, a page at a time, so that other clients are served between
 * the pages. All functions are forms of the command nd.series. A caller lists the series, chooses some, and reads their
 * samples: workers/engines/sql/memory/series.py and workers/frontend/handlers/series_pages.py. */
#ifndef ND_COMMANDS_SERIES_TABLE_H
#define ND_COMMANDS_SERIES_TABLE_H
#include "commands/series/series.h"

/* nd.series 0 2 LIST vshard prefix label …: lists the series of database 0 with this key prefix, in some vShards from
 * this one on. The reply has each series' key and label values, and ends with the vShard at which to resume. */
void series_table_list(nd_cmd *c);
/* nd.series 0 2 MATCH vshard first [label value] …: like LIST, for the series that have these labels and a sample at or
 * after `first`. Each key is followed by an array of all names and values.
 * nd.series 0 2 MATCHSETS vshard first [label count value …] … allows several values for a label. */
void series_table_match(nd_cmd *c, bool has_sets);
/* nd.series 0 2 PAGE samples resume first last key …: the samples between two times, series by series, of the first one from `resume` on. The
 * reply has three strings: the number of samples (u32) of each series that was begun, all times (i64), and all values (f64). The last series
 * may have more if the page has as many samples as were asked for. A key that holds no series any more has none. */
void series_table_reply_sample_page(nd_cmd *c);
#endif
