"""The definition of a command: its flags, help texts and function."""

from typing import Any, NamedTuple

MINUTE = 60 * 10**9
"""In nanoseconds, for the defaults of durations."""


class Flag(NamedTuple):
    """A flag of a command.

    `kind` is one of "text", "int" (may be negative), "count" (may not), "duration" (in nanoseconds), "bool",
    "list" (strings, repeatable) and "map" (key=value, repeatable).
    `names` selects the completion of its value: one of `agent.cli.completion.NAMES`, or words separated by `|`.
    """

    name: str
    help: str
    kind: str = "text"
    default: Any = ""
    names: str = ""


class Command(NamedTuple):
    """A command.

    `module` and `function` say where its code is; a module that begins with a dot is beside the command's table.
    `summary` and `about` say what it does, in one line and at length, and `arguments` what follows the flags.
    `http` lists the groups of shared flags that it takes; a command
    without any does not ask an agent. `failed` begins the message when the agent cannot be reached or refuses.
    `names` says what completion may offer for each argument, the last of them for all that follow.
    A `raw` command parses its words itself; the arguments of one with a `child` are another command, flags and all;
    the arguments of a `mixed` one never begin with a dash, so that such a word is an unknown flag.
    """

    module: str
    function: str
    summary: str
    flags: tuple[Flag, ...] = ()
    about: str = ""
    arguments: str = ""
    http: tuple[tuple[Flag, ...], ...] = ()
    failed: str = "Error"
    names: tuple[str, ...] = ()
    raw: bool = False
    child: bool = False
    mixed: bool = False
    usage_exit_code: int = 1
    """The exit code for an invalid flag."""

    @property
    def shared(self) -> tuple[Flag, ...]:
        """The flags that it shares with other commands."""
        return tuple(flag for group in self.http for flag in group)


CLIENT = (
    Flag("ca-file", "File with the CA certificates to trust. Also set by CONSUL_CACERT.", names="file"),
    Flag("ca-path", "Directory of CA certificates to trust. Also set by CONSUL_CAPATH.", names="file"),
    Flag("client-cert", "Client certificate for the agent. Also set by CONSUL_CLIENT_CERT.", names="file"),
    Flag("client-key", "Private key of -client-cert. Also set by CONSUL_CLIENT_KEY.", names="file"),
    Flag(
        "http-addr",
        "Address of the agent: host:port, http://host:port, https://host:port or unix:///path; by default"
        " http://127.0.0.1:8500. Also set by CONSUL_HTTP_ADDR. With CONSUL_HTTP_SSL=true, the scheme is https.",
    ),
    Flag("tls-server-name", "Expected name in the agent's certificate. Also set by CONSUL_TLS_SERVER_NAME."),
    Flag(
        "token",
        "ACL token for the request; by default, the one that `lictor cluster` has stored, or else the agent's default "
        "token. Also set by CONSUL_HTTP_TOKEN.",
    ),
    Flag("token-file", "File with the ACL token for the request. Also set by CONSUL_HTTP_TOKEN_FILE.", names="file"),
)
"""Flags for the connection to an agent."""
SERVER = (
    Flag("datacenter", "Datacenter of the request. By default, the agent's own.", names="datacenter"),
    Flag("stale", "Allow any server to respond, not only the leader; the data may be slightly old.", "bool", False),
)
"""Flags that select the servers."""
ENCRYPT_TO = Flag(
    "encrypt-to", "Public key, of age or SSH, for which snapshots are encrypted; or several, one on each line.", "list"
)
IDENTITY_FILE = Flag("identity-file", "File with the private key of an encrypted snapshot.", names="file")
PARTITION = (
    Flag("partition", "Admin partition; only default exists. Also set by CONSUL_PARTITION.", names="|default|"),
)
NAMESPACE = (
    Flag(
        "namespace",
        "Namespace of the request; by default, that of the token, or else default. Also set by CONSUL_NAMESPACE.",
        names="namespace",
    ),
)
BOTH = (CLIENT, SERVER)
TENANT = (CLIENT, SERVER, NAMESPACE, PARTITION)
LOCAL_TENANT = (CLIENT, NAMESPACE, PARTITION)
"""The flags of a command about a namespace that only asks the agent's own datacenter."""
HTTP_FLAGS = (*CLIENT, *SERVER, *NAMESPACE, *PARTITION)
"""All shared flags."""
FORMAT = Flag("format", "Format of the output: pretty or json.", default="pretty", names="|pretty|json|")
"""For every command that lists or shows. `run` validates it; the command calls `output.print_json`."""
JSON_FORMAT = Flag("format", "Format of the output: json.", default="json", names="|json|")
"""For commands that always print JSON."""
SINCE = Flag("since", "Length of the period of observed calls, up to 24h.", "duration", 24 * 60 * MINUTE)
"""For the commands that compare intentions with observed calls."""
