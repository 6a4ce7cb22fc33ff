"""Reads a file as the import does, without a node."""

from contextlib import closing

from nodedb_node.tabular.checking import CheckedFile
from nodedb_node.tabular.formats import open_source
from nodedb_node.tabular.grid import ParseHints
from nodedb_node.tabular.source_file import SourceFile


class Read:
    def __init__(self, path, key=None, encoding=None, sheet=None, **hints):
        source = open_source(SourceFile(str(path)), ParseHints(**hints), encoding, sheet)
        with closing(CheckedFile(source, key)) as checked:
            self.rows = {key: row.as_json().decode() for key, row in checked.keyed_rows()}
            self.bad, self.columns, self.notes = dict(checked.bad_rows()), checked.columns, source.notes
