"""Reads Istio's settings for the whole mesh, from its ConfigMap or an IstioOperator: other documents refer to them."""

from mesh.documents.definitions import ExtensionProvider
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.sidecars import add_outbound_default
from mesh.documents.istio.topology import read_topology
from mesh.documents.names import ISTIO_ROOT
from model.parsers.yaml_text import YamlError, parse_yaml
from model.structs.config_entries import MeshConfigEntry

GROUP, OPERATOR = "install.istio.io", "IstioOperator"
CONFIG_MAP, KEY = "istio", "mesh"
"""The name of the ConfigMap in Istio's root namespace, and its key with the settings."""
CLASS_DEFAULTS = "gateway.istio.io/defaults-for-class"
"""The label of a ConfigMap with patches for the gateways that Istio deploys. The controller passes it as a key."""
WHERE = f"meshConfig.extensionProviders of an {OPERATOR}, or of the ConfigMap {ISTIO_ROOT}/{CONFIG_MAP}"
"""Where providers are defined, for messages."""


def is_config_map_name(name: str) -> bool:
    """Return whether a name is that of Istio's ConfigMap, or of the one of a revision."""
    return name.partition("-")[0] == CONFIG_MAP


def is_mesh_config(document: Document) -> bool:
    """Return whether a ConfigMap has Istio's settings."""
    data = document.fields.peek("data")
    return is_config_map_name(document.reference.name) and isinstance(data, dict) and KEY in data


def is_class_defaults(document: Document) -> bool:
    """Return whether a ConfigMap has the label `CLASS_DEFAULTS`."""
    data = document.fields.peek("data")
    return CLASS_DEFAULTS in document.labels or (isinstance(data, dict) and CLASS_DEFAULTS in data)


def find_provider(draft: Draft, document: Document, name: str) -> tuple[str, Fields] | None:
    """Return the type of a provider, such as envoyExtAuthzHttp, and its settings; None if it is not defined.

    Their problems are those of `document`, and so are the settings that it leaves unread.
    """
    provider = draft.definitions.extension_providers.get(name)
    if provider is None:
        return None
    path = f"extensionProviders[{name}].{provider.kind}"
    return provider.kind, document.fields.attach(Fields(provider.settings, path, document))


def translate_config_map(document: Document, draft: Draft) -> None:
    """Record the settings in Istio's ConfigMap."""
    text, path = document.fields.mapping("data")[KEY], f"data.{KEY}"
    document.fields.ignore()
    try:
        settings: object = next((item.value for item in parse_yaml(text)), {})
    except YamlError as error:
        raise document.refuse(path, f"is not valid YAML: {error}") from None
    if not isinstance(settings, dict):
        raise document.refuse(path, "must be an object")
    _read_settings(draft, document.fields.attach(Fields(settings, path, document)))


def _translate_operator(document: Document, draft: Draft) -> None:
    spec = document.spec()
    spec.ignore("profile", "hub", "tag", "revision", "namespace")
    spec.report_unsupported("has no effect: lictor installs no component of Istio", "components", "values")
    if (settings := spec.object("meshConfig")) is not None:
        _read_settings(draft, settings)


def _read_settings(draft: Draft, settings: Fields) -> None:
    document, definitions = settings.document, draft.definitions
    if draft.names.in_kubernetes and document.reference.namespace != ISTIO_ROOT:
        raise document.refuse("", f"is about the whole mesh, so it must be in the namespace {ISTIO_ROOT}")
    providers = {}
    for item in settings.objects("extensionProviders"):
        name, kinds = item.required("name"), item.names()
        if len(kinds) != 1 or not isinstance(item.peek(kinds[0]), dict):
            item.report_unsupported("has no effect: it must have a name and the settings of one type of provider")
        else:
            providers[name] = ExtensionProvider(kinds[0], item.raw(kinds[0]))
    defaults = settings.object("defaultProviders")
    default_providers = {signal: defaults.strings(signal) for signal in defaults.names()} if defaults else {}
    domains = [*filter(None, [settings.string("trustDomain")]), *settings.strings("trustDomainAliases")]
    if settings.string("rootNamespace", ISTIO_ROOT) != ISTIO_ROOT:
        document.note(settings.path_of("rootNamespace"), f"has no counterpart: the root namespace is {ISTIO_ROOT}")
    sampling = None
    if (proxy := settings.object("defaultConfig")) is not None:
        proxy.ignore("discoveryAddress", "image")
        sampling = _read_sampling(proxy.object("tracing"))
        if (topology := read_topology(proxy)) is not None:
            draft.add(document, MeshConfigEntry(client_address=topology))
    add_outbound_default(document, draft, settings)
    settings.ignore("enablePrometheusMerge")
    if settings.peek("enableTracing") is True:
        settings.ignore("enableTracing")
    for name, provider in providers.items():
        if definitions.extension_providers.setdefault(name, provider) != provider:
            document.note(settings.path_of("extensionProviders"), f"has {name!r}, which another document defines")
    definitions.default_providers.update(default_providers | definitions.default_providers)
    if default_providers or sampling is not None:
        definitions.telemetry_defaults.append((document, sampling))
    definitions.trust_domains.update(domains)


def _read_sampling(tracing: Fields | None) -> float | None:
    """Read the share of traced requests. An invalid one stays unread, and so is reported."""
    percent = tracing.peek("sampling") if tracing is not None else None
    if tracing is None or isinstance(percent, bool) or not isinstance(percent, int | float) or not 0 <= percent <= 100:
        return None
    return tracing.number("sampling")


KINDS = {(GROUP, OPERATOR): _translate_operator}
