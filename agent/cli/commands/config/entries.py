"""`config`: configuration entries."""

import sys
from collections import Counter
from collections.abc import Mapping
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.config.documents import read_documents
from agent.cli.commands.connect.policy_notes import warn_of_policies
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail, format_go_json, print_json
from agent.cli.terminal import printable
from http_client.api.protocol import ApiError
from model.go.booleans import TRUE
from model.kinds import EntryKind

_CAS_NEEDS_ENTRY = "Error: -cas requires a single entry, and does not support documents"
_PERMISSIVE = "allowenablingpermissivemutualtls"
_PLAIN_CALLERS = "lictor/plain-callers"
_SINGLETON_NAMES: dict[str, str] = {EntryKind.MESH: "mesh", EntryKind.PROXY_DEFAULTS: "global"}
"""Names of entries that exist only once, so that files may omit them."""


def _kind_and_name(body: dict[str, Any]) -> tuple[str, str]:
    fields = {key.lower(): value for key, value in body.items()}
    kind = str(fields.get("kind") or "")
    name = fields.get("name")
    if name in (None, ""):
        return kind, _SINGLETON_NAMES.get(kind, "")
    return kind, str(int(name) if isinstance(name, bool) else name)


def write(flags: Flags) -> int:
    """Write an entry."""
    if len(flags.arguments) != 1:
        return fail("Must provide exactly one positional argument to specify the config entry to write")
    documents = read_documents(flags.arguments[0])
    if len(documents) != 1 or not documents[0].is_entry or flags["dry-run"]:
        from agent.cli.commands.config.apply import write_documents  # Slow to import.

        if flags["cas"]:
            raise CommandError(_CAS_NEEDS_ENTRY)
        return write_documents(flags, documents)
    body = documents[0].value
    params = {"cas": str(flags["modify-index"])} if flags["cas"] else None
    api = create_client(flags)
    is_written = api.call("PUT", "/v1/config", params, body)
    kind, name = _kind_and_name(body)
    if not is_written:
        return fail(f"Config entry not updated: {kind}/{name}")
    print(f"Config entry written: {kind}/{name}")
    fields = {key.lower().replace("_", ""): value for key, value in body.items()}
    if kind == EntryKind.SERVICE_INTENTIONS:
        warn_of_policies(api.within(str(fields.get("namespace") or api.namespace)), name)
    if fields.get("mutualtlsmode") == "permissive" and _PLAIN_CALLERS not in str(fields.get("envoyextensions")):
        print("Warning: MutualTLSMode=permissive admits calls without TLS, whatever intentions say", file=sys.stderr)
    if str(fields.get(_PERMISSIVE)) in TRUE:
        print("Warning: services may now accept calls without TLS (MutualTLSMode = permissive)", file=sys.stderr)
    return 0


def read(flags: Flags) -> int:
    """Show an entry."""
    if not flags["kind"]:
        return fail("Must specify the -kind parameter")
    if not flags["name"]:
        return fail("Must specify the -name parameter")
    entry = f"{flags['kind']}/{flags['name']}"
    api = create_client(flags)
    if flags["kind"] == EntryKind.SERVICE_INTENTIONS:
        warn_of_policies(api, flags["name"])
    try:
        entry_body = api.get(f"/v1/config/{entry}")
    except ApiError as error:
        return fail(f"Error reading config entry {entry}: {error}")
    entry_body.pop("Hash", None)
    if entry_body.get("Protocol") == "":
        del entry_body["Protocol"]
    for path in entry_body.get("Expose", {}).get("Paths") or ():
        path.setdefault("ParsedFromCheck", False)
    leading_fields = {key: entry_body[key] for key in ("Kind", "Name", "Partition", "Namespace") if key in entry_body}
    print(format_go_json(leading_fields | entry_body, 4))
    return 0


def list_entries(flags: Flags) -> int:
    """List the names of a kind's entries, or all documents."""
    if flags["documents"]:
        documents = create_client(flags).get("/v1/config-documents")
        if flags["format"] == "json":
            return print_json(documents)
        uses = Counter(_identify(document) for document in documents)
        for document in documents:
            kind = document["Kind"] if uses[_identify(document)] == 1 else f"{document['Kind']}.{document['Group']}"
            source = f" of {document['Source']}" if document["Source"] else ""
            entry_names = ", ".join(document["Entries"] or ()) or "no entries"
            print(printable(f"{kind} {document['Namespace']}/{document['Name']}{source}: {entry_names}"))
        return 0
    if not flags["kind"]:
        return fail("Must specify the -kind parameter")
    filters = {"filter": flags["filter"]} if flags["filter"] else {}
    api = create_client(flags)
    entries = api.get(f"/v1/config/{flags['kind']}", **filters)
    if flags["format"] == "json":
        return print_json(entries)
    for entry in entries:
        prefix = f"{entry.get('Namespace', 'default')}/" if api.namespace == "*" else ""
        print(printable(prefix + entry.get("Name", "mesh")))
    return 0


def _identify(document: Mapping[str, Any]) -> tuple[str, ...]:
    """Return what tells documents apart, except for their API groups."""
    return tuple(document[field] for field in ("Source", "Kind", "Namespace", "Name"))


def delete(flags: Flags) -> int:
    """Delete an entry."""
    kind, name, namespace = flags["kind"], flags["name"], ""
    if flags["filename"]:
        if kind or name:
            return fail("Must specify either -filename, or -kind and -name, not both")
        documents = read_documents(flags["filename"])
        if len(documents) != 1 or not documents[0].is_entry:
            from agent.cli.commands.config.apply import delete_documents  # Slow to import.

            if flags["cas"] or flags["modify-index"]:
                raise CommandError(_CAS_NEEDS_ENTRY)
            return delete_documents(flags, documents)
        kind, name = _kind_and_name(documents[0].value)
        namespace = next(
            (str(item or "") for key, item in documents[0].value.items() if key.lower() == "namespace"), ""
        )
    if not kind:
        return fail("Must specify the -kind parameter")
    if not name:
        return fail("Must specify the -name parameter")
    if flags["cas"] and not flags["modify-index"]:
        return fail("Must specify a -modify-index greater than 0 with -cas")
    if flags["modify-index"] and not flags["cas"]:
        return fail("Cannot specify -modify-index without -cas")
    params = {"cas": str(flags["modify-index"])} if flags["cas"] else None
    api = create_client(flags)
    api = api.within(namespace) if namespace else api
    try:
        is_deleted = api.call("DELETE", f"/v1/config/{kind}/{name}", params)
    except ApiError as error:
        if "referenced by" not in str(error) or params is not None:
            raise
        from agent.cli.commands.config.apply import delete_with_documents  # Slow to import.

        return delete_with_documents(flags, kind, name, error)
    if is_deleted is False:
        return fail(f"Config entry not deleted: {kind}/{name}")
    print(f"Config entry deleted: {kind}/{name}")
    if kind == EntryKind.SERVICE_INTENTIONS:
        warn_of_policies(api, name)
    return 0
