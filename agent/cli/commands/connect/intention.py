"""`intention`."""

from pathlib import Path
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.connect.policy_notes import (
    format_names,
    name_deciding_policies,
    warn_of_decision,
    warn_of_policies,
)
from agent.cli.commands.traffic.dry_run import fetch_unused, report_dry_run
from agent.cli.commands.traffic.queries import print_notes
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail, format_columns, format_go_json, print_json, print_table
from agent.cli.style import paint_status
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.errors import go_text
from model.go.text import go_quote
from model.namespaces import DEFAULT_PARTITION, stored

_REMOTE_SOURCE = ("SourcePeer", "SourceSamenessGroup")


def _parse_pair(api: ApiClient, arguments: list[str]) -> tuple[str, str]:
    if len(arguments) != 2:
        raise CommandError("Error: command requires exactly two arguments: src and dst")
    return _parse_service(api, arguments[0]), _parse_service(api, arguments[1])


def _parse_service(api: ApiClient, text: str) -> str:
    """Return a source or destination without the default partition. Raises CommandError, ApiError."""
    *outer, name = text.split("/")
    namespace = outer.pop() if outer else ""
    if not name or outer not in ([], [""], [DEFAULT_PARTITION]):
        raise CommandError(
            f"Error: {text!r} is not a service: write SERVICE or NAMESPACE/SERVICE; partitions are not supported"
        )
    if stored(namespace):
        _require_namespaces(api, namespace, text)
    return _join(namespace, name)


def _require_namespaces(api: ApiClient, namespace: str, text: str) -> None:
    """Raise CommandError unless the cluster has namespaces; one without would take `shop/web` for `web`."""
    try:
        api.within(namespace).get("/v1/connect/intentions")
    except ApiError as error:
        if error.status != 400:
            raise
        raise CommandError(f"Error: {text!r} is not a service: {error}") from None


def _join(namespace: str, name: str) -> str:
    return f"{namespace}/{name}" if namespace else name


def _split(source: str, destination: str) -> dict[str, str]:
    """Return the fields of an intention that name its two sides."""
    fields = {}
    for side, text in (("Source", source), ("Destination", destination)):
        namespace, _, fields[f"{side}Name"] = text.rpartition("/")
        if namespace:
            fields[f"{side}NS"] = namespace
    return fields


def _format_side(intention: dict[str, Any], side: str) -> str:
    """Return the "Source" or the "Destination" of an intention, with its namespace unless that is `default`."""
    return _join(stored(intention.get(f"{side}NS") or ""), intention[f"{side}Name"])


def create(flags: Flags) -> int:
    """Create one intention, or those in files."""
    if flags["allow"] and flags["deny"]:
        return fail("Only one of -allow or -deny may be specified.")
    api = create_client(flags)
    if flags["file"]:
        bodies = [_with_action(_read_intention(name), name, flags) for name in flags.arguments]
    else:
        bodies = [{"Action": "deny" if flags["deny"] else "allow", **_split(*_parse_pair(api, flags.arguments))}]
        if flags["meta"]:
            bodies[0]["Meta"] = flags["meta"]
    bodies = [{**body, "Audit": True} for body in bodies] if flags["audit"] else bodies
    if flags["dry-run"]:
        return report_dry_run(api, flags, {"WriteIntentions": bodies})
    if any(body.get("Audit") for body in bodies):
        _require_audit_mode(api)
    for body in bodies:
        _write_intention(api, {"SourceType": "consul", **body}, flags["replace"])
    for body in bodies:
        if (body["Action"], body["DestinationName"]) == ("deny", "*") and body["SourceName"] != "*":
            _warn_of_overridden_denial(api, body)
        elif body["Action"] != "deny" and not body.get("Audit"):
            sides = (_format_side(body, side) for side in ("Source", "Destination"))
            warn_of_decision(api, *sides, admitting=bool(body.get("Permissions")), refusing=True)
    return 0


def _warn_of_overridden_denial(api: ApiClient, denial: dict[str, Any]) -> None:
    """Say on standard error which workload policies take precedence over a denial for all services."""
    scope = {"ns": denial["DestinationNS"]} if denial.get("DestinationNS") else {}
    try:
        policies = api.get("/v1/config/workload-policy", **scope) or ()
    except ApiError as error:
        if "invalid config entry kind" not in str(error):  # Consul and older agents have no policies.
            print_notes([f"Workload policies, which may take precedence, were not checked: {printable(str(error))}"])
        return
    rules = {policy["Name"]: policy.get("Authorization") or {} for policy in policies}
    names = [name for name, x in rules.items() if x.get("Action") == "allow" and x.get("Rules") and not x.get("DryRun")]
    if names:
        text = f"Workload policies may still let {denial['SourceName']} call their services: {format_names(names)}."
        print_notes([f"{printable(text)} Only a denial for exactly such a service overrides them."])


