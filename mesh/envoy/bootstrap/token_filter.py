"""The filter with which a running Envoy changes its token; see `docs/decisions/token-renewal.md`."""

from typing import Any, NamedTuple

MAX_TOKEN_BYTES = 4096
"""The most that the filter reads of the token's file."""


class TokenChannel(NamedTuple):
    """The file descriptors that Envoy inherits."""

    token_file: int
    """Its first line is the token for the next xDS stream."""
    refusals: int
    """A non-blocking pipe, which gets a newline for each xDS stream that the agent refuses."""


# Lua's own `io` would open the pipe anew, in blocking mode. Other calls on the cluster have other credentials.
# Waiting for trailers holds back no messages.
# When Envoy stops, it closes the main thread's Lua state and then crashes on the filter of its xDS stream. By then its
# workers have ended, so the finalizer of that state gives the access logs a moment, and exits.
# Only an orderly shutdown gets there, and Envoy's own exit code for that is 0.
_SCRIPT = """
local has_ffi, ffi = pcall(require, "ffi")
if has_ffi then
  ffi.cdef("long pread(int, void *, size_t, long); long write(int, const void *, size_t);")
  ffi.cdef("int usleep(unsigned); void _exit(int);")
end
local function exit() ffi.C.usleep(100000) ffi.C._exit(0) end
function envoy_on_request(request)
  if not has_ffi or not request:headers():get(":path"):find("/envoy.service.discovery.", 1, true) then return end
  exit_guard = exit_guard or ffi.gc(ffi.new("char[1]"), exit)
  request:streamInfo():dynamicMetadata():set("lictor", "is_xds", true)
  local buffer = ffi.new("char[?]", %(size)d)
  local length = tonumber(ffi.C.pread(%(token_file)d, buffer, %(size)d, 0))
  local token = ffi.string(buffer, math.max(length, 0)):match("^([^%%c]+)\\n")
  if token then request:headers():replace("x-consul-token", token) end
end
function envoy_on_response(response)
  if not response:streamInfo():dynamicMetadata():get("lictor") then return end
  local status = response:headers():get("grpc-status")
  if not status then
    local trailers = response:trailers()
    status = trailers and trailers:get("grpc-status")
  end
  if status == "16" or status == "7" then ffi.C.write(%(refusals)d, "\\n", 1) end
end
"""
_TYPE = "type.googleapis.com/envoy.extensions.filters.http."


def compose_filters(channel: TokenChannel) -> list[dict[str, Any]]:
    """Return the upstream HTTP filters of the agent's cluster."""
    script = _SCRIPT % {"size": MAX_TOKEN_BYTES, **channel._asdict()}
    lua = {"@type": f"{_TYPE}lua.v3.Lua", "default_source_code": {"inline_string": script}}
    codec = {"@type": f"{_TYPE}upstream_codec.v3.UpstreamCodec"}
    return [
        {"name": "envoy.filters.http.lua", "typed_config": lua},
        {"name": "envoy.filters.http.upstream_codec", "typed_config": codec},
    ]
