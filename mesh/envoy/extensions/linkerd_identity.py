"""The extension lictor/linkerd-identity: the header in which Linkerd tells a service who is calling."""

import json
import re

from envoy.extensions.filters.http.lua.v3 import lua_pb2

from mesh.envoy.extensions.filters import add_http_filter, position_at
from mesh.envoy.messages import Message, named_config
from mesh.extensions.own import LinkerdIdentity
from mesh.naming import ACCOUNT_DOMAIN, account_uri, uri_pattern

_SCRIPT = """\
function envoy_on_request(request)
  request:headers():remove("l5d-client-id")
  local tls = request:streamInfo():downstreamSslConnection()
  local uris = tls and tls:uriSanPeerCertificate() or {}
  if #uris == 2 and uris[1]:find(%s, 1, true) == 1 then
    local namespace, account = uris[2]:match("^%s$")
    if account then
      request:headers():add("l5d-client-id", account .. "." .. namespace .. ".serviceaccount.identity.linkerd.%s")
    end
  end
end
"""
_ACCOUNT = re.sub(r"[.-]", r"%\g<0>", account_uri("([^/]+)", "([^/]+)"))
"""A pattern of Lua."""


def add_identity_header(listener: Message, arguments: LinkerdIdentity) -> None:
    """Replace the header before any other filter reads it. A peer's accounts are not this cluster's, and get none."""
    script = _SCRIPT % (json.dumps(uri_pattern(f"{arguments.trust_domain}/")), _ACCOUNT, ACCOUNT_DOMAIN)
    config = lua_pb2.Lua(default_source_code={"inline_string": script})
    add_http_filter(listener, named_config("lictor.linkerd_identity", config), position_at("First", ""))
