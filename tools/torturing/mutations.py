"""Faults that once damaged answered writes, as edits that put each one back: `tools/torture --put-back all`.

Where the faulty code is gone, the edit gives today's code the same effect.
"""

from typing import NamedTuple


class Mutation(NamedTuple):
    what: str
    edits: tuple[tuple[str, str, str], ...]  # file, old text, new text
    nodes: int = 1
    workers: int = 1


STORE, PAGES, MULTIKEY = "csrc/store/store.c", "csrc/store/store_pages.c", "csrc/groups/scripts/multikey.c"
ON_ROWS = "csrc/groups/scripts/on_rows.c"

LEND_TO_FIRST_VSHARD = """        for (uint32_t i = 0; i < keys.n; i++) {
            const uint32_t home = nd_vshard_of_key(&argv[nd_cmdrow_nth_key_index(row, argv, argc, 0)]);
            if (keys.v[i].vshard != home) {
                run_command_step(e, home, &values, (nd_arg[]){string_arg("set"), keys.v[i].name, string_arg("")}, 3);
                run_command_step(e, home, &values, (nd_arg[]){string_arg("del"), keys.v[i].name}, 2);
            }
        }
"""

MUTATIONS = {
    "checkpoint-counts": Mutation(
        "the copy of a page that a checkpoint has frozen lacks the count that is about to change",
        ((PAGES, "lo + (cut < add ? cut : add));", "lo);"),),
    ),
    "tombstone-owns-pages": Mutation(
        "the uninitialised bytes of a tombstone are taken for an owner of pages",
        (
            (PAGES, " || !nd_rec_live(r))\n        return false;", ")\n        return false;"),
            ("csrc/store/memtable.h", "ND_ASSERT(!(r->flags & ND_REC_TOMB));", ""),
            ("csrc/store/coll.c", "if (len != OWNER_BYTES) {", "if (len != OWNER_BYTES) {\n return -EIO;"),
        ),
    ),
    "script-undoes-writes": Mutation(
        "a script that reads keys of several slots leaves the undo log on",
        (
            (
                MULTIKEY,
                "speculate_run_parts(e, row, ND_VSHARD_ANY,",
                "nd_store_savepoint(e->store), speculate_run_parts(e, row, ND_VSHARD_ANY,",
            ),
        ),
    ),
    "series-renamed": Mutation(
        "a series and the index of labels give their pages the same names",
        (
            (
                "csrc/store/tree.c",
                "page_exists(nd_coll *h, uint64_t page)\n{",
                "page_exists(nd_coll *h, uint64_t page)\n{ return false;",
            ),
        ),
    ),
    "large-first-element": Mutation(
        "offsets in a leaf have 16 bits",
        (
            (
                "csrc/store/coll.c",
                "legacy_16bit_offset(w, at, to - from) : at;",
                "legacy_16bit_offset(w, at, to - from) : at % 65536;",
            ),
        ),
    ),
    "group-read-forgotten": Mutation(
        "XREADGROUP counts as changing no key",
        (("workers/commands/streams.py", "streams=True, changed=True", "streams=True"),),
    ),
    "index-after-script": Mutation(
        "indexes see a borrowed key being deleted",
        ((MULTIKEY, "        write_keys(e, &writes,", LEND_TO_FIRST_VSHARD + "        write_keys(e, &writes,"),),
    ),
    "sort-half-answer": Mutation(
        "SORT gives an error after the header of an array",
        (
            (
                "csrc/commands/cmd_sort.c",
                "if (!cmd_may_read_unnamed_key(c, key))",
                "if (!cmd_may_read_unnamed_key(c, key) && (cmd_reply_array(c, 2), 1))",
            ),
        ),
    ),
    "bytes-drift": Mutation(
        "a value that is overwritten in place keeps its old size in the count of bytes",
        ((STORE, "        nd_adjust_row_size(s, v, r, 0, (uint64_t)row->len - r->vlen);\n", ""),),
    ),
    "multi-keyless-script": Mutation(
        "a transaction follows its script that names no key to another leader",
        (
            (
                ON_ROWS,
                "!t->declares_keys",
                "e->script->run.call && !e->script->run.call->keys_n",
            ),
        ),
        nodes=3,
    ),
    "rule-in-script": Mutation(
        "a script over several workers gets series without their rules",
        (("csrc/commands/rdb/cmd_dump.c", "_write(&value, &s, true,", "_write(&value, &s, false,"),),
        workers=2,
    ),
    "script-ends-rule": Mutation(
        "a script renames a series to another slot, and its rule ends",
        (
            (
                MULTIKEY,
                "workspace_request_value(e, &keys->v[i], &reads);",
                "workspace_request_value(e, &(borrowed_key){.name = keys->v[i].name, "
                ".vshard = keys->v[i].vshard}, &reads);",
            ),
        ),
    ),
    "write-back-refused": Mutation(
        "a transaction is committed although RESTORE will refuse one of its values",
        (("csrc/groups/txn/workspace.c", "key->value.len == 0 || dump_is_restorable(", "true || dump_is_restorable("),),
        workers=2,
    ),
    "once-large-answer": Mutation(
        "a row of more than 17 MiB cannot move to another worker",
        (("csrc/store/store_move.c", " || row->type == 0)", " || row->len > ND_ENTRY_BYTES_MAX || row->type == 0)"),),
    ),
}
