/* trap.c: see trap.h. */
#include "store/trap.h"

#include <pthread.h>
#include <setjmp.h>
#include <signal.h>

#include "base/crc32c.h"
#include "store/write_check.h"

enum { ASSERTED = 1, SIGNALLED };

static thread_local sigjmp_buf *volatile armed;
static struct sigaction earlier[NSIG];

static void on_signal(int number, siginfo_t *info, void *context)
{
    const bool is_fault = info->si_code > 0; /* not sent by a process */
    (void)context;
    if (is_fault && armed)
        siglongjmp(*armed, SIGNALLED);
    sigaction(number, &earlier[number], NULL); /* a fault happens again on return */
    if (!is_fault)
        raise(number);
}

static void on_assertion(MDB_env *env, const char *message)
{
    (void)env;
    (void)message;
    if (armed)
        siglongjmp(*armed, ASSERTED);
}

/* SA_NODEFER leaves the signal mask as it is, so a trap needs no system call to save it. */
static void install_handlers(void)
{
    const struct sigaction action = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO | SA_NODEFER | SA_ONSTACK};
    sigaction(SIGSEGV, &action, &earlier[SIGSEGV]);
    sigaction(SIGBUS, &action, &earlier[SIGBUS]);
    sigaction(SIGFPE, &action, &earlier[SIGFPE]);
}

void nd_trap_install(MDB_env *env)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, install_handlers);
    mdb_env_set_assert(env, on_assertion);
}

int nd_call_trapping_faults(int (*fn)(void *), void *arg)
{
    sigjmp_buf here;
    sigjmp_buf *const volatile outer = armed;
    int rc;
    switch (sigsetjmp(here, 0)) {
    case 0:
        armed = &here;
        rc = fn(arg);
        break;
    case ASSERTED:
        rc = MDB_CORRUPTED;
        break;
    default:
        rc = ND_MDB_FAULT;
    }
    armed = outer;
    return rc;
}

/* ---- LMDB's functions ---- */

typedef enum operation { CURSOR_OPEN, CURSOR_GET, GET, CURSOR_PUT, CURSOR_DEL, COMMIT } operation;

typedef struct call {
    operation op;
    MDB_dbi dbi;
    MDB_txn *txn;
    MDB_cursor *cursor;
    MDB_val *k, *v;
    unsigned flags;
} call;

static int call_lmdb(void *arg)
{
    call *c = arg;
    switch (c->op) {
    case CURSOR_OPEN:
        return mdb_cursor_open(c->txn, c->dbi, &c->cursor);
    case CURSOR_GET:
        return mdb_cursor_get(c->cursor, c->k, c->v, (MDB_cursor_op)c->flags);
    case GET:
        return mdb_get(c->txn, c->dbi, c->k, c->v);
    case CURSOR_PUT:
        return mdb_cursor_put(c->cursor, c->k, c->v, c->flags);
    case CURSOR_DEL:
        return mdb_cursor_del(c->cursor, 0);
    default: {
        const int rc = mdb_txn_commit(c->txn);
        c->txn = NULL;
        return rc;
    }
    }
}

static int call_trapped_write(call *c)
{
    const int rc = nd_call_trapping_faults(call_lmdb, c);
    return rc == ND_MDB_FAULT ? ND_MDB_WRITE_FAULT : rc;
}

int nd_mdb_cursor_open(MDB_txn *txn, MDB_dbi dbi, MDB_cursor **out)
{
    call c = {.op = CURSOR_OPEN, .txn = txn, .dbi = dbi};
    const int rc = nd_call_trapping_faults(call_lmdb, &c);
    *out = c.cursor;
    return rc;
}

int nd_mdb_cursor_get(MDB_cursor *c, MDB_val *k, MDB_val *v, MDB_cursor_op op)
{
    call get = {.op = CURSOR_GET, .cursor = c, .k = k, .v = v, .flags = op};
    return nd_call_trapping_faults(call_lmdb, &get);
}

int nd_mdb_get(MDB_txn *txn, MDB_dbi dbi, MDB_val *k, MDB_val *v)
{
    call get = {.op = GET, .txn = txn, .dbi = dbi, .k = k, .v = v};
    return nd_call_trapping_faults(call_lmdb, &get);
}

int nd_mdb_cursor_put(MDB_cursor *c, MDB_val *k, MDB_val *v, unsigned flags)
{
    call put = {.op = CURSOR_PUT, .cursor = c, .k = k, .v = v, .flags = flags};
    const int rc = nd_check_put(c, k);
    return rc != 0 ? rc : call_trapped_write(&put);
}

int nd_mdb_cursor_del(MDB_cursor *c)
{
    call del = {.op = CURSOR_DEL, .cursor = c};
    const int rc = nd_check_deletion(c);
    return rc != 0 ? rc : call_trapped_write(&del);
}

int nd_mdb_put(MDB_txn *txn, MDB_dbi dbi, MDB_val *k, MDB_val *v, unsigned flags)
{
    MDB_cursor *c;
    int rc = nd_mdb_cursor_open(txn, dbi, &c);
    if (rc != 0)
        return rc;
    rc = nd_mdb_cursor_put(c, k, v, flags);
    mdb_cursor_close(c);
    return rc;
}

int nd_mdb_del(MDB_txn *txn, MDB_dbi dbi, MDB_val *k)
{
    MDB_cursor *c;
    int rc = nd_mdb_cursor_open(txn, dbi, &c);
    if (rc != 0)
        return rc;
    rc = nd_mdb_cursor_get(c, k, NULL, MDB_SET);
    if (rc == 0)
        rc = nd_mdb_cursor_del(c);
    mdb_cursor_close(c);
    return rc;
}

int nd_mdb_commit(MDB_txn *txn)
{
    call commit = {.op = COMMIT, .txn = txn};
    const int rc = call_trapped_write(&commit);
    if (commit.txn)
        mdb_txn_abort(txn);
    return rc;
}

typedef struct crc_call {
    uint32_t crc;
    const void *bytes;
    size_t len;
} crc_call;

static int compute_crc(void *arg)
{
    crc_call *s = arg;
    s->crc = nd_crc32c(s->crc, s->bytes, s->len);
    return 0;
}

bool nd_mapped_crc(uint32_t *crc, const void *bytes, size_t len)
{
    crc_call s = {*crc, bytes, len};
    const int rc = nd_call_trapping_faults(compute_crc, &s);
    *crc = s.crc;
    return rc == 0;
}
