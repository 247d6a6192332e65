"""Reads Linkerd's Servers and what refers to them: routes, authentications and authorizations.

They are only recorded here; `servers` composes one workload policy for each Server. An applied document that is invalid
counts as one that allows nothing.
"""

from collections.abc import Callable, Sequence

from mesh.documents.definitions import Clients, LinkerdServer, LinkerdSettings
from mesh.documents.document import DENIES_MORE, Document, DocumentRefused, Fields
from mesh.documents.draft import Draft
from mesh.documents.linkerd import clients
from mesh.documents.linkerd.clients import ANYONE, DEFAULT_POLICIES
from mesh.documents.linkerd.server_routes import read_matches
from mesh.documents.policies.scope import select_labels, select_namespace
from mesh.documents.selectors import check_policy, read_selector
from model.structs.workload_policy import (
    PolicyAuthorization,
    WorkloadPolicyConfigEntry,
)

GROUP = "policy.linkerd.io"
SERVER = "Server"
PROTOCOLS = {"unknown": "", "HTTP/1": "http", "HTTP/2": "http2", "gRPC": "grpc", "opaque": "tcp", "TLS": "tcp"}
_ROUTES = ("HTTPRoute", "GRPCRoute")
_AUTHENTICATIONS = ("MeshTLSAuthentication", "NetworkAuthentication")
_Translator = Callable[[Document, Draft], None]


def _restricting(translate: _Translator, effect: str) -> _Translator:
    """Return a translator for which an invalid applied document has an `effect`, instead of keeping its old version."""

    def translate_or_deny(document: Document, draft: Draft) -> None:
        document.mark_restricting()
        try:
            translate(document, draft)
        except DocumentRefused as refusal:
            document.deny_instead(refusal, effect)

    return translate_or_deny


def _translate_server(document: Document, draft: Draft) -> None:
    """Record a Server. Whatever is not read when it turns out to be invalid stays at its widest."""
    server = LinkerdServer(document, select_namespace(document)._replace(gateways=()))
    if document.is_applied:
        draft.definitions.servers[document.reference[2:]] = server
    spec = document.spec()
    if spec.raw("externalWorkloadSelector") is not None and "podSelector" not in spec:
        document.note("spec.externalWorkloadSelector", "has no counterpart: select hosts with a workload-policy")
        draft.definitions.servers.pop(document.reference[2:], None)
        spec.ignore()
        return
    selector = spec.object("podSelector")
    if selector is None:
        raise spec.refuse("podSelector", "is required")
    server.labels, server.expressions = read_selector(selector)
    server.scope = select_labels(document, server.labels, server.expressions)._replace(gateways=())
    port = str(spec.raw("port") or "")
    check_policy(spec, "port", WorkloadPolicyConfigEntry(PolicyAuthorization("allow", ports=[port]), name="a"))
    server.port = port
    protocol, access = spec.string("proxyProtocol", "unknown"), spec.string("accessPolicy", "deny")
    if protocol not in PROTOCOLS:
        raise spec.refuse("proxyProtocol", f"must be one of {', '.join(PROTOCOLS)}")
    if access not in DEFAULT_POLICIES:
        raise spec.refuse("accessPolicy", f"must be one of {', '.join(DEFAULT_POLICIES)}")
    document.reject_unknown()
    server.protocol, server.access_policy, server.is_closed = PROTOCOLS[protocol], access, False
    draft.definitions.servers[document.reference[2:]] = server
    if document.names.in_kubernetes and not server.scope.services:
        document.note("spec.podSelector", "has no effect: no Pod in the mesh has these labels")


def _find_server(draft: Draft, reference: Fields) -> list[LinkerdServer]:
    """Return the Server that a reference names, if there is one."""
    name, document = reference.required("name"), reference.document
    server = draft.definitions.servers.get((document.reference.namespace, name))
    if server is None:
        document.note(reference.path_of("name"), f"is {name!r}, and has no effect until there is such a Server")
    return [] if server is None else [server]


def _list_servers(draft: Draft, namespace: str) -> list[LinkerdServer]:
    return [server for (own, _), server in draft.definitions.servers.items() if own == namespace]


def with_server_parents(translate: _Translator) -> _Translator:
    """Return a translator of routes that takes their Server parents, and leaves any others to `translate`."""

    def translate_route(document: Document, draft: Draft) -> None:
        spec = document.fields.peek("spec")
        listed = spec.get("parentRefs") if isinstance(spec, dict) else None
        parents = listed if isinstance(listed, list) else []
        others = [item for item in parents if not (isinstance(item, dict) and item.get("kind") == SERVER)]
        if len(others) < len(parents):
            own = Fields({**spec, "parentRefs": [item for item in parents if item not in others]}, "spec", document)
            document.fields = Fields({"spec": {**spec, "parentRefs": others}} if others else {}, "", document)
            _add_route(document, draft, own if others else document.fields.attach(own))
        if others or not parents:
            translate(document, draft)

    return translate_route


