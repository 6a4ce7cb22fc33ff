/* debt.h: tells checkpoints how far they are behind, which sets their share of the disk (base/background.h). */
#ifndef ND_DEBT_H
#define ND_DEBT_H
#include "store/store.h"

/* cffi:begin */
/* `percent` is how much of its limit the log has used. The store takes the same figure for its changed rows, if higher. */
void nd_store_set_checkpoint_debt(nd_store *s, uint32_t percent);
/* cffi:end */
#endif
