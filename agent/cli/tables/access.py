"""Commands for logins and cluster peering: `login`, `logout`, `peering …`."""

from agent.cli.command import BOTH, CLIENT, FORMAT, NAMESPACE, PARTITION, TENANT, Command, Flag

_PEER = Flag("name", "Name of the peer (required).", names="peer")
_PEER_META = Flag("meta", "Metadata of the peer.", "map")
_PARTITION = (*BOTH, PARTITION)

GROUPS = {
    "peering": (
        "Connects this cluster with others",
        """
Connects this cluster with others, which can then use its exported services.

    $ lictor peering generate-token -name=east
    $ lictor peering establish -name=west -peering-token=…
    $ lictor peering list
""",
    ),
}


COMMANDS: dict[str, Command] = {
    "login": Command(
        "login",
        "login",
        "Exchanges credentials of another system for a token",
        (
            Flag("aws-access-key-id", "Access key to use instead of the one that is found."),
            Flag(
                "aws-auto-bearer-token",
                "Create the credential from requests that are signed with your AWS credentials.",
                "bool",
                False,
            ),
            Flag("aws-include-entity", "Also sign a request for the details of the role or user.", "bool", False),
            Flag("aws-region", "Region of the requests. Also set by AWS_REGION."),
            Flag("aws-secret-access-key", "Secret of -aws-access-key-id. Other users may see the command line."),
            Flag("aws-server-id-header-value", "ServerIDHeaderValue of the auth method."),
            Flag("aws-session-token", "Session token of -aws-access-key-id."),
            Flag("aws-sts-endpoint", "Address of AWS STS. By default, the region's."),
            Flag("bearer-token-file", "File with the credential.", names="file"),
            Flag("meta", "Metadata of the login, stored with the token.", "map"),
            Flag("method", "Name of the auth method."),
            Flag(
                "oidc-callback-listen-addr",
                "Where the browser returns to, with -type=oidc. Must be in AllowedRedirectURIs.",
                default="localhost:8550",
            ),
            Flag("token-sink-file", "File for the new token, readable only by its owner.", names="file"),
            Flag("type", "Type of the auth method (optional).", names="|jwt|kubernetes|aws-iam|oidc|"),
        ),
        """
Logs in with a credential of another system, and writes the new token to a file.

    $ lictor login -method=k8s -bearer-token-file=/run/token -token-sink-file=consul.token
    $ lictor login -method=aws -aws-auto-bearer-token -aws-include-entity -token-sink-file=consul.token

    $ lictor login -method=corp -type=oidc -token-sink-file=consul.token

With -type=oidc, you log in at the identity provider, in a browser on this machine.

AWS credentials are taken from AWS_ACCESS_KEY_ID and the related variables, AWS_WEB_IDENTITY_TOKEN_FILE with
AWS_ROLE_ARN, the profile in ~/.aws/credentials, or the metadata service of the container or machine.
""",
        "",
        TENANT,
        "Error logging in",
    ),
    "logout": Command(
        "login",
        "logout",
        "Deletes the token of a login",
        (
            Flag(
                "open-browser",
                "Also open the identity provider's logout page. Also set by CONSUL_LOGOUT_OPEN_BROWSER.",
                "bool",
                None,
            ),
        ),
        """
Deletes the token that this command uses, if it came from `lictor login`. For the token file of a login with -type=oidc,
it also prints the URL that ends your session at the identity provider; that URL contains your ID token.

    $ lictor logout -token-file=consul.token
""",
        "",
        (CLIENT, NAMESPACE, PARTITION),
        "Error destroying token",
    ),
    "peering delete": Command(
        "peering",
        "delete",
        "Ends a peering",
        (_PEER,),
        "Ends the connection to a peer, and removes the services imported from it.",
        "",
        _PARTITION,
        "Error deleting peering",
    ),
    "peering establish": Command(
        "peering",
        "establish",
        "Connects to another cluster with its peering token",
        (_PEER_META, _PEER, Flag("peering-token", "Token from the other cluster (required).")),
        "Connects to the cluster that generated the token.",
        "",
        _PARTITION,
        "Error establishing peering",
    ),
    "peering exported-services": Command(
        "peering",
        "exported_services",
        "Lists the services that are exported to a peer",
        (FORMAT, _PEER),
        """
Lists the services that the servers have offered to a peer.

    $ lictor peering exported-services -name=east
""",
        "",
        _PARTITION,
        "Error reading peering",
    ),
    "peering generate-token": Command(
        "peering",
        "generate_token",
        "Generates a token for another cluster to connect",
        (
            FORMAT,
            _PEER_META,
            _PEER,
            Flag(
                "server-external-addresses",
                "host:port at which the peer reaches the servers; separate several with commas.",
                "list",
            ),
        ),
        "Generates a token with which another cluster can connect to this one. The token is a secret, and works once.",
        "",
        _PARTITION,
        "Error generating peering token",
    ),
    "peering list": Command(
        "peering",
        "list_all",
        "Lists the peers",
        (FORMAT,),
        "Lists the clusters that this one is connected to.",
        "",
        _PARTITION,
        "Error listing peerings",
    ),
    "peering read": Command(
        "peering",
        "read",
        "Shows a peer",
        (FORMAT, _PEER),
        "Shows the state of the connection to another cluster.",
        "",
        _PARTITION,
        "Error reading peering",
    ),
}
