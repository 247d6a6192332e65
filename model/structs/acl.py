"""Tokens, policies, roles, auth methods and binding rules, with their requests and replies."""

from typing import Annotated, Any

from model.codec.wire import (
    HIDDEN,
    NAMESPACE_REFERENCE,
    OMIT,
    WIRE_OMIT,
    Name,
    NamespaceReference,
    OwnNamespace,
    ReadableDuration,
    RequestNamespace,
    Wire,
)
from model.go.time import ZERO_TIME, GoTime
from model.structs.base import Meta, Query


class ACLAuthMethodNamespaceRule(Wire, frozen=True):
    """The namespace for the tokens of logins that match a selector."""

    bind_namespace: Annotated[str, OMIT] = ""
    selector: Annotated[str, OMIT] = ""


class ACLAuthMethod(Wire, frozen=True):
    """A method of logging in with an external credential."""

    config: dict[str, Any] | None = None
    description: Annotated[str, OMIT] = ""
    display_name: Annotated[str, OMIT] = ""
    max_token_ttl: Annotated[ReadableDuration, OMIT] = 0
    name: str = ""
    token_locality: Annotated[str, OMIT] = ""
    type: str = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""
    namespace_rules: Annotated[list[ACLAuthMethodNamespaceRule] | None, NAMESPACE_REFERENCE, OMIT, WIRE_OMIT] = None


class ACLAuthMethodBatchDeleteRequest(Wire, frozen=True):
    """Command that deletes auth methods."""

    auth_method_names: list[str] | None = None
    namespace: RequestNamespace = ""


class ACLAuthMethodBatchSetRequest(Wire, frozen=True):
    """Command that writes auth methods."""

    auth_methods: list[ACLAuthMethod] | None = None


class ACLAuthMethodDeleteRequest(Wire, frozen=True):
    """Arguments of `ACL.AuthMethodDelete`."""

    auth_method_name: str = ""
    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLAuthMethodGetRequest(Query, frozen=True):
    """Arguments of `ACL.AuthMethodRead`."""

    auth_method_name: str = ""
    datacenter: str = ""


class ACLAuthMethodListRequest(Query, frozen=True):
    """Arguments of `ACL.AuthMethodList`."""

    datacenter: str = ""


class ACLAuthMethodListResponse(Meta, frozen=True):
    """Reply of `ACL.AuthMethodList`."""

    auth_methods: "list[ACLAuthMethodListStub] | None" = None


class ACLAuthMethodListStub(Wire, frozen=True):
    """An auth method as lists show it."""

    description: Annotated[str, OMIT] = ""
    display_name: Annotated[str, OMIT] = ""
    max_token_ttl: Annotated[ReadableDuration, OMIT] = 0
    name: str = ""
    token_locality: Annotated[str, OMIT] = ""
    type: str = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ACLAuthMethodResponse(Meta, frozen=True):
    """Reply of `ACL.AuthMethodRead`."""

    auth_method: ACLAuthMethod | None = None


class ACLAuthMethodSetRequest(Wire, frozen=True):
    """Arguments of `ACL.AuthMethodSet`."""

    auth_method: ACLAuthMethod = ACLAuthMethod()
    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLAuthorizationRequest(Wire, frozen=True):
    """A permission to test."""

    access: str = ""
    resource: str = ""
    segment: str = ""
    namespace: NamespaceReference = ""


class ACLAuthorizationResponse(Wire, frozen=True):
    """A tested permission and its result."""

    access: str = ""
    allow: bool = False
    resource: str = ""
    segment: Annotated[str, OMIT] = ""
    namespace: NamespaceReference = ""


class ACLTemplatedPolicyVariables(Wire, frozen=True):
    """The variables of a policy template."""

    name: Annotated[str, OMIT] = ""


