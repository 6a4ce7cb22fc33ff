/* commits.c: preloaded by the test of pairs, to call Python before and after each of LMDB's commits. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <lmdb.h>

int (*commit_hook)(const char *path, int done); /* before a commit, it may return an errno with which that fails */

int mdb_txn_commit(MDB_txn *txn)
{
    int (*commit)(MDB_txn *) = dlsym(RTLD_NEXT, "mdb_txn_commit");
    const char *path;
    mdb_env_get_path(mdb_txn_env(txn), &path);
    int rc = commit_hook ? commit_hook(path, 0) : 0;
    if (rc)
        mdb_txn_abort(txn);
    else if ((rc = commit(txn)) == 0 && commit_hook)
        commit_hook(path, 1);
    return rc;
}
