"""The commands in the documentation work as written: block after block, in one shell.

`test_acl_guide.py` and `test_migration_guide.py` do the same for pages that need an agent of their own.
"""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

import pytest

from tests.support.terminal import Terminal, code_blocks, type_until_seen
from tests.support.tools import ROOT, need_namespaces, need_program, need_root

_AGENT = "lictor agent -dev\n"


class See(NamedTuple):
    """Text that must appear in the output, possibly after repeating the block's last line a few times."""

    text: str


class Skip(NamedTuple):
    """The reason why a block is not typed here."""

    reason: str


class Page(NamedTuple):
    """A page and its special blocks, identified by their first characters. All other blocks must succeed."""

    name: str
    expectations: Mapping[str, See | Skip] = MappingProxyType({})
    blocks: int | None = None
    """The number of blocks to type, where another test types the rest."""


_ACL = "docs/acl.md"
"""The page that turns access control on, with the configuration that it shows."""
_STORY = Skip("is typed by test_manual_cluster.py")
_INSTALLATION = Skip("is typed by test_installation.py")
READERS: tuple[tuple[Page, ...], ...] = (
    (
        Page(
            "README.md",
            {
                "./dev demo": Skip("is typed by .ci/run"),
                "pipx install": _INSTALLATION,
                "python3 -m venv": _INSTALLATION,
                "lictor kv put": See('"Port":8000'),
            },
        ),
        Page(
            "docs/operations.md", {"sudo install": _STORY, "lictor check": Skip("needs other machines and Kubernetes")}
        ),
        Page("docs/load.md", {"lictor top -by=namespace": Skip("needs namespaces, and has its own test")}),
        Page(
            "docs/backup.md",
            {
                "lictor snapshot agent": Skip("does not end, and has its own test"),
                "lictor cluster": Skip("needs a host of its own, and is typed by test_second_day.py"),
            },
        ),
        Page("docs/members.md", {"lictor keyring": Skip("needs encrypted gossip, and has its own test")}),
        Page("docs/datacenters.md"),
        Page(
            "docs/recovery.md",
            {"lictor operator raft recover": Skip("needs a lost quorum, and has its own test")},
        ),
    ),
    (
        Page(
            "docs/tour.md",
            {
                "dig @127.0.0.1": See('"Service":"web"'),
                "lictor kv put": See("only one at a time"),
                "lictor services register -name=shop": See("Directory listing"),
                "lictor intention create": See("shop → web: fails"),
                "python3 app.py": See("orders → stock"),
                "touch stock.broken": See("orders cannot call"),
                "lictor explain orders": See("stock has lost its database"),
                'lictor config write - <<< \'{"Kind": "service-resolver"': See("orders → stock-copy"),
            },
        ),
    ),
    (
        Page(
            "docs/mesh.md",
            {
                "curl -s": See("Directory listing"),
                "umask 077": _STORY,
                "sudo lictor": Skip("needs systemd, and has its own test"),
                'lictor config write - <<< \'{"Kind": "service-defaults", "Name": "web"': See("403 Forbidden"),
                'lictor config write - <<< \'{"Kind": "service-defaults", "Name": "names"': See("127.0.0.1"),
                'lictor config write - <<< \'{"Kind": "service-resolver", "Name": "web", "DefaultSubset"': See(
                    "works for some calls only"
                ),
                "lictor connect redirect-traffic": Skip("needs the users of the Debian package"),
            },
        ),
        Page("docs/mesh-routing.md"),
    ),
    (Page("docs/documents.md", {"cat > canary.yaml": See("version 2")}),),
    (
        Page(_ACL, blocks=1),
        Page("docs/acl-login.md", {"lictor acl binding-rule create -method=k8s": Skip("needs a Kubernetes cluster")}),
    ),
    (
        Page(_ACL, blocks=1),
        Page(
            "docs/namespaces.md",
            {
                "lictor kv put": See('in namespace "prod"'),
                "lictor acl set-agent-token": See("10.0.2.5"),
                "lictor intention create": See("Denied\nas intended"),
                "lictor namespace update": See("KeyBytes"),
                "lictor namespace delete": See("db.example.com"),
            },
        ),
    ),
)


def _type_page(terminal: Terminal, page: Page) -> None:
    blocks = code_blocks(page.name, "sh")
    assert all(any(block.startswith(start) for block in blocks) for start in page.expectations)
    for block in blocks[: page.blocks]:
        expected = next((value for start, value in page.expectations.items() if block.startswith(start)), None)
        if isinstance(expected, See):
            type_until_seen(terminal, block, expected.text)
        elif expected is None and block != _AGENT:
            terminal.type(block)


def _start_agent(terminal: Terminal) -> None:
    terminal.type(f"{_AGENT.strip()} -config-file=agent.hcl >agent.log 2>&1 &")
    terminal.type("until curl -s 127.0.0.1:8500/v1/status/leader | grep :; do sleep 0.2; done")


@pytest.mark.parametrize("pages", READERS, ids=lambda pages: pages[-1].name)
def test_the_commands_on_each_page_work(pages: Sequence[Page], tmp_path: Path) -> None:
    need_namespaces()
    for program in ("dig", "curl", "openssl"):
        need_program(program)
    if any("connect envoy" in (ROOT / page.name).read_text() for page in pages):
        need_program(str(Path(sys.executable).with_name("envoy")))
    (tmp_path / "agent.hcl").write_text(code_blocks(_ACL, "hcl")[0] if pages[0].name == _ACL else "")
    terminal = Terminal(tmp_path)
    try:
        _start_agent(terminal)
        for page in pages:
            _type_page(terminal, page)
    finally:
        terminal.close()


@pytest.mark.parametrize(
    ("word", "command"),
    [
        ("server=/consul/", "dnsmasq --keep-in-foreground --no-resolv --conf-file=settings >forwarder.log 2>&1 &"),
        ("stub-zone:", "unbound -d -c settings >forwarder.log 2>&1 &"),
    ],
)
def test_programs_resolve_names_through_a_forwarder(word: str, command: str, tmp_path: Path) -> None:
    need_root()
    need_program("dig")
    need_program(command.split()[0])
    (settings,) = (block for block in code_blocks("docs/installing.md", "") if word in block)
    (tmp_path / "settings").write_text(settings)
    (tmp_path / "agent.hcl").write_text("")
    terminal = Terminal(tmp_path)
    try:
        _start_agent(terminal)
        terminal.type(command)
        type_until_seen(terminal, "dig @127.0.0.1 consul.service.consul +short", "127.0.0.1\n")
    finally:
        terminal.close()
