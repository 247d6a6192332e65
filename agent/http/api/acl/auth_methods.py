"""Auth methods, binding rules, login and logout (/v1/acl/…): exchange external credentials for tokens."""

from typing import Any

import msgspec

from agent.http.api.acl.routes import acl_route, deletion_result, not_found, read_options, read_response, write_options
from agent.http.descriptions import DC, READ, WRITE, Operation, Param
from agent.http.routing import SMALL_BODY, ApiRequest, HttpError
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthMethodDeleteRequest,
    ACLAuthMethodGetRequest,
    ACLAuthMethodListRequest,
    ACLAuthMethodListStub,
    ACLAuthMethodSetRequest,
    ACLBindingRule,
    ACLBindingRuleDeleteRequest,
    ACLBindingRuleGetRequest,
    ACLBindingRuleListRequest,
    ACLBindingRuleSetRequest,
    ACLLoginParams,
    ACLLoginRequest,
    ACLLogoutRequest,
    ACLOIDCAuthURLParams,
    ACLOIDCAuthURLRequest,
    ACLOIDCAuthURLResponse,
    ACLOIDCCallbackParams,
    ACLOIDCCallbackRequest,
    ACLOIDCToken,
    ACLToken,
)
from model.structs.login_holds import LoginHold, LoginHoldQuery, LoginHoldRequest

NO_METHOD = {404: "There is no such auth method."}
NO_RULE = {404: "There is no such binding rule."}
AUTH_METHOD = Param("authmethod", "Only rules of this auth method.")


@acl_route("GET", "/v1/acl/auth-methods", Operation(query=READ, answer=list[ACLAuthMethodListStub]))
async def list_methods(request: ApiRequest) -> Any:
    """All auth methods, without their settings."""
    return await request.answer(
        "ACL.AuthMethodList",
        ACLAuthMethodListRequest(**read_options(request)),
        lambda reply: read_response(request, reply.auth_methods or [], reply),
    )


@acl_route("PUT", "/v1/acl/auth-method", Operation(query=WRITE, body=ACLAuthMethod, answer=ACLAuthMethod))
@acl_route(
    "PUT",
    "/v1/acl/auth-method/",
    Operation("{name}", query=WRITE, body=ACLAuthMethod, answer=ACLAuthMethod),
    prefix=True,
)
async def set_method(request: ApiRequest) -> Any:
    """Create or replace an auth method."""
    method = await request.body(ACLAuthMethod, prefix="AuthMethod decoding failed: ")
    if request.rest:
        if method.name not in ("", request.rest):
            raise HttpError(400, "AuthMethod Name in URL and payload do not match")
        method = msgspec.structs.replace(method, name=request.rest)
    args = ACLAuthMethodSetRequest(auth_method=method, **write_options(request))
    return await request.call("ACL.AuthMethodSet", args)


@acl_route(
    "GET",
    "/v1/acl/auth-method/",
    Operation("{name}", query=READ, answer=ACLAuthMethod, statuses=NO_METHOD),
    prefix=True,
)
async def read_method(request: ApiRequest) -> Any:
    """An auth method with its settings."""
    name = request.require_rest("auth method name")
    args = ACLAuthMethodGetRequest(auth_method_name=name, **read_options(request))
    reply = await request.call("ACL.AuthMethodRead", args)
    if reply.auth_method is None:
        raise not_found("auth method")
    return read_response(request, reply.auth_method, reply)


@acl_route("DELETE", "/v1/acl/auth-method/", Operation("{name}", query=WRITE, answer=bool), prefix=True)
async def delete_method(request: ApiRequest) -> Any:
    """Delete an auth method, its binding rules and the tokens of its logins."""
    name = request.require_rest("auth method name")
    args = ACLAuthMethodDeleteRequest(auth_method_name=name, **write_options(request))
    return deletion_result("auth method", await request.call("ACL.AuthMethodDelete", args))


@acl_route(
    "GET",
    "/v1/acl/binding-rules",
    Operation(query=(*READ, AUTH_METHOD), answer=list[ACLBindingRule]),
)
async def list_rules(request: ApiRequest) -> Any:
    """All binding rules."""
    args = ACLBindingRuleListRequest(auth_method=request.param("authmethod"), **read_options(request))
    return await request.answer(
        "ACL.BindingRuleList", args, lambda reply: read_response(request, reply.binding_rules or [], reply)
    )


@acl_route("PUT", "/v1/acl/binding-rule", Operation(query=WRITE, body=ACLBindingRule, answer=ACLBindingRule))
@acl_route(
    "PUT",
    "/v1/acl/binding-rule/",
    Operation("{id}", query=WRITE, body=ACLBindingRule, answer=ACLBindingRule),
    prefix=True,
)
async def set_rule(request: ApiRequest) -> Any:
    """Create or, with an ID in the path, replace a binding rule."""
    rule = await request.body(ACLBindingRule, prefix="BindingRule decoding failed: ")
    if rule.id not in ("", request.rest):
        raise HttpError(400, "BindingRule ID in URL and payload do not match")
    rule = msgspec.structs.replace(rule, id=request.rest)
    args = ACLBindingRuleSetRequest(binding_rule=rule, **write_options(request))
    return await request.call("ACL.BindingRuleSet", args)