def _require_audit_mode(api: ApiClient) -> None:
    """Raise CommandError for an older agent, which would ignore the field, and so have the intention enforced."""
    schemas = (api.find("/v1/openapi.json") or {}).get("components", {}).get("schemas", {})
    if "Audit" not in schemas.get("Intention", {}).get("properties", {}):
        raise CommandError("Error: this agent does not support audit mode, and would enforce the intention: upgrade it")


def _format_action(intention: dict[str, Any], action: str) -> str:
    return f"{action} (audit)" if intention.get("Audit") else paint_status(action)


def _read_intention(name: str) -> dict[str, Any]:
    from model.codec.wire import fields_of
    from model.go.json import match_fields, parse_json
    from model.parsers.config_json import decode_text
    from model.structs.intentions import Intention

    try:
        body = parse_json(decode_text(Path(name).read_bytes()).encode())
    except (OSError, ValueError) as error:
        raise CommandError(f"Error parsing {name}: {go_text(error)}") from None
    if isinstance(body, dict):
        known = [field.name for field in fields_of(Intention)]
        body = match_fields(body, *known)
        for key in sorted(body.keys() - known):
            print_notes([f"Warning: {name}: the unknown field {go_quote(key)} is ignored"])
            del body[key]
    if not isinstance(body, dict) or not all(
        isinstance(body.get(key), str) and body[key] for key in ("SourceName", "DestinationName")
    ):
        raise CommandError(f"Error parsing {name}: it must be an object with SourceName and DestinationName")
    for field in _REMOTE_SOURCE:
        if body.get(field):
            raise CommandError(f"Error parsing {name}: {field} needs a service-intentions entry: use `config write`")
    return body


def _with_action(body: dict[str, Any], file: str, flags: Flags) -> dict[str, Any]:
    """Return a file's intention with its own action, or else with that of a flag. Raises CommandError."""
    if flags["deny"] and body.get("Action") == "allow":
        raise CommandError(f'Error parsing {file}: its Action is "allow", which contradicts -deny')
    if body.get("Action") or body.get("Permissions"):
        return {"Action": "", **body}
    if not flags["allow"] and not flags["deny"]:
        raise CommandError(
            f'Error parsing {file}: it has no Action: set it to "allow" or "deny", or use -allow or -deny'
        )
    return {**body, "Action": "deny" if flags["deny"] else "allow"}


def _write_intention(api: ApiClient, body: dict[str, Any], replace: bool) -> None:
    """Create an intention, or with `replace` replace the one between the same services."""
    if replace:
        source, destination = (
            _parse_service(api, _join(body.get(f"{side}NS") or "", body[f"{side}Name"]))
            for side in ("Source", "Destination")
        )
        existing = _fetch_exact(api, source, destination)
        if existing is not None:
            if existing.get("ID"):
                api.call("PUT", f"/v1/connect/intentions/{existing['ID']}", None, body)
            else:
                entry = {key: body[key] for key in ("Action", "Description", "Permissions", "Audit") if body.get(key)}
                api.call("PUT", "/v1/connect/intentions/exact", {"source": source, "destination": destination}, entry)
                if body.get("Meta") and body["Meta"] != existing.get("Meta"):
                    print_notes(["Warning: the metadata is ignored, as it belongs to the entry: use `config write`"])
            return
    action = f"{body['Action']}, audit mode" if body.get("Audit") else body["Action"]
    description = f"{_format_side(body, 'Source')} => {_format_side(body, 'Destination')} ({action})"
    try:
        api.call("POST", "/v1/connect/intentions", None, body)
    except ApiError as error:
        reason = f"it exists; use -replace\n{error}" if "more than once" in str(error) else error
        raise CommandError(f"Error creating intention {go_quote(description)}: {reason}") from None
    print(f"Created: {description}")


def _fetch_exact(api: ApiClient, source: str, destination: str) -> dict[str, Any] | None:
    """Fetch the intention between two services; None when there is none. Raises ApiError."""
    intention: dict[str, Any] | None = api.find("/v1/connect/intentions/exact", source=source, destination=destination)
    return intention


