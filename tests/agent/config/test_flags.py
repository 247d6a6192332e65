"""The flags of `lictor agent`."""

from agent.cli.commands.agent.start import format_agent_help
from agent.config.keys import FLAGS
from agent.config.reference import list_keys

FLAGS_OF_CONSUL = (
    *("advertise", "advertise-wan", "alt-domain", "auto-reload-config", "bind", "bootstrap"),
    *("bootstrap-expect", "check_output_max_size", "client", "config-dir", "config-file", "config-format"),
    *("data-dir", "datacenter", "default-query-time", "dev", "disable-host-node-id", "disable-keyring-file"),
    *("dns-port", "domain", "enable-local-script-checks", "enable-script-checks", "encrypt", "grpc-port"),
    *("hcl", "http-port", "https-port", "join", "join-wan", "log-file", "log-json", "log-level"),
    *("log-rotate-bytes", "log-rotate-duration", "log-rotate-max-files", "max-query-time", "node", "node-id"),
    *("node-meta", "non-voting-server", "pid-file", "primary-gateway", "protocol", "raft-protocol"),
    *("read-replica", "recursor", "rejoin", "retry-interval", "retry-interval-wan", "retry-join"),
    *("retry-join-wan", "retry-max", "retry-max-wan", "segment", "serf-lan-allowed-cidrs", "serf-lan-bind"),
    *("serf-lan-port", "serf-wan-allowed-cidrs", "serf-wan-bind", "serf-wan-port", "server", "server-port"),
    *("syslog", "ui", "ui-content-path", "ui-dir"),
)


def test_every_consul_flag_is_accepted_and_described() -> None:
    described = format_agent_help()
    for flag in FLAGS_OF_CONSUL:
        assert f"\n  -{flag}\n     " in described or f"\n  -{flag} " in described or f"\n  -{flag}=" in described, flag


def test_flags_set_existing_keys() -> None:
    assert {key for key, _ in FLAGS.values() if key} <= set(list_keys())


def test_the_help_has_no_markdown() -> None:
    described = format_agent_help()
    assert "`" not in described and "](" not in described
