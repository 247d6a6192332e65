"""The process of a `lictor.testing.Agent`, which ends with its parent.

Its arguments are the parent's PID, a directory to delete if the parent is gone, and those of the command `lictor`.
"""

import os
import shutil
import signal
import sys
import threading
import time

from agent.cli.main import main


def _exit_with_parent(parent: int, directory: str) -> None:
    while os.getppid() == parent:  # A pipe would stay open in the parent's forked children.
        time.sleep(0.1)
    shutil.rmtree(directory, ignore_errors=True)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(5)
    os._exit(1)


if __name__ == "__main__":
    threading.Thread(target=_exit_with_parent, args=(int(sys.argv[1]), sys.argv[2]), daemon=True).start()
    del sys.argv[1:3]
    sys.exit(main())
