"""Proves this machine's identity at AWS, Azure or Google to Vault. Blocking, so the session runs it in a thread.

Source: the API documentation of Vault's auth methods `aws`, `azure` and `gcp`.
"""

import time
from collections.abc import Mapping

from http_client.clouds import aws_account, azure_account, google_account
from http_client.clouds.errors import CloudError
from model.aws.regions import is_region, region_domain
from model.aws.signature import Credentials, CredentialScope, sign_request
from model.errors import RpcError
from server.certificate_authority.vault.settings import VaultSettings

Strings = Mapping[str, str]
JWT_LIFETIME = 600
"""Seconds for which a JWT that Google signs is valid; by default, Vault accepts 15 minutes."""
_AWS_VARIABLES = {
    "region": "AWS_REGION",
    "role_arn": "AWS_ROLE_ARN",
    "role_session_name": "AWS_ROLE_SESSION_NAME",
    "web_identity_token_file": "AWS_WEB_IDENTITY_TOKEN_FILE",
}
"""The parameters that take the place of environment variables."""


def fetch_proof(settings: VaultSettings, env: Strings) -> dict[str, str]:
    """Return the body of a login, whose parameters say where the credentials are. Raises RpcError."""
    method = settings.auth_method
    params = {name: str(value) for name, value in (method.params or {}).items() if value}
    try:
        if method.type == "aws":
            proof = _sign_for_aws(params, env)
        elif method.type == "azure":
            proof = _describe_azure_machine(params)
        else:
            proof = {"jwt": _request_google_jwt(params, settings.address, env)}
    except (CloudError, ValueError) as error:
        raise RpcError(f"cannot get the credentials of {method.type} for Vault: {error}") from None
    return {**proof, "role": params.get("role", "")}


def _require(params: Strings, name: str) -> str:
    if name not in params:
        raise CloudError(f"AuthMethod.Params needs {name}")
    return params[name]


def _sign_for_aws(params: Strings, env: Strings) -> dict[str, str]:
    env = {**env, **{variable: params[name] for name, variable in _AWS_VARIABLES.items() if name in params}}
    region = env.get("AWS_REGION") or env.get("AWS_DEFAULT_REGION") or "us-east-1"
    if not is_region(region):
        raise CloudError(f"invalid region {region!r}")
    url = "https://sts.amazonaws.com/" if region == "us-east-1" else f"https://sts.{region}.{region_domain(region)}/"
    headers = {"Content-Type": aws_account.FORM}
    if "header_value" in params:
        headers["X-Vault-Aws-Iam-Server-Id"] = params["header_value"]
    credentials, scope = _find_aws_credentials(params, env, url), CredentialScope("sts", region)
    timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    signed = sign_request(credentials, scope, "POST", url, headers, aws_account.CALLER_QUERY.encode(), timestamp)
    return aws_account.encode_caller_request(url, signed)


def _find_aws_credentials(params: Strings, env: Strings, sts: str) -> Credentials:
    if "access_key" in params or "secret_key" in params:
        keys = _require(params, "access_key"), _require(params, "secret_key"), params.get("session_token")
        return aws_account.validate_credentials(*keys)
    if "filename" in params and not env.get("AWS_ACCESS_KEY_ID"):
        # Only its keys count: a file that a caller names must not run a `credential_process`.
        files = {**env, "AWS_SHARED_CREDENTIALS_FILE": params["filename"]}
        profile = aws_account.load_profile(files, env.get("AWS_PROFILE") or params.get("profile", "default"))
        names = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
        return aws_account.validate_credentials(*map(profile.get, names))
    return aws_account.find_credentials({"AWS_PROFILE": params.get("profile", ""), **env}, sts)


def _describe_azure_machine(params: Strings) -> dict[str, str]:
    identity = {name: params[name] for name in ("object_id", "client_id") if name in params}
    token = azure_account.request_instance_token(_require(params, "resource"), identity)
    machine = azure_account.describe_instance()
    return {
        "jwt": token,
        "vm_name": str(machine.get("name", "")),
        "vmss_name": str(machine.get("vmScaleSetName", "")),
        "resource_group_name": str(machine.get("resourceGroupName", "")),
        "subscription_id": str(machine.get("subscriptionId", "")),
    }


def _request_google_jwt(params: Strings, vault_address: str, env: Strings) -> str:
    audience = f"vault/{_require(params, 'role')}"
    if params.get("type") == "gce":
        return google_account.request_instance_jwt(f"{vault_address}/{audience}", env)
    account = _require(params, "service_account_email")
    claims = {"aud": audience, "sub": account, "exp": int(time.time()) + JWT_LIFETIME}
    return google_account.sign_jwt(account, claims, env)
