"""`python -m nodedb_node.mirror --boot-fd N`: the mirror process, which control starts and which ends with it."""

import os
import sys

import uvloop

from nodedb_node.host import child
from nodedb_node.mirror.process import MirrorProcess

NICENESS = 5  # with the lowest priority, a busy machine would leave its mirrors behind for good

if __name__ == "__main__":
    boot = child.init_process(sys.argv, "mirror")
    os.nice(NICENESS)
    uvloop.new_event_loop().run_until_complete(MirrorProcess(boot).main())
    os._exit(0)  # tasks need no cleanup, and a thread may still wait for storage
