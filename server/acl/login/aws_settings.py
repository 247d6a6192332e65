"""The `Config` of an auth method of type `aws-iam`: the AWS roles and users that may log in.

Source: the public documentation of Consul's AWS IAM auth method; the text about `BoundIAMPrincipalARNs` as recorded.
"""

from typing import Annotated, Any, NamedTuple

from model.codec.wire import Name, Wire
from model.go.weak_decode import WeakError, decode_settings
from server.acl.login.errors import InvalidSettings
from server.acl.login.http_request import find_url_problem
from server.acl.login.identity import AwsFields, Shape

AWS_IAM = "aws-iam"
MAX_RETRIES = 5
"""Maximum retries, regardless of the settings: a login must end."""
WILDCARD = "*"


class AwsConfig(Wire, frozen=True):
    """The settings as they are written."""

    bound_arns: Annotated[list[str] | None, Name("BoundIAMPrincipalARNs")] = None
    enable_details: Annotated[bool, Name("EnableIAMEntityDetails")] = False
    entity_tags: Annotated[list[str] | None, Name("IAMEntityTags")] = None
    server_id: Annotated[str, Name("ServerIDHeaderValue")] = ""
    max_retries: int = 0
    iam_endpoint: Annotated[str, Name("IAMEndpoint")] = ""
    sts_endpoint: Annotated[str, Name("STSEndpoint")] = ""
    allowed_headers: Annotated[list[str] | None, Name("AllowedSTSHeaderValues")] = None


class AwsSettings(NamedTuple):
    """The validated settings, with header names in lower case."""

    arns: tuple[str, ...]
    details: bool
    tags: tuple[str, ...]
    server_id: str
    retries: int
    iam_endpoint: str
    sts_endpoint: str
    allowed_headers: frozenset[str]

    @property
    def shape(self) -> Shape:
        """The shape of its identities."""
        variables = ["entity_name", "entity_id", "account_id"]
        if self.details:
            variables += ["entity_path", *(f"entity_tags.{tag}" for tag in self.tags)]
        return Shape(AwsFields, frozenset(variables))


def read_settings(config: dict[str, Any] | None) -> AwsSettings:
    """Read and check the settings of an auth method. Raises InvalidSettings."""
    try:
        config_fields = decode_settings(AwsConfig, config)
    except WeakError as error:
        raise InvalidSettings(f"error decoding config: {error}") from None
    if not config_fields.bound_arns:
        raise InvalidSettings("BoundIAMPrincipalARNs is required and must have at least 1 entry")
    for arn in config_fields.bound_arns:
        _check_arn(arn, config_fields.enable_details)
    if config_fields.entity_tags and not config_fields.enable_details:
        raise InvalidSettings("Must set EnableIAMEntityDetails=true to use IAMEntityTags")
    for setting, url in (("STSEndpoint", config_fields.sts_endpoint), ("IAMEndpoint", config_fields.iam_endpoint)):
        message = find_url_problem(url) if url else ""
        if message:
            raise InvalidSettings(f"{setting} is invalid: {message}")
    return AwsSettings(
        arns=tuple(config_fields.bound_arns),
        details=config_fields.enable_details,
        tags=tuple(config_fields.entity_tags or ()),
        server_id=config_fields.server_id,
        retries=max(0, min(config_fields.max_retries, MAX_RETRIES)),
        iam_endpoint=config_fields.iam_endpoint,
        sts_endpoint=config_fields.sts_endpoint,
        allowed_headers=frozenset(name.lower() for name in config_fields.allowed_headers or ()),
    )


def _check_arn(arn: str, details: bool) -> None:
    """Check the form of an ARN. One that can match no role or user is valid: it must not stop the logins of others."""
    problem = f"BoundIAMPrincipalARNs: {arn!r} "
    parts = arn.split(":", 5)
    if len(parts) != 6 or parts[0] != "arn" or parts[2] not in ("iam", "sts"):
        raise InvalidSettings(f"{problem}is not the ARN of an IAM role or user")
    if WILDCARD in arn:
        if not details:
            raise InvalidSettings("Must set EnableIAMEntityDetails=true to use wildcards in BoundIAMPrincipalARNs")
        if arn.count(WILDCARD) > 1 or not arn.endswith(WILDCARD):
            raise InvalidSettings(f"{problem}may have one wildcard, at its end")
