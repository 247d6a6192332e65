"""/v1/acl/templated-policy…: policies generated from a template and its variables."""

from typing import Any

from agent.http.api.acl.routes import acl_route, not_found, require_acl_read
from agent.http.descriptions import DC, Operation
from agent.http.routing import SMALL_BODY, ApiRequest, HttpError
from model.acl.templates import TEMPLATES, Template, check_namespace, check_variable, templated_policy
from model.errors import RpcError
from model.structs.acl import ACLPolicy, ACLTemplatedPolicy, ACLTemplatedPolicyVariables

SHOWN = {"TemplateName": str, "Schema": str, "Template": str, "Description": str}
NO_TEMPLATE = {404: "There is no such templated policy."}


def _template_row(template: Template) -> dict[str, str]:
    return {
        "TemplateName": template.name,
        "Schema": template.schema,
        "Template": template.rules,
        "Description": template.description,
    }


@acl_route("GET", "/v1/acl/templated-policies", Operation(query=(DC,), answer=dict[str, Any]))
async def templated_policies(request: ApiRequest) -> Any:
    """All templated policies by name."""
    await require_acl_read(request)
    return {name: _template_row(TEMPLATES[name]) for name in sorted(TEMPLATES)}


def _find_template(request: ApiRequest) -> Template:
    request.require_rest("templated policy Name")
    template = TEMPLATES.get(request.rest)
    if template is None:
        raise not_found("templated policy")
    return template


@acl_route(
    "GET",
    "/v1/acl/templated-policy/name/",
    Operation("{name}", query=(DC,), answer=SHOWN, statuses=NO_TEMPLATE),
    prefix=True,
)
async def read_template(request: ApiRequest) -> Any:
    """A templated policy: its rules, and the JSON schema of its variables."""
    await require_acl_read(request)
    return _template_row(_find_template(request))


@acl_route(
    "POST",
    "/v1/acl/templated-policy/preview/",
    Operation("{name}", query=(DC,), body=ACLTemplatedPolicyVariables, answer=ACLPolicy, statuses=NO_TEMPLATE),
    prefix=True,
)
async def preview(request: ApiRequest) -> Any:
    """The policy that a template generates from the given variables; nothing is written."""
    namespace = await require_acl_read(request)
    template = _find_template(request)
    prefix = "Failed to decode request body: "
    variables = await request.body(ACLTemplatedPolicyVariables, prefix, may_be_empty=True, limit=SMALL_BODY)
    try:
        check_variable(template, variables.name, "Name")
        check_namespace(template, namespace, "Templated policy")
    except RpcError as error:
        raise HttpError(400, error.text) from None
    given = ACLTemplatedPolicy(template_name=template.name, template_variables=variables)
    return templated_policy(given, namespace, request.agent.namespaces.enabled)