def _add_route(document: Document, draft: Draft, spec: Fields) -> None:
    document.mark_restricting()
    servers: list[LinkerdServer] = []
    try:
        for parent in spec.objects("parentRefs"):
            parent.ignore("group", "kind")
            if parent.string("namespace", document.reference.namespace) != document.reference.namespace:
                raise parent.refuse("namespace", "must be the route's own")
            servers += _find_server(draft, parent)
        matches = read_matches(spec, document.reference.kind == "GRPCRoute")
        document.reject_unknown()
    except DocumentRefused as refusal:  # Its requests would otherwise belong to another route.
        document.deny_instead(refusal, "its Servers allow nothing")
        matches = None
    draft.definitions.server_routes[document.reference[1:]] = document, servers
    for server in servers:
        server.routes[document] = matches or []
        server.is_closed |= matches is None


def _translate_authentication(document: Document, draft: Draft) -> None:
    authentications, key = draft.definitions.authentications, document.reference[1:]
    if document.is_applied:
        authentications[key] = document, []
    spec = document.spec()
    if document.reference.kind == "NetworkAuthentication":
        matching = clients.read_networks(spec)
    else:
        accounts = map(clients.read_account, spec.objects("identityRefs"))
        matching = clients.with_principals([*clients.read_identities(spec, draft.definitions.linkerd), *accounts])
    document.reject_unknown()
    authentications[key] = document, matching


def _translate_authorization_policy(document: Document, draft: Draft) -> None:
    spec, namespace = document.spec(), document.reference.namespace
    target = spec.object("targetRef")
    if target is None or "requiredAuthenticationRefs" not in spec:
        raise spec.refuse("targetRef" if target is None else "requiredAuthenticationRefs", "is required")
    servers, route = _read_target(draft, target)
    matching, related = ANYONE, [document]
    references = spec.objects("requiredAuthenticationRefs")
    if len(references) > len(_AUTHENTICATIONS):
        raise spec.refuse("requiredAuthenticationRefs", "may have one reference to identities, and one to networks")
    for reference in references:
        if reference.peek("kind") not in _AUTHENTICATIONS:
            matching = clients.intersect(matching, clients.with_principals([clients.read_account(reference)]))
            continue
        reference.ignore("group")
        key = reference.string("kind"), reference.string("namespace", namespace), reference.required("name")
        if key not in draft.definitions.authentications:
            reason = f"is {key[2]!r}, and there is no such {key[0]}, so the policy allows nothing"
            document.note(reference.path_of("name"), reason, DENIES_MORE)
        origin, authenticated = draft.definitions.authentications.get(key, (document, []))
        matching = clients.intersect(matching, authenticated)
        related += [origin] if origin.reference.namespace == namespace else []
    document.reject_unknown()
    for server in servers:
        server.grants.append((related, matching, route))


def _read_target(draft: Draft, target: Fields) -> tuple[Sequence[LinkerdServer], Document | None]:
    """Return the Servers of an AuthorizationPolicy, and the route that it is limited to."""
    document, kind = target.document, target.required("kind")
    namespace = document.reference.namespace
    target.ignore("group")
    if kind == SERVER:
        return _find_server(draft, target), None
    name = target.required("name")
    if kind == "Namespace":
        if name != namespace:
            raise target.refuse("name", "must be the policy's own namespace")
        if not (servers := _list_servers(draft, namespace)):
            document.note(target.path, "has no effect until the namespace has a Server")
        return servers, None
    if kind not in _ROUTES:
        raise target.refuse("kind", f"must be Server, Namespace, {' or '.join(_ROUTES)}")
    route, servers = draft.definitions.server_routes.get((kind, namespace, name), (None, []))
    if not servers:
        document.note(target.path_of("name"), f"is {name!r}, and has no effect until a Server has such a route")
    return servers, route


def _translate_server_authorization(document: Document, draft: Draft) -> None:
    spec = document.spec()
    target, client = spec.object("server"), spec.object("client")
    if target is None or client is None:
        raise spec.refuse("server" if target is None else "client", "is required")
    if (selector := target.object("selector")) is None:
        servers = _find_server(draft, target)
    else:
        wanted, candidates = read_selector(selector), _list_servers(draft, document.reference.namespace)
        servers = [server for server in candidates if wanted.matches(server.document.labels)]
        if not servers:
            document.note(selector.path, "has no effect until a Server has these labels")
    settings = draft.definitions.linkerd
    networks = clients.read_networks(client) or ([[settings.networks]] if settings.networks else ANYONE)
    matching = clients.intersect(networks, _read_client(client, settings))
    document.reject_unknown()
    for server in servers:
        server.grants.append(([document], matching, None))


def _read_client(client: Fields, settings: LinkerdSettings) -> Clients:
    is_unauthenticated, mesh = client.flag("unauthenticated"), client.object("meshTLS")
    if is_unauthenticated:
        client.ignore()
        return ANYONE
    if mesh is None:
        raise client.refuse("meshTLS", "is required, unless unauthenticated is true")
    principals = [*clients.read_identities(mesh, settings), *map(clients.read_account, mesh.objects("serviceAccounts"))]
    return clients.with_principals(["*"] if mesh.flag("unauthenticatedTLS") else principals)


SERVER_KINDS = {(GROUP, SERVER): _restricting(_translate_server, "it allows nothing")}
"""They come before routes, and the others after them."""
KINDS = {
    **{(GROUP, kind): _restricting(_translate_authentication, "it matches no client") for kind in _AUTHENTICATIONS},
    (GROUP, "AuthorizationPolicy"): _restricting(_translate_authorization_policy, "it allows nothing"),
    (GROUP, "ServerAuthorization"): _restricting(_translate_server_authorization, "it allows nothing"),
}
