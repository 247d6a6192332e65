"""Tokens with the identity of one service and nothing else: an Envoy's admin interface shows its token."""

import contextlib
import os
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from agent.cli.client import create_client, find_token_file, read_token_file
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError


def is_stored_token(flags: Flags, api: ApiClient) -> bool:
    """Return whether the client has the operator's stored token, rather than one from flags or environment."""
    in_environment = os.environ.get("CONSUL_HTTP_TOKEN") or os.environ.get("CONSUL_HTTP_TOKEN_FILE")
    return bool(api.token) and not (flags["token"] or flags["token-file"] or in_environment)


class TokenUse(NamedTuple):
    """What a proxy's token is for. `service` is "" for the Envoy of a whole host."""

    service: str = ""
    namespace: str = ""
    is_obtained: bool = False
    """Whether the token came from `obtain_service_token`."""


def find_token_source(flags: Flags, use: TokenUse) -> Callable[[str], str] | None:
    """Return a function from a proxy's refused token to its next one; None if the token cannot change.

    The function raises CommandError, ApiError.
    """
    if use.is_obtained:
        return lambda refused: obtain_service_token(create_client(flags), use.service, use.namespace, refused)
    if os.path.isfile(find_token_file(flags.values)):  # A pipe can be read only once.
        return partial(_read_next_token, flags, use)
    return None


def _read_next_token(flags: Flags, use: TokenUse, refused: str) -> str:
    """Return the token in the file, if it works. Raises CommandError, ApiError.

    The agent recognizes a refused proxy by its last valid token. With another, its ports could not be closed.
    """
    token = read_token_file(find_token_file(flags.values))
    if not token:  # The client would turn to the token in the environment, which may have more rights.
        raise CommandError("the token file is empty")
    api = create_client(flags).with_token(token)
    if api.token == refused:
        return refused
    permission = {"Resource": "service", "Segment": use.service, "Access": "write"}
    if use.namespace:
        permission["Namespace"] = use.namespace
    (answer,) = api.within("").call("POST", "/v1/internal/acl/authorize", body=[permission])
    if use.service and not answer["Allow"]:
        raise CommandError(f"the token in the file lacks service:write on {use.service}")
    return api.token


def obtain_service_token(api: ApiClient, service: str, namespace: str, previous: str = "") -> str:
    """Return the secret of a token for this service alone; "" if ACLs are off. Raises CommandError, ApiError.

    It is the `previous` one or the caller's if that qualifies, or else this host's token for the service, which is
    created on first use. `namespace` is the service's, as the agent shows it.
    """
    if api.within("").request("GET", "/v1/acl/token/self").status == 401:
        return ""
    for secret in filter(None, (previous, api.token)):
        if _is_only_for(_read_token(api.with_token(secret)), service, namespace):
            return secret
    if namespace in ("", "default"):
        with contextlib.suppress(ApiError):  # Only hosts of `lictor cluster` have such tokens.
            return str(api.within("").put(f"/v1/cluster/sidecar-token/{service}")["SecretID"])
    api, description = api.within(namespace), f"Sidecar of {service} on {socket.gethostname()}"
    try:
        for token in api.get("/v1/acl/tokens", servicename=service) or ():
            is_ours = token["Description"] == description and _is_only_for(token, service, namespace)
            if (
                is_ours
                and _read_token(api.with_token(token.get("SecretID", ""))).get("AccessorID") == token["AccessorID"]
            ):
                return str(token["SecretID"])
        body = {"Description": description, "ServiceIdentities": [{"ServiceName": service}]}
        return str(api.put("/v1/acl/token", body)["SecretID"])
    except ApiError as error:
        if error.status != 403:
            raise
        scope = f" -namespace={namespace}" if namespace else ""
        raise CommandError(
            f"The sidecar needs a token that has only the identity of {service} and does not expire. This token is not "
            "one, and may not create one (acl:write). Have one created, and pass its secret with -token-file:\n"
            f"  lictor acl token create{scope} -service-identity={service}"
        ) from None


def _read_token(api: ApiClient) -> dict[str, Any]:
    """Return the client's token; {} if it does not exist."""
    try:
        return dict(api.within("").get("/v1/acl/token/self"))
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return {}


def _is_only_for(token: dict[str, Any], service: str, namespace: str) -> bool:
    if any(token.get(field) for field in ("Policies", "Roles", "NodeIdentities", "ExpirationTime")):
        return False
    grants = {("builtin/service", identity["ServiceName"]) for identity in token.get("ServiceIdentities") or ()}
    grants |= {
        (policy["TemplateName"], (policy.get("TemplateVariables") or {}).get("Name"))
        for policy in token.get("TemplatedPolicies") or ()
    }
    return grants == {("builtin/service", service)} and (token.get("Namespace") or "default") == (
        namespace or "default"
    )
