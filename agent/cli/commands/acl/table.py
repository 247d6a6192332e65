"""The flags and help texts of the commands in this package."""

from agent.cli.command import BOTH, FORMAT, TENANT, Command, Flag

F = Flag
_META = F("meta", "Also show indexes and hashes.", "bool", False)
_OUTPUT_FLAGS = (FORMAT, _META)
_DESCRIPTION = F("description", "Description.")
_RULES = "Rules in HCL or JSON; @FILE reads them from a file, - from standard input."
_VALID_DATACENTER = F("valid-datacenter", "Datacenter in which the policy applies. By default, all.", "list")
_NO_MERGE = F("no-merge", "Replace all settings with the given ones, instead of merging them.", "bool", False)
_TEMPLATED = (
    F(
        "templated-policy",
        "Name of a templated policy; `acl templated-policy list` shows them.",
        "list",
        names="templated-policy",
    ),
    F(
        "templated-policy-file",
        'File with templated policies, each `TemplatedPolicy "NAME" { Name = "VALUE" }`; - for standard input.',
        "list",
        names="file",
    ),
)
_VAR = F("var", "Variable of the templated policy, as name:VALUE.", "list")
_APPEND_TEMPLATED = (
    F("append-templated-policy", "Name of a templated policy to add.", "list", names="templated-policy"),
    F("append-templated-policy-file", "File with templated policies to add.", "list", names="file"),
)
_GRANTS = (
    F("policy-id", "ID of a policy, or a prefix of it.", "list", names="policy-id"),
    F("policy-name", "Name of a policy.", "list", names="policy"),
    F(
        "service-identity",
        "Permissions of a service and its proxy: SERVICE, or SERVICE:DC1,DC2 for some datacenters.",
        "list",
    ),
    F("node-identity", "Permissions of a node's agent: NODE:DATACENTER.", "list"),
    *_TEMPLATED,
    _VAR,
)
_TOKEN_GRANTS = (
    *_GRANTS,
    F("role-id", "ID of a role, or a prefix of it.", "list", names="role-id"),
    F("role-name", "Name of a role.", "list", names="role"),
)
_BIND_NAME = F(
    "bind-name",
    "Name of the service, node, role or policy that a login is bound to; may contain attributes of the login as ${…}.",
)
_BIND_TYPES = "|service|node|role|policy|templated-policy|"
_BIND_VARS = F(
    "bind-vars", "Variable of a templated policy, as name:VALUE; may contain attributes like -bind-name.", "list"
)
_SELECTOR = F("selector", "Filter expression that selects the logins by their attributes.")
_METHOD = (
    F(
        "config",
        "Settings of the auth method's type, as JSON; @FILE reads them from a file, - from standard input.",
        names="data",
    ),
    _DESCRIPTION,
    F("display-name", "Display name."),
    F("kubernetes-ca-cert", "CA certificate of the Kubernetes API, as PEM or @FILE.", names="data"),
    F("kubernetes-host", "Address of the Kubernetes API."),
    F("kubernetes-service-account-jwt", "Token of a service account that may verify logins, or @FILE."),
    F("max-token-ttl", "How long tokens created by a login are valid.", "duration", None),
    F(
        "namespace-rule-bind-namespace",
        "Namespace in which logins get their tokens; it can contain variables, such as ${value.team}. "
        "Only for auth methods in default. It replaces all namespace rules.",
    ),
    F(
        "namespace-rule-selector",
        "Expression for the logins that -namespace-rule-bind-namespace is for; by default, all.",
    ),
    F("token-locality", "Whether tokens created by a login are local or global.", names="|local|global|"),
)


def _policy_flags(text: str) -> tuple[Flag, ...]:
    return (F("id", f"ID of the policy{text}, or a prefix of it.", names="policy-id"),)


def _token_flags() -> tuple[Flag, ...]:
    return (
        F("accessor-id", 'Accessor ID of the token, a prefix of it, or "anonymous".', names="accessor-id"),
        F("id", "The same as -accessor-id.", names="accessor-id"),
    )


