/* distributed.h: scripts whose keys belong to several workers, or to several groups of a cluster.
 *
 * Those that only read need no locks (optimistic.h).
 *
 * The others run at the transaction coordinator, on cached copies of their keys' values (key_cache.h), while the
 * vShards of all these keys are locked (coordinator/coordinator.h). They wait in the queue of coordinator/batches.h. The
 * scripts of a batch run in sequence, as one transaction.
 *
 * A run that touches a key without its lock is void, and only serves to discover keys. Undeclared keys are found in up
 * to four steps, each of which is taken only if those before it fall short:
 *
 *   1. Before any lock, a dry run on the cached values predicts them.
 *   2. The keys of the first void run are locked too, from now on with their whole vShards.
 *   3. A reconnaissance run reads the values that lead to further keys (reconnaissance.h).
 *   4. If the keys keep changing, the batch locks all vShards. Its data and its time then stand still.
 *
 * If a batch fails for any reason, its scripts are retried one by one, so that only the script at fault gets the error.
 */
#ifndef ND_GROUPS_SCRIPTS_DISTRIBUTED_H
#define ND_GROUPS_SCRIPTS_DISTRIBUTED_H
#include "groups/txn/key_cache.h"
#include "groups/txn/participants.h"

/* CPU time limit for the scripts that run in one transaction. The remaining scripts go into the next. */
#define RUN_NS 10000000u
#define FETCHED_BYTES_MAX (1ull << 30)

struct distributed_batch {
    struct txn_batch *batch; /* the batch whose members are the scripts */
    list keys;               /* the keys that the scripts need, as indexes into the key cache */
    uint32_t keys_requested; /* how many of `keys` have been added to the lock requests */
    bool used_unknown_keys;  /* a job has used keys that locks by key would not cover */
    bytes effects;
    list large;   /* those of `keys` whose values must be staged */
    bool staging; /* the values in `large` are being staged, and the commit waits only for them */
    /* A run that is repeated under the same locks gets the same times and random numbers: */
    uint64_t seed, time_us;
    int64_t now_ms;
    uint64_t timed_count; /* the count of the transaction number under which the times were chosen */
    uint32_t timed_locks; /* the number of locks that were held then */
    uint64_t fetching;    /* the count of the transaction number under which pages are being fetched, or 0 */
    uint32_t rounds, uncertain_rounds;     /* counts of runs that lacked pages, and of those that also lacked a key */
    uint32_t first_misses;                 /* runs that were the first to lack pages of some value */
    uint32_t key_rounds;                   /* runs after which further keys were locked */
    uint16_t reconnaissances;              /* how many have begun */
    struct reconnaissance *reconnaissance; /* the one under way, or NULL */
    const struct batch_member *missed;     /* the first script of the latest run that had a miss */
    const struct batch_member *end;        /* this script and the later ones are left to the next batch */
};

/* Queues a script at the coordinator. `argv` is an nd.script command, as call_encode and coordinator_submit_script build it.
 * `to` gets the script's reply. */
void distributed_submit_script(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to);
/* Queues a transaction that has scripts among its commands. */
void distributed_submit_transaction(nd_engine *e, const txn_request *ask, const dest *to);
/* Frees the key cache if it is too large. Returns false if scripts under way still need it: no others may begin then. */
bool distributed_trim_key_cache(nd_engine *e);
void distributed_begin_script_batch(nd_engine *e,
                                    dist_txn *s);             /* prepares the lock requests of a new batch of scripts */
void distributed_run_script_batch(nd_engine *e, dist_txn *s); /* runs the scripts, once all their vShards are locked */
/* Publishes the scripts' pub/sub messages. Call after all their writes are applied. */
void distributed_publish_messages(nd_engine *e, const distributed_batch *j);
void distributed_free(nd_engine *e, distributed_batch *j);
/* Takes a participant's reply to a request for pages (txn/lending.h). */
void distributed_on_pages_reply(nd_engine *e, dist_txn *s, participant *p, const nd_arg *reply);

/* ---- for reconnaissance.c ---- */

/* Call these before and after a job runs on the key cache. */
void distributed_begin_job(const distributed_batch *j, const struct batch_member *job, key_cache *cs);
void distributed_record_job(struct batch_member *job, const key_cache *cs);
/* Appends the command that gives the batch's time to the commands after it. */
void distributed_encode_time(const nd_engine *e, const distributed_batch *j, uint16_t vshard, bytes *commands);
#endif
