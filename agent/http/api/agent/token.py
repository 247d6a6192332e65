"""/v1/agent/token: the tokens that the agent itself uses."""

from agent.http.api.acl.routes import acl_route
from agent.http.descriptions import Operation
from agent.http.routing import SMALL_BODY, ApiRequest, ApiResponse, HttpError
from agent.security.tokens import TOKEN_KINDS
from model.codec.wire import Wire


class AgentToken(Wire, frozen=True):
    """The body: the secret of a token, "" to use none."""

    token: str = ""


@acl_route(
    "PUT",
    "/v1/agent/token/",
    Operation("{kind}", body=AgentToken, statuses={404: "Unknown type of token."}),
    prefix=True,
)
async def set_token(request: ApiRequest) -> ApiResponse:
    """Set a token that the agent uses: default, agent, agent_recovery, replication …"""
    agent = request.agent
    (await request.authorizer()).require("agent", "write", agent.config.node_name)
    body = await request.body(AgentToken, limit=SMALL_BODY)
    kind = TOKEN_KINDS.get(request.rest)
    if kind is None:
        raise HttpError(404, f'Token "{request.rest}" is unknown')
    await agent.tokens.set(kind, body.token)
    return ApiResponse()