GROUPS = {
    "acl": (
        "Manages access control lists (ACLs)",
        """
Manages tokens, the policies and roles that define their permissions, and logins. docs/acl.md shows how to turn ACLs on.

    $ lictor acl bootstrap
    $ lictor acl policy create -name=app -rules='key_prefix "app/" { policy = "read" }'
    $ lictor acl token create -policy-name=app
""",
    ),
    "acl auth-method": (
        "Manages auth methods",
        """
An auth method lets people and programs log in with credentials from another system. Binding rules define what they may
do.

    $ lictor acl auth-method create -type=jwt -name=ci -config=@ci.json
    $ lictor acl auth-method list
""",
    ),
    "acl binding-rule": (
        "Manages binding rules",
        """
A binding rule defines which service, node, role, policy or templated policy a login through an auth method gets.

    $ lictor acl binding-rule create -method=ci -bind-type=role -bind-name=deployer -selector='team==ops'
    $ lictor acl binding-rule list
""",
    ),
    "acl policy": (
        "Manages policies",
        """
A policy is a named set of rules.

    $ lictor acl policy create -name=app -rules=@app.hcl
    $ lictor acl policy read -name=app
""",
    ),
    "acl role": (
        "Manages roles",
        """
A role is a named set of policies and identities.

    $ lictor acl role create -name=deployer -policy-name=app -service-identity=web
    $ lictor acl role list
""",
    ),
    "acl templated-policy": (
        "Shows and previews templated policies",
        """
A templated policy is a built-in template filled in with a name. It can be attached to tokens, roles and logins.

    $ lictor acl templated-policy list
    $ lictor acl templated-policy preview -name=builtin/service -var=name:web
    $ lictor acl token create -templated-policy=builtin/service -var=name:web
""",
    ),
    "acl token": (
        "Manages tokens",
        """
A token is a secret that carries permissions.

    $ lictor acl token create -description='for web' -service-identity=web
    $ lictor acl token read -self
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "acl auth-method create": Command(
        ".auth_methods",
        "create_method",
        "Creates an auth method",
        (
            *_METHOD,
            F("name", "Name (required)."),
            F("type", "Type (required).", names="|jwt|kubernetes|aws-iam|"),
            *_OUTPUT_FLAGS,
        ),
        """
Creates an auth method.

    $ lictor acl auth-method create -type=jwt -name=ci -max-token-ttl=10m -config=@ci.json
""",
        http=TENANT,
        failed="Failed to create new auth method",
    ),
    "acl auth-method delete": Command(
        ".auth_methods",
        "delete_method",
        "Deletes an auth method",
        (F("name", "Name (required).", names="auth-method"),),
        "Deletes an auth method, its binding rules, and the tokens created through it.",
        http=TENANT,
        failed="Error deleting auth method",
    ),
    "acl auth-method list": Command(
        ".auth_methods",
        "list_methods",
        "Lists the auth methods",
        _OUTPUT_FLAGS,
        http=TENANT,
        failed="Failed to retrieve the auth method list",
    ),
    "acl auth-method read": Command(
        ".auth_methods",
        "read_method",
        "Shows an auth method",
        (F("name", "Name (required).", names="auth-method"), *_OUTPUT_FLAGS),
        http=TENANT,
        failed="Error reading auth method",
    ),
    "acl auth-method update": Command(
        ".auth_methods",
        "update_method",
        "Updates an auth method",
        (*_METHOD, F("name", "Name (required).", names="auth-method"), _NO_MERGE, *_OUTPUT_FLAGS),
        "Changes the given settings and keeps the others; with -no-merge, the others are cleared.",
        http=TENANT,
        failed="Error updating auth method",
    ),
    "acl binding-rule create": Command(
        ".auth_methods",
        "create_rule",
        "Creates a binding rule",
        (
            _BIND_NAME,
            F("bind-type", "What a login is bound to.", default="service", names=_BIND_TYPES),
            _BIND_VARS,
            _DESCRIPTION,
            F("method", "Name of the auth method (required).", names="auth-method"),
            _SELECTOR,
            *_OUTPUT_FLAGS,
        ),
        """
Creates a binding rule.

    $ lictor acl binding-rule create -method=ci -bind-name='ci-${value.project}'
    $ lictor acl binding-rule create -method=ci -bind-type=templated-policy -bind-name=builtin/node \\
        -bind-vars='name:${value.host}'
""",
        http=TENANT,
        failed="Failed to create new binding rule",
    ),
    "acl binding-rule delete": Command(
        ".auth_methods",
        "delete_rule",
        "Deletes a binding rule",
        (F("id", "ID of the rule, or a prefix of it.", names="rule-id"),),
        http=TENANT,
        failed="Error deleting binding rule",
    ),
    "acl binding-rule list": Command(
        ".auth_methods",
        "list_rules",
        "Lists the binding rules",
        (F("method", "Only rules of this auth method.", names="auth-method"), *_OUTPUT_FLAGS),
        http=TENANT,
        failed="Failed to retrieve the binding rule list",
    ),
    "acl binding-rule read": Command(
        ".auth_methods",
        "read_rule",
        "Shows a binding rule",
        (F("id", "ID of the rule, or a prefix of it.", names="rule-id"), *_OUTPUT_FLAGS),
        http=TENANT,
        failed="Error reading binding rule",
    ),
    "acl binding-rule update": Command(
        ".auth_methods",
        "update_rule",
        "Updates a binding rule",
        (
            _BIND_NAME,
            F("bind-type", "What a login is bound to; with -no-merge, by default a service.", names=_BIND_TYPES),
            _BIND_VARS,
            _DESCRIPTION,
            F("id", "ID of the rule, or a prefix of it.", names="rule-id"),
            _NO_MERGE,
            F("selector", f"{_SELECTOR.help} Only -no-merge removes it.", default=None),
            *_OUTPUT_FLAGS,
        ),
        "Changes the given settings and keeps the others; with -no-merge, the others are cleared.",
        http=TENANT,
        failed="Error updating binding rule",
    ),
    "acl bootstrap": Command(
        ".bootstrap",
        "bootstrap",
        "Creates the first token",
        (FORMAT,),
        """
Creates the first token, which may do everything. This works once. If the token is lost, run the command again: the
error contains the index that you need for a reset (see docs/acl.md).

The servers create the secret, unless you provide a UUID in FILE (- for standard input).

    $ lictor acl bootstrap
""",
        "[FILE]",
        BOTH,
        "Failed ACL bootstrapping",
        ("file",),
    ),
    "acl policy create": Command(
        ".policies",
        "create",
        "Creates a policy",
        (
            _DESCRIPTION,
            F("name", "Name (required)."),
            F("rules", _RULES, names="data"),
            _VALID_DATACENTER,
            *_OUTPUT_FLAGS,
        ),
        """
Creates a policy.

    $ lictor acl policy create -name=app -rules='key_prefix "app/" { policy = "write" }'
    $ lictor acl policy create -name=app -rules=@app.hcl -valid-datacenter=dc1
""",
        http=TENANT,
        failed="Failed to create new policy",
    ),
    "acl policy delete": Command(
        ".policies",
        "delete",
        "Deletes a policy",
        (*_policy_flags(""), F("name", "Name of the policy.", names="policy")),
        "Deletes a policy, and removes it from roles and tokens.",
        http=TENANT,
        failed="Error deleting policy",
    ),
    "acl policy list": Command(
        ".policies",
        "list_all",
        "Lists the policies",
        _OUTPUT_FLAGS,
        http=TENANT,
        failed="Failed to retrieve the policy list",
    ),
    "acl policy read": Command(
        ".policies",
        "read",
        "Shows a policy",
        (*_policy_flags(""), F("name", "Name of the policy.", names="policy"), *_OUTPUT_FLAGS),
        http=TENANT,
        failed="Error reading policy",
    ),
    "acl policy update": Command(
        ".policies",
        "update",
        "Updates a policy",
        (
            F("description", "Description.", default=None),
            *_policy_flags(" to change"),
            F("name", "Name of the policy; with -id, its new name.", names="policy"),
            _NO_MERGE,
            F("rules", _RULES, default=None, names="data"),
            _VALID_DATACENTER,
            *_OUTPUT_FLAGS,
        ),
        """
Changes the given settings and keeps the others; with -no-merge, the others are cleared.

    $ lictor acl policy update -name=app -rules=@app.hcl
    $ lictor acl policy update -id=35b8 -name=web
""",
        http=TENANT,
        failed="Error updating policy",
    ),
    "acl role create": Command(
        ".roles",
        "create",
        "Creates a role",
        (_DESCRIPTION, F("name", "Name (required)."), *_GRANTS, *_OUTPUT_FLAGS),
        """
Creates a role with at least one policy, identity or templated policy.

    $ lictor acl role create -name=deployer -policy-name=app -service-identity=web:dc1
""",
        http=TENANT,
        failed="Failed to create new role",
    ),
    "acl role delete": Command(
        ".roles",
        "delete",
        "Deletes a role",
        (
            F("id", "ID of the role, or a prefix of it.", names="role-id"),
            F("name", "Name of the role.", names="role"),
        ),
        "Deletes a role, and removes it from tokens.",
        http=TENANT,
        failed="Error deleting role",
    ),
    "acl role list": Command(
        ".roles",
        "list_all",
        "Lists the roles",
        _OUTPUT_FLAGS,
        http=TENANT,
        failed="Failed to retrieve the role list",
    ),
    "acl role read": Command(
        ".roles",
        "read",
        "Shows a role",
        (
            F("id", "ID of the role, or a prefix of it.", names="role-id"),
            F("name", "Name of the role.", names="role"),
            *_OUTPUT_FLAGS,
        ),
        http=TENANT,
        failed="Error reading role",
    ),
    "acl role update": Command(
        ".roles",
        "update",
        "Updates a role",
        (
            _DESCRIPTION,
            F("id", "ID of the role, or a prefix of it (required).", names="role-id"),
            F("name", "New name of the role."),
            _NO_MERGE,
            *_APPEND_TEMPLATED,
            *_GRANTS,
            *_OUTPUT_FLAGS,
        ),
        "Adds the given policies and identities to the role; with -no-merge, they replace the existing ones.",
        http=TENANT,
        failed="Error updating role",
    ),
    "acl set-agent-token": Command(
        ".bootstrap",
        "set_agent_token",
        "Sets a token that the agent uses itself",
        (),
        """
Sets one of the tokens that the running agent uses: `default` for requests without a token, `agent` for its own
requests, `recovery` to allow access to this agent while no server answers, `replication` to copy tokens from the
primary datacenter, `config_file_service_registration` for services in configuration files, `dns` for DNS requests.
With `acl.enable_token_persistence`, the agent keeps it across restarts. TOKEN is the secret, @FILE, or - for standard
input.

    $ lictor acl set-agent-token default 3d2f…
""",
        "TYPE TOKEN",
        BOTH,
        "Failed to set token",
        ("|default|agent|recovery|replication|config_file_service_registration|dns|",),
    ),
    "acl templated-policy list": Command(
        ".templates",
        "list_all",
        "Lists the templated policies",
        (FORMAT,),
        http=TENANT,
        failed="Failed to retrieve the templated policies list",
    ),
    "acl templated-policy preview": Command(
        ".templates",
        "preview",
        "Shows the policy that a templated policy generates",
        (
            F("file", _TEMPLATED[1].help, names="file"),
            F("name", "Name of the templated policy.", names="templated-policy"),
            _VAR,
            *_OUTPUT_FLAGS,
        ),
        """
Shows the policy that a templated policy generates; nothing is written.

    $ lictor acl templated-policy preview -name=builtin/service -var=name:web
""",
        http=TENANT,
        failed="Failed to generate the templated policy preview",
    ),
    "acl templated-policy read": Command(
        ".templates",
        "read",
        "Shows a templated policy",
        (F("name", "Name of the templated policy (required).", names="templated-policy"), FORMAT),
        http=TENANT,
        failed="Error reading templated policy",
    ),
    "acl token clone": Command(
        ".tokens",
        "clone",
        "Clones a token",
        (_DESCRIPTION, *_token_flags(), FORMAT),
        """
Creates a token with the same permissions as another one.

    $ lictor acl token clone -accessor-id=59f8 -description='for the second team'
""",
        http=TENANT,
        failed="Error cloning token",
    ),
    "acl token create": Command(
        ".tokens",
        "create",
        "Creates a token",
        (
            F("accessor", "Accessor ID of the token, a UUID. By default, the servers create one."),
            _DESCRIPTION,
            F("expires-ttl", "How long the token is valid. By default, it does not expire.", "duration", None),
            F("local", "Create a token for this datacenter only.", "bool", False),
            *_TOKEN_GRANTS,
            F(
                "secret",
                "Secret of the token, a UUID. By default, the servers create one. Other users may see the command "
                "line.",
            ),
            *_OUTPUT_FLAGS,
        ),
        """
Creates a token with at least one policy, role, identity or templated policy.

    $ lictor acl token create -description='for web' -service-identity=web
    $ lictor acl token create -policy-name=app -expires-ttl=24h -local
""",
        http=TENANT,
        failed="Failed to create new token",
    ),
    "acl token delete": Command(
        ".tokens",
        "delete",
        "Deletes a token",
        _token_flags(),
        http=TENANT,
        failed="Error deleting token",
    ),
    "acl token list": Command(
        ".tokens",
        "list_all",
        "Lists the tokens",
        _OUTPUT_FLAGS,
        http=TENANT,
        failed="Failed to retrieve the token list",
    ),
    "acl token read": Command(
        ".tokens",
        "read",
        "Shows a token",
        (
            *_token_flags(),
            F("expanded", "Show the rules of its policies and roles, and the defaults that apply.", "bool", False),
            F("self", "Show the token that this command uses.", "bool", False),
            *_OUTPUT_FLAGS,
        ),
        """
Shows a token.

    $ lictor acl token read -self
    $ lictor acl token read -accessor-id=986 -expanded
""",
        http=TENANT,
        failed="Error reading token",
    ),
    "acl token update": Command(
        ".tokens",
        "update",
        "Updates a token",
        (
            *_token_flags(),
            F("append-node-identity", "Node identity to add: NODE:DATACENTER.", "list"),
            F("append-policy-id", "ID of a policy to add, or a prefix of it.", "list", names="policy-id"),
            F("append-policy-name", "Name of a policy to add.", "list", names="policy"),
            F("append-role-id", "ID of a role to add, or a prefix of it.", "list", names="role-id"),
            F("append-role-name", "Name of a role to add.", "list", names="role"),
            F("append-service-identity", "Service identity to add: SERVICE or SERVICE:DC1,DC2.", "list"),
            *_APPEND_TEMPLATED,
            _DESCRIPTION,
            F("merge-node-identities", "Keep the existing node identities.", "bool", False),
            F("merge-policies", "Keep the existing policies.", "bool", False),
            F("merge-roles", "Keep the existing roles.", "bool", False),
            F("merge-service-identities", "Keep the existing service identities.", "bool", False),
            *_TOKEN_GRANTS,
            *_OUTPUT_FLAGS,
        ),
        """
Changes the given settings and keeps the others. -policy-name and similar flags replace the existing policies, roles or
identities; -append-policy-name and similar flags add to them.

    $ lictor acl token update -accessor-id=anonymous -append-policy-name=dns
""",
        http=TENANT,
        failed="Error updating token",
    ),
    "login": Command(
        ".login",
        "login",
        "Exchanges credentials from another system for a token",
        (
            Flag("aws-access-key-id", "Access key to use instead of the default AWS credentials."),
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
                "Callback address for the browser, with -type=oidc. Must be in AllowedRedirectURIs.",
                default="localhost:8550",
            ),
            Flag("token-sink-file", "File for the new token, readable only by its owner.", names="file"),
            Flag("type", "Type of the auth method (optional).", names="|jwt|kubernetes|aws-iam|oidc|"),
        ),
        """
Logs in with a credential from another system, and writes the new token to a file.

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
        ".login",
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
        TENANT,
        "Error destroying token",
    ),
}