class ACLTemplatedPolicy(Wire, frozen=True):
    """A policy that is generated from a template whenever permissions are evaluated."""

    datacenters: Annotated[list[str] | None, OMIT] = None
    template_id: Annotated[str, OMIT] = ""
    template_name: str = ""
    template_variables: Annotated[ACLTemplatedPolicyVariables | None, OMIT] = None


class ACLBindingRule(Wire, frozen=True):
    """The permissions that a login through an auth method gets."""

    auth_method: str = ""
    bind_name: str = ""
    bind_type: str = ""
    bind_vars: Annotated[ACLTemplatedPolicyVariables | None, OMIT, WIRE_OMIT] = None
    description: str = ""
    id: str = ""
    selector: str = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ACLBindingRuleBatchDeleteRequest(Wire, frozen=True):
    """Command that deletes binding rules."""

    binding_rule_ids: list[str] | None = None


class ACLBindingRuleBatchSetRequest(Wire, frozen=True):
    """Command that writes binding rules."""

    binding_rules: list[ACLBindingRule] | None = None


class ACLBindingRuleDeleteRequest(Wire, frozen=True):
    """Arguments of `ACL.BindingRuleDelete`."""

    binding_rule_id: str = ""
    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLBindingRuleGetRequest(Query, frozen=True):
    """Arguments of `ACL.BindingRuleRead`."""

    binding_rule_id: str = ""
    datacenter: str = ""


class ACLBindingRuleListRequest(Query, frozen=True):
    """Arguments of `ACL.BindingRuleList`."""

    auth_method: str = ""
    datacenter: str = ""


class ACLBindingRuleListResponse(Meta, frozen=True):
    """Reply of `ACL.BindingRuleList`."""

    binding_rules: list[ACLBindingRule] | None = None


class ACLBindingRuleResponse(Meta, frozen=True):
    """Reply of `ACL.BindingRuleRead`."""

    binding_rule: ACLBindingRule | None = None


class ACLBindingRuleSetRequest(Wire, frozen=True):
    """Arguments of `ACL.BindingRuleSet`."""

    binding_rule: ACLBindingRule = ACLBindingRule()
    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLBootstrapRecord(Wire, frozen=True):
    """In old snapshots, records that the first management token was created."""

    allow_bootstrap: bool = False
    create_index: int = 0
    modify_index: int = 0


class ACLInitialTokenBootstrapRequest(Query, frozen=True):
    """Arguments of `ACL.BootstrapTokens`; without a secret the servers generate one."""

    bootstrap_secret: str = ""
    datacenter: str = ""


class ACLLink(Wire, frozen=True):
    """A link of a token or role to a policy, or of a token to a role."""

    id: str = ""
    name: str = ""


class ACLLoginParams(Wire, frozen=True):
    """A credential and the auth method that it is for."""

    auth_method: str = ""
    bearer_token: str = ""
    meta: dict[str, str] | None = None
    namespace: NamespaceReference = ""


class ACLLoginRequest(Wire, frozen=True):
    """Arguments of `ACL.Login`."""

    auth: ACLLoginParams | None = None
    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLOIDCAuthURLParams(Wire, frozen=True):
    """The URL to return to after a login at an OpenID provider, and a nonce of the client."""

    auth_method: str = ""
    redirect_uri: Annotated[str, Name("RedirectURI")] = ""
    client_nonce: str = ""
    meta: dict[str, str] | None = None
    namespace: NamespaceReference = ""


class ACLOIDCAuthURLRequest(Wire, frozen=True):
    """Arguments of `ACL.OIDCAuthURL`."""

    auth: ACLOIDCAuthURLParams | None = None
    datacenter: str = ""
    namespace: RequestNamespace = ""


class ACLOIDCAuthURLResponse(Wire, frozen=True):
    """Reply of `ACL.OIDCAuthURL`."""

    auth_url: Annotated[str, Name("AuthURL")] = ""


class ACLOIDCCallbackParams(Wire, frozen=True):
    """The parameters with which an OpenID provider redirected the user, and the client's nonce."""

    auth_method: str = ""
    state: str = ""
    code: str = ""
    client_nonce: str = ""
    namespace: NamespaceReference = ""


