"""Real Consul servers on hosts of their own, beside lictor's; the environment variable CONSUL names the command."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.support.netns import Host
from tests.support.servers import ServerInNamespace
from tests.support.tools import need_consul


class ConsulServer(ServerInNamespace):
    """A Consul server with the settings that one of lictor's would have."""

    def __init__(self, folder: Path, host: Host, join: Sequence[Host], expect: int = 0, **more: Any) -> None:
        self._program = need_consul()
        # On a busy machine its leader steps down after stalling for half a second times this.
        performance = {"raft_multiplier": 5, "leave_drain_time": "1s"}
        super().__init__(folder, host, join, expect, disable_update_check=True, performance=performance, **more)

    def start(self) -> None:
        """Start the process on its host."""
        with self.on.inside(), self.log.open("ab") as output:
            self.process = subprocess.Popen(
                [self._program, "agent", f"-config-file={self.config}"],
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
