"""Which commands take -namespace: a new command has to have it, or be listed here."""

from agent.cli.command import NAMESPACE, PARTITION
from agent.cli.commands import COMMANDS

ABOUT_THE_CLUSTER = (
    *("acl bootstrap", "acl set-agent-token", "catalog datacenters", "check", "connect ca", "debug"),
    *("force-leave", "info", "join", "keyring", "leave", "members", "migrate", "monitor", "namespace", "operator"),
    *("peering", "reload", "rtt", "services exported-services", "services imported-services", "snapshot restore"),
    *("cluster", "dashboard", "services balance", "troubleshoot", "ui", "upgrade"),
)
"""Commands and groups about what all namespaces share."""
WITH_THEIR_OWN_FLAG = ("limit", "snapshot save", "top")
"""Here -namespace narrows what the command does, which a variable of the environment must not do unnoticed."""


def test_every_command_about_a_namespace_takes_the_flags() -> None:
    for name, command in COMMANDS.items():
        is_exempt = any(f"{name} ".startswith(f"{top} ") for top in (*ABOUT_THE_CLUSTER, *WITH_THEIR_OWN_FLAG))
        if command.http and not is_exempt:
            assert NAMESPACE in command.http and PARTITION in command.http, name


def test_no_help_text_leaves_namespaces_to_consul_enterprise() -> None:
    for name, command in COMMANDS.items():
        for flag in command.flags + command.shared:
            assert flag.name not in ("namespace", "partition") or "Enterprise" not in flag.help, name
