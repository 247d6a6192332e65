"""Every command of docs/migration.md, on three hosts with a real Consul, which the environment variable CONSUL names.

The hosts have a `systemctl` that knows one unit, and the guide's paths lead to their own folders.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.netns import Host, Network
from tests.support.process import LICTOR
from tests.support.tools import need_consul
from tests.support.waiting import until

GUIDE = Path(__file__).parents[3] / "docs" / "migration.md"
BLOCKS = re.findall(r"^```sh\n(.*?)^```$", GUIDE.read_text(), re.DOTALL | re.MULTILINE)

SYSTEMCTL = r"""#!/bin/sh
# Starts and stops what the newest ExecStart of the unit says.
cd "$MACHINE"
runs() { [ -f pid ] && grep -q '^State:.[^Z]' "/proc/$(cat pid)/status" 2>/dev/null; }
stop() { if runs; then kill "$(cat pid)"; while runs; do sleep 0.1; done; fi; }
start() {
    units=$(cat system/consul.service system/consul.service.d/*.conf 2>/dev/null)
    command=$(echo "$units" | sed -n 's/^ExecStart=//p' | tail -1)
    setsid $command >>log 2>&1 </dev/null &
    echo $! >pid
}
case $1 in
    start) start ;;
    stop) stop ;;
    restart) stop; start ;;
    daemon-reload) ;;
    *) exit 1 ;;
esac
"""


class Machine:
    """A host with Consul's files where the guide looks for them."""

    def __init__(self, folder: Path, host: Host, first: Host, work: Path) -> None:
        self.folder, self.host, self._work = folder, host, work
        for name in ("bin", "etc", "system", "data"):
            (folder / name).mkdir(parents=True)
        self._write("bin/systemctl", SYSTEMCTL)
        self._write("bin/lictor", f'#!/bin/sh\nexec "{LICTOR}" "$@"\n')
        self._write("bin/consul", f'#!/bin/sh\nexec "{need_consul()}" "$@"\n')
        (folder / "system" / "consul.service").write_text(
            f"ExecStart={need_consul()} agent -config-dir={folder}/etc/\n"
        )
        (folder / "etc" / "consul.hcl").write_text(
            f'server = true\nbootstrap_expect = 3\ndata_dir = "{folder}/data"\nbind_addr = "{host.address}"\n'
            f'retry_join = ["{first.address}"]\nnode_name = "{host.name}"\ndisable_update_check = true\n'
            'autopilot { server_stabilization_time = "1s" }\n'
        )

    def _write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)
        (self.folder / name).chmod(0o755)

    def run(self, script: str, check: bool = True) -> str:
        """Run commands of the guide here; return their output."""
        places = {"/etc/systemd/system": "system", "/etc/consul.d/": "etc/", "/opt/consul": "data"}
        for place, own in {**places, "/usr/bin/lictor": "bin/lictor"}.items():
            script = script.replace(place, f"{self.folder}/{own}")
        env = {key: value for key, value in os.environ.items() if not key.startswith("CONSUL")}
        env |= {"PATH": f"{self.folder}/bin:{env['PATH']}", "MACHINE": str(self.folder)}
        with self.host.inside():
            done = subprocess.run(
                ["/bin/sh", "-ec", script],
                cwd=self._work,
                env=env,
                capture_output=True,
                text=True,
                timeout=180,
                check=False,
            )
        assert done.returncode == 0 or not check, (script, done.stdout[-3000:], done.stderr[-3000:], self.log())
        return done.stdout

    def log(self) -> str:
        """The tail of the agent's log."""
        return (self.folder / "log").read_text()[-3000:] if (self.folder / "log").exists() else ""

    def until(self, script: str, true: Callable[[str], object]) -> str:
        """Run commands until their output is as expected."""
        outputs = [""]

        def is_expected() -> object:
            outputs.append(self.run(script, check=False))
            return true(outputs[-1])

        what = f"{script} on {self.host.name}"
        until(is_expected, 120, what=what, logs=lambda: f"{outputs[-1]}\n{self.log()}", ignore=(), interval=0.3)
        return outputs[-1]

    def holds(self, key: str) -> None:
        """Wait until this server itself has a key, and knows a leader."""
        self.until(f"consul kv get -stale {key}", lambda said: said == f"{key}\n")
        self.until(f"consul kv get {key}", lambda said: said == f"{key}\n")


@contextmanager
def three_consuls(folder: Path) -> Iterator[list[Machine]]:
    need_consul()
    with Network() as network:
        hosts = [network.host(f"c{number}") for number in range(3)]
        machines = [Machine(folder / host.name, host, hosts[0], folder) for host in hosts]
        try:
            for one in machines:
                one.run("systemctl start consul")
            machines[0].until("consul kv put a a", lambda said: "Success" in said)
            yield machines
        finally:
            for one in machines:
                one.run("systemctl stop consul", check=False)


@pytest.mark.timeout(900)
def test_the_guides_commands_work(tmp_path: Path) -> None:
    look, save, peers, replace, inspect, take_over, by_snapshot, back, stop_all, start_consul, restore = BLOCKS
    with three_consuls(tmp_path) as machines:
        assert "Nothing needs a change" in machines[0].run(look)
        machines[0].run(save)
        found = re.search(r"^(c\d) .* leader ", machines[0].run(peers), re.MULTILINE)
        assert found is not None
        leader = next(one for one in machines if one.host.name == found[1])
        first, second = (one for one in machines if one is not leader)

        first.run(replace)
        first.holds("a")
        first.run(back)  # To Consul again, and forward once more.
        first.until("consul kv put b b", lambda said: "Success" in said)
        first.run(replace)
        first.holds("b")
        second.run(replace)
        second.holds("b")
        first.until(inspect, lambda said: "Everything is ready for a takeover" in said)
        first.run(take_over)
        leader.run(replace)
        leader.until("lictor operator raft list-peers", lambda said: len(re.findall(" true ", said)) == 3)
        second.run("consul kv put c c")
        for one in machines:
            one.holds("c")

        first.run(stop_all)
        for one in machines:
            one.run("systemctl stop consul")
        for one in machines:
            one.run(start_consul)
        first.until("consul operator raft list-peers", lambda said: "leader" in said)
        first.run(restore)
        for one in machines:
            one.holds("c")
        first.run(by_snapshot)
