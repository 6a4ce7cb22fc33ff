/* long_work.h: lets a thread send heartbeats while one command keeps it busy for seconds.
 *
 * A loop over all elements or pages of a collection calls nd_long_work_report_progress for each. After every few thousand calls,
 * the thread's hook runs. The hook must use neither a store nor the engine's buffers.
 */
#ifndef ND_LONG_WORK_H
#define ND_LONG_WORK_H

#define ND_KEEP_ALIVE_US 100000 /* time between two heartbeats of a busy worker */

void nd_long_work_set_hook(void (*hook)(void *ctx), void *ctx); /* for the calling thread */
void nd_long_work_clear_hook(const void *ctx);                  /* if the thread's hook has this context */
void nd_long_work_report_progress(void);
#endif
