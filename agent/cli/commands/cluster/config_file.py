"""The text of `cluster.hcl`. Pure."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from agent.config.settings import Ports
from agent.config.shared_settings import SHARED_PORTS
from model.generations import Generation
from model.structs.cluster import SharedSettings

CENTURY = "876000h"
SHARED_FILES = ("segments.hcl", "ports.hcl")
SHARED_HEADER = "# Written by `lictor cluster`, as the other servers have it. You can edit or replace this file.\n"


class Settings(NamedTuple):
    """What differs between the files of hosts. `primary_servers` and the secret are for a secondary's servers."""

    node: str
    address: str
    is_server: bool
    datacenter: str
    gossip_key: str
    agent_secret: str
    domain: str = "consul"
    servers: tuple[str, ...] = ()
    segment: str = ""
    has_gossip: bool = True
    server_port: int = Ports().server
    advertise_addr: str = ""
    primary_datacenter: str = ""
    primary_servers: tuple[str, ...] = ()
    replication_secret: str = ""
    shared: SharedSettings = SharedSettings()
    generations: Mapping[str, Generation] = {}

    @property
    def is_secondary(self) -> bool:
        return self.primary_datacenter not in ("", self.datacenter)


def compose_file(settings: Settings, data_dir: Path, ca_file: Path, ca_key_file: Path) -> str:
    """Return the configuration of a new host."""
    paths = {"data_dir": data_dir, "ca_file": ca_file, "ca_key_file": ca_key_file}
    values = {name: _quote(value) for name, value in {**paths, **settings._asdict(), "century": CENTURY}.items()}
    optional = f"advertise_addr = {values['advertise_addr']}\n" if settings.advertise_addr else ""
    optional += f"segment    = {values['segment']}\n" if settings.segment else ""
    values["pool"] = _GOSSIP.format(**values) if settings.has_gossip else _NO_GOSSIP
    values["metrics"] = "8504" if settings.has_gossip else "-1"
    text = _COMMON + (_SERVER if settings.is_server else _CLIENT)
    if settings.is_secondary:
        optional += f"primary_datacenter = {values['primary_datacenter']}\n"
        text += _SECONDARY_SERVER if settings.is_server else ""
    return text.format(**values, optional=optional)


def compose_shared_files(shared: SharedSettings, own_values: Mapping[str, Any]) -> dict[str, str]:
    """Return the `SHARED_FILES` by name, for what the other files of a new server, with `own_values`, do not set."""
    files = {}
    if shared.segments and not own_values.get("segments"):
        lines = (f"  {{ name = {_quote(name)}, port = {port} }},\n" for name, port in shared.segments.items())
        files["segments.hcl"] = f"{SHARED_HEADER}segments = [\n{''.join(lines)}]\n"
    names = [name for name in SHARED_PORTS if name in (shared.ports or ()) and name not in own_values.get("ports", ())]
    if shared.ports and names:
        lines = (f"  {name} = {shared.ports[name]}\n" for name in names)
        files["ports.hcl"] = f"{SHARED_HEADER}ports {{\n{''.join(lines)}}}\n"
    return files


def change_file(text: str, values: Mapping[str, object]) -> str:
    """Return a configuration with other values for top-level keys. The port for peers follows `bind_addr`."""
    for key, value in values.items():
        line = re.search(rf"^({key}\s*=\s*)(\[[^\"\]]*(?:\"[^\"]*\"[^\"\]]*)*]|\"[^\"]*\")", text, re.MULTILINE)
        if line is None:
            text += f"\n{key} = {_quote(value)}\n"
            continue
        text = text[: line.start(2)] + _quote(value) + text[line.end(2) :]
        if key == "bind_addr":
            text = text.replace(f"grpc_tls = {line[2]}", f"grpc_tls = {_quote(value)}")
    return text


def _quote(value: object) -> str:
    return json.dumps(value, default=str, ensure_ascii=False)


_GOSSIP = """\
# The first gossip key; the agent keeps the current ones in its data directory.
encrypt = {gossip_key}"""
_NO_GOSSIP = """\
# This agent opens no port to other hosts, and keeps one connection to a server.
gossip = false"""
_COMMON = """\
# Written by `lictor cluster`, which later changes only the addresses and the gossip key. It contains secrets.
# You can edit it, or add settings in other files of this directory.

node_name  = {node}
datacenter = {datacenter}
domain     = {domain}
server     = {is_server}
data_dir   = {data_dir}
bind_addr  = {address}
{optional}
retry_join       = {servers}
remember_servers = true

{pool}

acl {{
  enabled        = true
  default_policy = "deny"
  tokens {{
    agent = {agent_secret}
    dns   = {agent_secret}
  }}
}}

ui_config {{
  enabled = true
}}

"""
_SERVER = """\
# HTTP, gRPC and DNS listen on 127.0.0.1 only. Prometheus reads `metrics` with a token.
ports {{
  grpc    = 8502
  metrics = 8504
}}

# Peers connect to port 8503, with TLS.
addresses {{
  grpc_tls = {address}
}}

# The server issues its own certificate, and those of the clients.
tls {{
  internal_rpc {{
    ca_file                = {ca_file}
    ca_key_file            = {ca_key_file}
    verify_incoming        = true
    verify_outgoing        = true
    verify_server_hostname = true
  }}
}}
auto_encrypt {{
  allow_tls = true
}}

connect {{
  enabled = true
  ca_config {{
    root_cert_ttl = {century}
  }}
}}

# The cluster starts again however long it was off.
server_rejoin_age_max = {century}
"""
_CLIENT = """\
# HTTP, gRPC and DNS listen on 127.0.0.1 only. Prometheus reads `metrics` with a token.
# `server` is the port of the servers.
ports {{
  grpc    = 8502
  metrics = {metrics}
  server  = {server_port}
}}

# The agent gets its certificate from the servers.
tls {{
  internal_rpc {{
    ca_file                = {ca_file}
    verify_incoming        = true
    verify_outgoing        = true
    verify_server_hostname = true
  }}
}}
auto_encrypt {{
  tls = true
}}
"""
_SECONDARY_SERVER = """
# Tokens, intentions and the mesh's root come from the primary datacenter.
retry_join_wan = {primary_servers}
acl {{
  enable_token_replication = true
  tokens {{
    replication = {replication_secret}
  }}
}}
"""