class ACLOIDCCallbackRequest(Wire, frozen=True):
    """Arguments of `ACL.OIDCCallback`."""

    auth: ACLOIDCCallbackParams | None = None
    datacenter: str = ""
    namespace: RequestNamespace = ""


class ACLLogoutRequest(Wire, frozen=True):
    """Arguments of `ACL.Logout`."""

    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""


class ACLNodeIdentity(Wire, frozen=True):
    """The permissions of one node's agent."""

    datacenter: str = ""
    node_name: str = ""


class ACLPolicy(Wire, frozen=True):
    """A named set of rules."""

    datacenters: Annotated[list[str] | None, OMIT] = None
    description: str = ""
    hash: bytes | None = None
    id: str = ""
    name: str = ""
    rules: str = ""
    syntax: Annotated[int, HIDDEN] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ACLPolicyBatchDeleteRequest(Wire, frozen=True):
    """Command that deletes policies."""

    policy_ids: list[str] | None = None


class ACLPolicyBatchGetRequest(Query, frozen=True):
    """Arguments of `ACL.PolicyBatchRead`, `ACL.PolicyResolve`."""

    datacenter: str = ""
    policy_ids: list[str] | None = None


class ACLPolicyBatchResponse(Meta, frozen=True):
    """Reply of `ACL.PolicyBatchRead`, `ACL.PolicyResolve`."""

    policies: list[ACLPolicy] | None = None


class ACLPolicyBatchSetRequest(Wire, frozen=True):
    """Command that writes policies."""

    policies: list[ACLPolicy] | None = None


class ACLPolicyDeleteRequest(Wire, frozen=True):
    """Arguments of `ACL.PolicyDelete`."""

    datacenter: str = ""
    policy_id: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLPolicyGetRequest(Query, frozen=True):
    """Arguments of `ACL.PolicyRead`."""

    datacenter: str = ""
    policy_id: str = ""
    policy_name: str = ""


class ACLPolicyListRequest(Query, frozen=True):
    """Arguments of `ACL.PolicyList`."""

    datacenter: str = ""


class ACLPolicyListResponse(Meta, frozen=True):
    """Reply of `ACL.PolicyList`."""

    policies: "list[ACLPolicyListStub] | None" = None


class ACLPolicyListStub(Wire, frozen=True):
    """A policy as lists show it."""

    datacenters: list[str] | None = None
    description: str = ""
    hash: bytes | None = None
    id: str = ""
    name: str = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ACLPolicyResponse(Meta, frozen=True):
    """Reply of `ACL.PolicyRead`."""

    policy: ACLPolicy | None = None


class ACLPolicySetRequest(Wire, frozen=True):
    """Arguments of `ACL.PolicySet`."""

    datacenter: str = ""
    policy: ACLPolicy = ACLPolicy()
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLReplicationStatus(Wire, frozen=True):
    """The progress of the replication of policies, roles and tokens."""

    enabled: bool = False
    last_error: GoTime = ZERO_TIME
    last_error_message: str = ""
    last_success: GoTime = ZERO_TIME
    replicated_index: int = 0
    replicated_role_index: int = 0
    replicated_token_index: int = 0
    replication_type: str = ""
    running: bool = False
    source_datacenter: str = ""


class ACLRole(Wire, frozen=True):
    """A named group of policies and identities."""

    description: str = ""
    hash: bytes | None = None
    id: str = ""
    name: str = ""
    node_identities: Annotated[list[ACLNodeIdentity] | None, OMIT] = None
    policies: Annotated["list[ACLLink] | None", OMIT] = None
    service_identities: Annotated["list[ACLServiceIdentity] | None", OMIT] = None
    templated_policies: Annotated[list[ACLTemplatedPolicy] | None, OMIT, WIRE_OMIT] = None
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ACLRoleBatchDeleteRequest(Wire, frozen=True):
    """Command that deletes roles."""

    role_ids: list[str] | None = None


