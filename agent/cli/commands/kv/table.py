"""The flags and help texts of the commands in this package."""

from agent.cli.command import FORMAT, JSON_FORMAT, TENANT, Command, Flag

_CAS = Flag("cas", "Check-and-set: change the key only if its index is still -modify-index.", "bool", False)
_INDEX = Flag("modify-index", "ModifyIndex that you last read, for -cas.", "count", 0)

GROUPS = {
    "kv": (
        "Reads and writes the key-value store",
        """
Reads and writes keys, which all agents of the datacenter share.

    $ lictor kv put app/greeting ave
    $ lictor kv get app/greeting
    $ lictor kv get -keys app/
    $ lictor kv delete -recurse app/
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "kv delete": Command(
        ".keys",
        "delete",
        "Deletes a key, or all keys with a prefix",
        (
            _CAS,
            _INDEX,
            Flag("recurse", "Delete all keys that begin with KEY_OR_PREFIX.", "bool", False),
            Flag("yes", "With -recurse, do not ask for confirmation.", "bool", False),
        ),
        """
Deletes a key; a missing key is not an error. With -recurse, it deletes all keys with the prefix in one step,
and without a prefix all keys. Typed into an interactive shell, it first says how many and asks; in scripts and pipes
it never asks.

    $ lictor kv delete app/greeting
    $ lictor kv delete -recurse app/
    $ lictor kv delete -cas -modify-index=456 app/greeting
""",
        "KEY_OR_PREFIX",
        TENANT,
        "Error! Failed deleting",
        ("key",),
    ),
    "kv export": Command(
        ".transfer",
        "export",
        "Exports keys as JSON",
        (JSON_FORMAT,),
        """
Prints all keys with the prefix as JSON, for `lictor kv import`. Values are encoded in base64.
Keys with a time to live also have `expiration_time`, which `import` keeps. In a cluster with namespaces, each key has
its `namespace`.

    $ lictor kv export app/ > app.json
    $ lictor kv export -namespace='*' > all.json
""",
        "[PREFIX]",
        TENANT,
        "Error querying Consul agent",
        ("key",),
    ),
    "kv get": Command(
        ".keys",
        "get",
        "Shows a key, or all keys with a prefix",
        (
            FORMAT,
            Flag("at", "Show keys as they were at this index; see `lictor kv history`.", "count", 0),
            Flag("base64", "Show values in base64.", "bool", False),
            Flag("detailed", "Also show indexes, flags, the session and the namespace.", "bool", False),
            Flag("keys", "List only the names of keys with the prefix.", "bool", False),
            Flag("recurse", "Show all keys with the prefix.", "bool", False),
            Flag("separator", "With -keys and without -recurse, list names only up to this separator.", default="/"),
        ),
        """
Prints the value of a key, byte for byte, and a line feed. It is an error if the key does not exist. With -keys or
-recurse, the argument is a prefix; leave it out for all keys. With -recurse, -namespace='*' reads all namespaces, and
prints NAMESPACE/KEY. With -format=json, values are in base64.

    $ lictor kv get app/greeting
    $ lictor kv get -detailed app/greeting
    $ lictor kv get -recurse app/
    $ lictor kv get -keys -separator="" app/
""",
        "[KEY_OR_PREFIX]",
        TENANT,
        "Error querying Consul agent",
        ("key",),
    ),
    "kv history": Command(
        ".history",
        "history",
        "Shows who changed a key, and when",
        (
            FORMAT,
            Flag("limit", "Number of changes to show; 0 for all.", "count", 20),
            Flag("recurse", "Show the changes of all keys with the prefix.", "bool", False),
            Flag("since", "Only show changes after this index.", "count", 0),
        ),
        """
Lists the changes of a key, the newest first. Tokens and addresses are shown to tokens with operator:read.
Enable the history first: lictor operator retention set -key-history=16MB

    $ lictor kv history app/greeting
    $ lictor kv history -recurse app/
    $ lictor kv get -at=456 app/greeting
""",
        "[KEY_OR_PREFIX]",
        TENANT,
        "Error querying Consul agent",
        ("key",),
    ),
    "kv import": Command(
        ".transfer",
        "import_",
        "Imports keys from JSON",
        (
            Flag("ignore-namespaces", "Write all keys to -namespace, wherever they were exported from.", "bool", False),
            Flag("prefix", "Prefix to add to every key."),
        ),
        """
Writes the keys in a JSON document from `lictor kv export`. DATA is the document itself, @FILE, or - for standard input.
The document is checked before the first key is written, and with agent:read also the sizes of the values. Keys are
written in their order, in transactions of up to 128, waiting for rate limits; if the import stops, it reports how far
it got, and can be repeated. A terminal gets the number of keys, a pipe one line for each.

A key with a `namespace` is written to that namespace, which must exist; the others are written to -namespace.

    $ lictor kv import @app.json
    $ lictor kv export app/ | lictor kv import -prefix=copy/ -
    $ lictor kv export -namespace=prod | lictor kv import -namespace=staging -ignore-namespaces -
""",
        "[DATA]",
        TENANT,
        "Error! Failed writing data",
        ("data",),
    ),
    "kv put": Command(
        ".keys",
        "put",
        "Writes a key",
        (
            Flag("acquire", "Lock the key for -session; fails if another session holds it.", "bool", False),
            Flag("base64", "Decode DATA from base64.", "bool", False),
            _CAS,
            Flag("flags", "Number to store with the value, for your own use.", "count", 0),
            _INDEX,
            Flag("release", "Release the lock that -session holds on the key.", "bool", False),
            Flag("session", "ID of the session for -acquire and -release."),
            Flag("ttl", "Delete the key after this time, unless it is written again.", "duration", 0),
        ),
        """
Writes a key, and creates it if it does not exist. DATA is the value itself, @FILE, or - for standard input; without it,
the value is empty.

    $ lictor kv put app/greeting ave
    $ lictor kv put -ttl=10m app/banner "Back soon"
    $ lictor kv put app/cert @cert.pem
    $ date | lictor kv put app/now -
    $ lictor kv put -cas -modify-index=456 app/greeting salve
    $ lictor kv put -acquire -session=8b3b… app/leader me
""",
        "KEY [DATA]",
        TENANT,
        "Error! Failed writing data",
        ("key", "data"),
    ),
    "kv rollback": Command(
        ".history",
        "rollback",
        "Rolls keys back to an earlier index",
        (
            Flag("dry-run", "Only show what would change.", "bool", False),
            Flag("index", "Index to go back to; the change with this index is kept.", "count", 0),
            Flag("recurse", "Roll back all keys with the prefix.", "bool", False),
        ),
        """
Writes the values and flags that keys had at an index of `lictor kv history`, and deletes keys that were created later.
It changes one key at a time, and stops if a key is modified concurrently.

    $ lictor kv rollback -index=456 -recurse -dry-run app/
""",
        "[KEY_OR_PREFIX]",
        TENANT,
        "Error! Failed rolling back",
        ("key",),
    ),
    "lock": Command(
        ".lock",
        "lock",
        "Runs a command while holding a lock",
        (
            Flag(
                "child-exit-code",
                "Exit with 2 if the command fails, instead of only reporting it.",
                "bool",
                False,
            ),
            Flag(
                "monitor-retry",
                "Retries, a second apart, if the servers fail while the lock is held. More retries survive longer"
                " outages, but take longer to notice a lost lock.",
                "int",
                3,
            ),
            Flag("n", "Maximum number of concurrent holders; must be the same for all users of a prefix.", "int", 1),
            Flag("name", "Name of the session. By default, it contains the command."),
            Flag("pass-stdin", "Pass standard input to the command.", "bool", False),
            Flag("shell", "Run the command in a shell ($SHELL or /bin/sh).", "bool", True),
            Flag("timeout", "How long to wait while others hold the lock; 0: forever.", "duration", 0),
            Flag("try", "Deprecated alias of -timeout.", "duration", None),
            Flag("verbose", "Print details.", "bool", False),
        ),
        """
Acquires a lock below the prefix, runs the command, and releases the lock. With -n above one, the lock is a semaphore.
The command's environment contains CONSUL_LOCK_HELD=true. What it leaves in the background when it exits runs on
without the lock.

If the lock is lost, or you stop lictor, the command and the processes that it started, except for daemons (setsid), get
SIGTERM and 5 seconds later SIGKILL. At an agent without gossip, a lost lock leaves them 2 seconds.
A SIGINT (Ctrl-C) is passed on to them first. After SIGHUP the exit code is 129, and after SIGQUIT 131.
If lictor is suspended (Ctrl-Z) for more than 7 seconds, the lock may count as lost.

    $ lictor lock jobs/backup ./backup.sh
    $ lictor lock -n=3 -timeout=10s jobs/workers ./work
""",
        "PREFIX COMMAND...",
        TENANT,
        "Lock error",
        ("key", "command"),
        child=True,
    ),
}