def check(flags: Flags) -> int:
    """Exit with 0 if the connection is allowed, 1 if it is denied, 2 for errors."""
    try:
        api = create_client(flags)
        source, destination = _parse_pair(api, flags.arguments)
        result = api.get("/v1/connect/intentions/check", source=source, destination=destination)
    except CommandError as problem:
        fail(str(problem))
        return 2
    except ApiError as error:
        fail(f"Error checking the connection: {error}")
        return 2
    if flags["format"] == "json":
        print_json(result)
    else:
        print(paint_status("allow", "Allowed") if result["Allowed"] else paint_status("deny", "Denied"))
        name_deciding_policies(result)
    return 0 if result["Allowed"] else 1


def list_all(flags: Flags) -> int:
    """List the intentions of a namespace, or all."""
    api = create_client(flags)
    intentions = fetch_unused(api, flags) if flags["unused"] else api.get("/v1/connect/intentions")
    warn_of_policies(api)
    if flags["format"] == "json":
        print_json(intentions or [])
        return 0 if intentions else 2
    if not intentions:
        fail(f"There are no {'unused ' if flags['unused'] else ''}intentions.")
        return 2
    rows = [["ID", "Source", "Action", "Destination", "Precedence"]]
    for intention in intentions:
        action = intention.get("Action") or f"{len(intention.get('Permissions') or [])} perms"
        group = intention.get("SourceSamenessGroup")
        rows.append(
            [
                intention.get("ID", ""),
                _format_side(intention, "Source") + (f" (sameness group {group})" if group else ""),
                _format_action(intention, action),
                _format_side(intention, "Destination"),
                str(intention["Precedence"]),
            ]
        )
    print_table(rows)
    return 0


def _find_intention(api: ApiClient, arguments: list[str]) -> dict[str, Any]:
    """Fetch an intention by its ID, or by source and destination. Raises CommandError, ApiError."""
    if len(arguments) == 1:
        intention, wanted = api.find(f"/v1/connect/intentions/{arguments[0]}"), f"ID {go_quote(arguments[0])}"
    else:
        peer, _, service = arguments[0].partition("/") if arguments[0].startswith("peer:") else ("", "", arguments[0])
        source, destination = _parse_pair(api, [service, arguments[1]])
        intention = _fetch_exact(api, _join(peer, source), destination)
        wanted = f"source {go_quote(arguments[0])} and destination {go_quote(arguments[1])}"
        if intention is None and not peer:
            warn_of_decision(api, source, destination, admitting=True, refusing=True)
    if not isinstance(intention, dict):
        raise CommandError(f"Intention not found with {wanted}")
    return intention


def _format_time(text: str) -> str:
    """Format a time of the API in the local zone: Monday, 23-Nov-26 20:03:36 UTC."""
    from datetime import datetime

    try:
        moment = datetime.fromisoformat(text).astimezone()
    except (ValueError, OverflowError):
        return text
    return moment.strftime("%A, %d-%b-%y %H:%M:%S %Z")


def get(flags: Flags) -> int:
    """Show one intention."""
    if len(flags.arguments) not in (1, 2):
        return fail("Error: command requires exactly 1 or 2 arguments")
    intention = _find_intention(create_client(flags), flags.arguments)
    if flags["format"] == "json":
        return print_json(intention)
    rows = [(f"{side}:", _format_side(intention, side)) for side in ("Source", "Destination")]
    if intention.get("Action"):
        rows.append(("Action:", intention["Action"]))
    if intention.get("Audit"):
        rows.append(("Audit:", "true (not enforced)"))
    if intention.get("ID"):
        rows.append(("ID:", intention["ID"]))
    if intention.get("Description"):
        rows.append(("Description:", intention["Description"]))
    rows += [(f"Meta[{key}]:", value) for key, value in sorted((intention.get("Meta") or {}).items())]
    if intention.get("CreatedAt"):
        rows.append(("Created At:", _format_time(intention["CreatedAt"])))
    print("\n".join(format_columns([[label, value.strip()] for label, value in rows])))
    if permissions := intention.get("Permissions"):
        print("Permissions:\n" + format_go_json(permissions, 2))
    return 0


def match(flags: Flags) -> int:
    """List the intentions that apply to a service."""
    if len(flags.arguments) != 1:
        return fail("Error: command requires exactly one argument: src or dst")
    if flags["source"] and flags["destination"]:
        return fail("Error: only one of -source or -destination may be specified")
    by = "source" if flags["source"] else "destination"
    api = create_client(flags)
    name = _parse_service(api, flags.arguments[0])
    intentions = api.get("/v1/connect/intentions/match", by=by, name=name, **{"enforces-policies": True})
    warn_of_policies(api, "" if flags["source"] else name)
    if flags["format"] == "json":
        return print_json(intentions.get(name) or [])
    for intention in intentions.get(name) or []:
        number = len(intention.get("Permissions") or ())
        action = intention.get("Action") or f"{number} permission{'' if number == 1 else 's'}"
        print(printable(f"{_format_side(intention, 'Source')} => {_format_side(intention, 'Destination')} ({action})"))
    return 0