@acl_route(
    "GET",
    "/v1/acl/binding-rule/",
    Operation("{id}", query=READ, answer=ACLBindingRule, statuses=NO_RULE),
    prefix=True,
)
async def read_rule(request: ApiRequest) -> Any:
    """A binding rule."""
    rule_id = request.require_rest("binding rule ID")
    args = ACLBindingRuleGetRequest(binding_rule_id=rule_id, **read_options(request))
    reply = await request.call("ACL.BindingRuleRead", args)
    if reply.binding_rule is None:
        raise not_found("binding rule")
    return read_response(request, reply.binding_rule, reply)


@acl_route("DELETE", "/v1/acl/binding-rule/", Operation("{id}", query=WRITE, answer=bool), prefix=True)
async def delete_rule(request: ApiRequest) -> Any:
    """Remove a binding rule."""
    rule_id = request.require_rest("binding rule ID")
    args = ACLBindingRuleDeleteRequest(binding_rule_id=rule_id, **write_options(request))
    return deletion_result("binding rule", await request.call("ACL.BindingRuleDelete", args))


@acl_route("POST", "/v1/acl/login", Operation(query=(DC,), body=ACLLoginParams, answer=ACLToken))
async def login(request: ApiRequest) -> Any:
    """Log in: exchange a credential for a token. The request needs no token."""
    auth = await request.body(ACLLoginParams, prefix="Failed to decode request body: ", limit=SMALL_BODY)
    # Not `request.call`, which would add a token: a login needs none.
    return await request.agent.delegate.call("ACL.Login", ACLLoginRequest(auth=auth, **write_options(request)))


@acl_route("GET", "/v1/internal/ui/oidc-auth-methods", Operation(query=READ, answer=list[ACLAuthMethodListStub]))
async def oidc_methods(request: ApiRequest) -> Any:
    """The auth methods for browser logins; needs no token."""
    return await request.answer(
        "ACL.OIDCAuthMethods",
        ACLAuthMethodListRequest(**read_options(request)),
        lambda reply: read_response(request, reply.auth_methods or [], reply),
    )


@acl_route(
    "POST", "/v1/acl/oidc/auth-url", Operation(query=(DC,), body=ACLOIDCAuthURLParams, answer=ACLOIDCAuthURLResponse)
)
async def oidc_auth_url(request: ApiRequest) -> Any:
    """The address of the OpenID provider's login page, which returns to `RedirectURI`."""
    auth = await request.body(ACLOIDCAuthURLParams, prefix="Failed to decode request body: ", limit=SMALL_BODY)
    args = ACLOIDCAuthURLRequest(auth=auth, **write_options(request))
    return await request.agent.delegate.call("ACL.OIDCAuthURL", args)


@acl_route("POST", "/v1/acl/oidc/callback", Operation(query=(DC,), body=ACLOIDCCallbackParams, answer=ACLOIDCToken))
async def oidc_callback(request: ApiRequest) -> Any:
    """Complete an OpenID login, and return its token."""
    auth = await request.body(ACLOIDCCallbackParams, prefix="Failed to decode request body: ", limit=SMALL_BODY)
    args = ACLOIDCCallbackRequest(auth=auth, **write_options(request))
    return await request.agent.delegate.call("ACL.OIDCCallback", args)


@acl_route("POST", "/v1/acl/logout", Operation(query=(DC,), answer=bool))
async def logout(request: ApiRequest) -> Any:
    """Log out: delete the token of this request, which must come from a login."""
    if not request.token:
        raise HttpError(401, "Supplied token does not exist")
    args = ACLLogoutRequest(datacenter=request.datacenter)
    return await request.call("ACL.Logout", args)


@acl_route("GET", "/v1/acl/login-hold/", Operation("{name}", query=READ, answer=LoginHold), prefix=True)
async def read_login_hold(request: ApiRequest) -> Any:
    """The hold on an auth method of `default`. While it has an `ID`, the method's logins and tokens are refused."""
    options = read_options(request)
    options.pop("namespace", None)
    args = LoginHoldQuery(auth_method=request.require_rest("auth method name"), **options)
    reply = await request.call("ACL.LoginHoldRead", args)
    return read_response(request, reply.hold, reply)


@acl_route(
    "PUT", "/v1/acl/login-hold/", Operation("{name}", query=(DC,), body=LoginHoldRequest, answer=bool), prefix=True
)
async def set_login_hold(request: ApiRequest) -> Any:
    """Replace the hold `PreviousID` with `ID`; either may be empty. From then on, each restore begins a new hold."""
    name, args = request.require_rest("auth method name"), await request.body(LoginHoldRequest)
    args = msgspec.structs.replace(args, auth_method=name, datacenter=request.datacenter)
    return await request.call("ACL.LoginHoldSet", args)