class ACLRoleBatchGetRequest(Query, frozen=True):
    """Arguments of `ACL.RoleBatchRead`, `ACL.RoleResolve`."""

    datacenter: str = ""
    role_ids: list[str] | None = None


class ACLRoleBatchResponse(Meta, frozen=True):
    """Reply of `ACL.RoleBatchRead`, `ACL.RoleResolve`."""

    roles: list[ACLRole] | None = None


class ACLRoleBatchSetRequest(Wire, frozen=True):
    """Command that writes roles."""

    allow_missing_links: bool = False
    roles: list[ACLRole] | None = None


class ACLRoleDeleteRequest(Wire, frozen=True):
    """Arguments of `ACL.RoleDelete`."""

    datacenter: str = ""
    role_id: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLRoleGetRequest(Query, frozen=True):
    """Arguments of `ACL.RoleRead`."""

    datacenter: str = ""
    role_id: str = ""
    role_name: str = ""


class ACLRoleListRequest(Query, frozen=True):
    """Arguments of `ACL.RoleList`."""

    datacenter: str = ""
    policy: str = ""


class ACLRoleListResponse(Meta, frozen=True):
    """Reply of `ACL.RoleList`."""

    roles: list[ACLRole] | None = None


class ACLRoleResponse(Meta, frozen=True):
    """Reply of `ACL.RoleRead`."""

    role: ACLRole | None = None


class ACLRoleSetRequest(Wire, frozen=True):
    """Arguments of `ACL.RoleSet`."""

    datacenter: str = ""
    role: ACLRole = ACLRole()
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLServiceIdentity(Wire, frozen=True):
    """The permissions of one service."""

    datacenters: Annotated[list[str] | None, OMIT] = None
    service_name: str = ""


class ACLToken(Wire, frozen=True):
    """A secret with its permissions.

    `service_account` is the Kubernetes account (`NAMESPACE/NAME`) that logged in, which its certificates name.
    """

    accessor_id: str = ""
    auth_method: Annotated[str, OMIT] = ""
    create_time: GoTime = ZERO_TIME
    description: str = ""
    expiration_ttl: Annotated[ReadableDuration, OMIT] = 0
    expiration_time: Annotated[GoTime | None, OMIT] = None
    hash: bytes | None = None
    local: bool = False
    node_identities: Annotated[list[ACLNodeIdentity] | None, OMIT] = None
    policies: Annotated["list[ACLLink] | None", OMIT] = None
    roles: Annotated["list[ACLLink] | None", OMIT] = None
    rules: Annotated[str, HIDDEN] = ""
    secret_id: str = ""
    service_account: Annotated[str, OMIT, WIRE_OMIT] = ""
    service_identities: Annotated[list[ACLServiceIdentity] | None, OMIT] = None
    templated_policies: Annotated[list[ACLTemplatedPolicy] | None, OMIT, WIRE_OMIT] = None
    type: Annotated[str, HIDDEN] = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""
    auth_method_namespace: NamespaceReference = ""


class ACLOIDCToken(ACLToken, frozen=True):
    """Reply of `ACL.OIDCCallback`: a token, and the URL for logging out at the provider, which is never stored."""

    idp_logout_url: Annotated[str, Name("IDPLogoutURL"), OMIT] = ""


class ACLTokenBatchDeleteRequest(Wire, frozen=True):
    """Command that deletes tokens."""

    token_ids: list[str] | None = None


class ACLTokenBatchGetRequest(Query, frozen=True):
    """Arguments of `ACL.TokenBatchRead`."""

    accessor_ids: list[str] | None = None
    datacenter: str = ""


class ACLTokenBatchResponse(Meta, frozen=True):
    """Reply of `ACL.TokenBatchRead`."""

    redacted: bool = False
    removed: bool = False
    tokens: list[ACLToken] | None = None


