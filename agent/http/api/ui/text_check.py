"""/v1/internal/ui/text-check: validates and parses a text that is being edited."""

from collections.abc import Callable
from typing import Any

from agent.http.descriptions import Operation, Param
from agent.http.routing import SMALL_BODY, ApiRequest, HttpError, route
from model.codec.wire import Wire
from model.errors import PermissionDenied
from model.parsers.config_json import HclError, parse_json_text
from model.parsers.hcl import parse_hcl
from model.parsers.yaml_text import YamlError, parse_yaml

PARSERS: dict[str, Callable[[str], Any]] = {
    "hcl": parse_hcl,
    "json": parse_json_text,
    "yaml": lambda text: [document.value for document in parse_yaml(text)],
}


class Text(Wire, frozen=True):
    """The text to validate."""

    text: str = ""


@route(
    "POST",
    "/v1/internal/ui/text-check",
    Operation(
        query=(
            Param("language", "The language of the text.", required=True, choice=tuple(PARSERS)),
            Param("value", "Also return the parsed value; for YAML, a list of its documents.", "flag"),
        ),
        body=Text,
        answer={"Error": str, "Value": Any},
    ),
)
async def check_text(request: ApiRequest) -> Any:
    """Check the syntax of a text, and return the error and its line."""
    parse = PARSERS.get(request.param("language"))
    if parse is None:
        raise HttpError(400, f"language must be one of: {', '.join(PARSERS)}")
    _, authz = await request.scope()
    if not any(authz.allowed_some(kind, "write") for kind in ("key", "service")) and not authz.allowed("mesh", "write"):
        raise PermissionDenied("this requires permission to write keys or configuration entries")
    body = await request.body(Text, limit=SMALL_BODY)

    def check() -> dict[str, Any]:
        try:
            value = parse(body.text)
        except (HclError, YamlError) as error:
            return {"Error": str(error)}
        return {"Error": "", **({"Value": value} if request.has("value") else {})}

    return check
