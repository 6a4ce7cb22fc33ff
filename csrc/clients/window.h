/* window.h: flow control for the replies that other workers, or the log, produce for a client. */
#ifndef ND_WINDOW_H
#define ND_WINDOW_H
#include "clients/conn.h"
#include "engine/entry.h"

/* An acknowledgement to a serving worker has any number of these items: u32 conn, u32 gen, u32 bytes, u32 sequence
 * number of a command. */
#define TAKEN_BYTES 16
#define TAKEN_TIMED_OUT (UINT32_MAX - 2) /* that command has timed out, and must not leave its parking */
#define TAKEN_OLDEST (UINT32_MAX - 1) /* that command is the oldest unanswered one, and must not wait for the window */
#define TAKEN_GONE UINT32_MAX         /* the client has left, so its parked commands are dropped */
#define TAKEN_ROOM 0                  /* there is room for the reply that was withheld (large_replies.h) */
/* In a queue, this precedes another worker's command: u32 bytes of the command, u32 time in ms since which it waits. */
#define QUEUED_HEADER 8

/* These run at the client's worker. */
void window_add_unacknowledged(nd_engine *e, conn *c, uint32_t worker,
                               size_t n);                          /* counts reply bytes to acknowledge to the worker */
void window_acknowledge(nd_engine *e, conn *c);                    /* call after a send */
void window_on_client_gone(nd_engine *e, conn *c);                 /* the client has gone */
void window_on_timeout(nd_engine *e, const conn *c, uint32_t seq); /* of a command at another worker */
void window_grant_room(nd_engine *e, const conn *c, uint32_t worker);
bool window_is_stuck(const nd_engine *e, const conn *c); /* whether its unread output is large or delays others */

/* These run at the serving worker; window_reserve_for_command runs at both. */
void window_reserve_for_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                                origin *from); /* reserves room for a reply that is built at the commit */
/* Returns true if it parked the command, whose deadline began at start_ms. */
bool window_park_if_full(const nd_engine *e, origin *from, const uint8_t *p, size_t n, uint32_t start_ms);
void window_reopen(nd_engine *e, uint32_t worker, uint32_t conn_idx, origin *from); /* resumes it if it has room */
const uint8_t *window_unpark(const nd_engine *e, origin *from, size_t *n); /* returns the next command, or NULL */
void window_requeue_parked(origin *from, size_t n);                        /* undoes the last window_unpark */
/* Returns a command that is still parked, or NULL after the last. *at begins as 0, and moves on to the next one. */
const uint8_t *window_peek_parked(const origin *from, size_t *at, size_t *n);
/* Charges a command's run time to its connection. Above the budget, later commands are parked until
 * window_reset_time_budgets. */
void window_charge_run_time(nd_engine *e, uint32_t worker, uint32_t conn_idx, origin *from, uint64_t ns);
void window_reset_time_budgets(nd_engine *e, uint32_t worker);
void window_drop_parked(origin *from);
void window_drop_parked_command(origin *from, uint32_t seq); /* if it is parked */

void window_send_acknowledgements(nd_engine *e, uint32_t worker);         /* sends the pending acknowledgements */
void window_report_progress(nd_engine *e, uint32_t worker, origin *from); /* for its parked commands (progress.h) */
static inline uint32_t queued_since_ms(const uint8_t *command) { return get32(command - QUEUED_HEADER + 4); }
/* Calls progress_renew for the worker's command that follows this QUEUED_HEADER. */
void window_renew_queued_command(nd_engine *e, uint32_t worker, uint8_t *header, uint64_t moved_ms);
#endif
