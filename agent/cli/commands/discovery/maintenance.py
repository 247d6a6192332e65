"""`maint`: turns maintenance mode of the node or a service on and off."""

from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail, print_json
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from model.go.text import go_quote
from model.namespaces import ANY_NAMESPACE


def maint(flags: Flags) -> int:
    """Enable, disable or show maintenance."""
    enable, disable = flags["enable"], flags["disable"]
    if enable and disable:
        return fail("Only one of -enable or -disable may be provided")
    if flags["reason"] and not enable:
        return fail("Reason may only be provided with -enable")
    if flags["service"] and not (enable or disable):
        return fail("Service requires either -enable or -disable")
    if flags["format"] == "json" and (enable or disable):
        return fail("-format=json is only for the list, without -enable or -disable")
    api = create_client(flags)
    if not enable and not disable:
        return _print_maintenance(api, flags["format"] == "json")
    params = {"enable": "true" if enable else "false", "reason": flags["reason"]}
    word = "enabled" if enable else "disabled"
    if flags["service"]:
        api.call("PUT", f"/v1/agent/service/maintenance/{flags['service']}", params)
        print(f"Service maintenance is now {word} for {go_quote(flags['service'])}")
    else:
        api.call("PUT", "/v1/agent/maintenance", params)
        print(f"Node maintenance is now {word}")
    return 0


def _print_maintenance(api: ApiClient, is_json: bool) -> int:
    checks = api.get("/v1/agent/checks")
    if is_json:
        prefixes = ("_node_maintenance", "_service_maintenance:")
        return print_json([check for check in checks.values() if check["CheckID"].startswith(prefixes)])
    node = api.get("/v1/agent/self")["Config"]["NodeName"]
    for check in checks.values():
        if check["CheckID"] == "_node_maintenance":
            print(f"Node:\n  Name:   {node}\n  Reason: {printable(check['Notes'])}\n")
    for check in checks.values():
        if check["CheckID"].startswith("_service_maintenance:"):
            prefix = f"{check['Namespace']}/" if api.namespace == ANY_NAMESPACE else ""
            print(
                f"Service:\n  ID:     {prefix}{printable(check['ServiceID'])}\n  Reason: {printable(check['Notes'])}\n"
            )
    return 0