def delete(flags: Flags) -> int:
    """Delete an intention."""
    if len(flags.arguments) not in (1, 2):
        return fail("Error: command requires exactly 1 or 2 arguments")
    api = create_client(flags)
    if flags["unlock"]:
        return _unlock(api, flags)
    if flags["dry-run"]:
        return _preview_deletion(api, flags)
    if len(flags.arguments) == 1:
        api.call("DELETE", f"/v1/connect/intentions/{flags.arguments[0]}")
        print("Intention deleted.")
        warn_of_policies(api)
        return 0
    source, destination = _parse_pair(api, flags.arguments)
    before = _fetch_if_readable(api, source, destination)
    api.call("DELETE", "/v1/connect/intentions/exact", {"source": source, "destination": destination})
    if _is_lockout(_fetch_if_readable(api, source, destination)):
        outcome = "stays locked out of" if _is_lockout(before) else "is now locked out of"
        print(printable(f"{source} {outcome} {destination} by an intention that denies it."))
        print_notes([printable(f"To undo that: lictor intention delete -unlock '{source}' '{destination}'")])
        return 0
    print("There is no such intention; nothing was deleted." if before is None else "Intention deleted.")
    if source.endswith("*") or destination.endswith("*"):
        warn_of_policies(api, "" if destination.endswith("*") else destination)
    else:
        warn_of_decision(api, source, destination, admitting=True, refusing=True)
    return 0


def _unlock(api: ApiClient, flags: Flags) -> int:
    """Remove a lockout. It is looked up here too, since older agents would delete any intention."""
    intention = _find_intention(api, flags.arguments) if len(flags.arguments) == 1 else None
    names = [_format_side(intention, side) for side in ("Source", "Destination")] if intention else flags.arguments
    source, destination = _parse_pair(api, names)
    if (intention := intention or _fetch_exact(api, source, destination)) is None:
        print("There is no such intention; nothing to unlock.")
    elif not _is_lockout(intention):
        return fail("Error: nothing to unlock, as no deletion has written this intention. To delete it, omit -unlock")
    elif flags["dry-run"]:
        return report_dry_run(api, flags, {"DeleteIntentions": [intention]})
    else:
        api.call(
            "DELETE", "/v1/connect/intentions/exact", {"source": source, "destination": destination, "unlock": True}
        )
        print("Intention deleted.")
    warn_of_decision(api, source, destination, admitting=True, refusing=True)
    return 0


def _preview_deletion(api: ApiClient, flags: Flags) -> int:
    """Show the observed calls that a deletion would deny, also if it would write a denial instead."""
    if len(flags.arguments) == 2 and not flags.arguments[0].startswith("peer:"):
        source, destination = _parse_pair(api, flags.arguments)
        existing = _fetch_exact(api, source, destination)
        if existing is None or _is_lockout(existing):
            check = api.get("/v1/connect/intentions/check", source=source, destination=destination, deletion=True)
            if (plan := check.get("Deletion")) == "keep":
                print_notes([printable(f"{source} would stay locked out of {destination}.")])
                return report_dry_run(api, flags, {})
            if plan == "lock-out":
                print_notes(
                    [printable(f"{source} would be locked out of {destination} by an intention that denies it.")]
                )
                return report_dry_run(
                    api, flags, {"WriteIntentions": [{"Action": "deny", **_split(source, destination)}]}
                )
            if plan == "nothing":
                print_notes(["There is no such intention; nothing would be deleted."])
                return report_dry_run(api, flags, {})
    return report_dry_run(api, flags, {"DeleteIntentions": [_find_intention(api, flags.arguments)]})


def _is_lockout(intention: dict[str, Any] | None) -> bool:
    if intention is None or intention.get("Action") != "deny":
        return False
    from model.structs.intentions import LOCKED_OUT  # Slow to import.

    return intention.get("Description") == LOCKED_OUT


def _fetch_if_readable(api: ApiClient, source: str, destination: str) -> dict[str, Any] | None:
    """Fetch the intention between two services; None when there is none, and empty if that is not known."""
    try:
        return _fetch_exact(api, source, destination)
    except ApiError:
        return {}