class ACLTokenBatchSetRequest(Wire, frozen=True):
    """Command that writes tokens."""

    allow_missing_links: bool = False
    cas: Annotated[bool, Name("CAS")] = False
    from_replication: bool = False
    prohibit_unprivileged: bool = False
    tokens: list[ACLToken] | None = None


class ACLTokenBootstrapRequest(Wire, frozen=True):
    """Command that writes the first management token, once."""

    reset_index: int = 0
    token: ACLToken = ACLToken()


class ACLTokenDeleteRequest(Wire, frozen=True):
    """Arguments of `ACL.TokenDelete`."""

    datacenter: str = ""
    token_id: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ACLTokenGetRequest(Query, frozen=True):
    """Arguments of `ACL.TokenRead`."""

    datacenter: str = ""
    expanded: bool = False
    token_id: str = ""
    token_id_type: str = ""


class ACLTokenListRequest(Query, frozen=True):
    """Arguments of `ACL.TokenList`."""

    auth_method: str = ""
    datacenter: str = ""
    include_global: bool = False
    include_local: bool = False
    policy: str = ""
    role: str = ""
    service_name: str = ""
    auth_method_namespace: RequestNamespace = ""


class ACLTokenListResponse(Meta, frozen=True):
    """Reply of `ACL.TokenList`."""

    tokens: "list[ACLTokenListStub] | None" = None


class ACLTokenListStub(Wire, frozen=True):
    """A token as lists show it."""

    accessor_id: str = ""
    auth_method: Annotated[str, OMIT] = ""
    create_time: GoTime = ZERO_TIME
    description: str = ""
    expiration_time: Annotated[GoTime | None, OMIT] = None
    hash: bytes | None = None
    legacy: Annotated[bool, OMIT] = False
    local: bool = False
    node_identities: Annotated[list[ACLNodeIdentity] | None, OMIT] = None
    policies: Annotated["list[ACLLink] | None", OMIT] = None
    roles: Annotated["list[ACLLink] | None", OMIT] = None
    secret_id: str = ""
    service_account: Annotated[str, OMIT, WIRE_OMIT] = ""
    service_identities: Annotated[list[ACLServiceIdentity] | None, OMIT] = None
    templated_policies: Annotated[list[ACLTemplatedPolicy] | None, OMIT, WIRE_OMIT] = None
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""
    auth_method_namespace: NamespaceReference = ""


class ACLTokenResponse(Meta, frozen=True):
    """Reply of `ACL.TokenRead`.

    An agent or datacenter that does not know namespaces would apply any token to `default`. So a token of another
    namespace, and the defaults of any namespace, come in fields that such a caller ignores.
    """

    agent_acl_default_policy: str = ""
    agent_acl_down_policy: str = ""
    expanded_policies: list[ACLPolicy] | None = None
    expanded_roles: list[ACLRole] | None = None
    namespace_default_policy_ids: list[str] | None = None
    namespace_default_role_ids: list[str] | None = None
    redacted: bool = False
    resolved_by_agent: str = ""
    source_datacenter: str = ""
    token: ACLToken | None = None
    namespaced_token: Annotated[ACLToken | None, WIRE_OMIT] = None
    default_policies: Annotated[list[ACLPolicy] | None, WIRE_OMIT] = None
    default_roles: Annotated[list[ACLRole] | None, WIRE_OMIT] = None
    has_namespaces: Annotated[bool, WIRE_OMIT] = False

    @property
    def found_token(self) -> ACLToken | None:
        """The token, whatever its namespace."""
        return self.token or self.namespaced_token


class ACLTokenSetRequest(Wire, frozen=True):
    """Arguments of `ACL.TokenClone`, `ACL.TokenSet`."""

    acl_token: ACLToken = ACLToken()
    create: bool = False
    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class RemoteACLAuthorizationRequest(Query, frozen=True):
    """Arguments of `ACL.Authorize`."""

    datacenter: str = ""
    requests: list[ACLAuthorizationRequest] | None = None
