"""The names of namespaces, and their three forms.

- *Stored*: rows, keys and topics have "" for `default`, so that a cluster without namespaces keeps its bytes.
- *Spelled*: people, URLs, identities and server names have `default`.
- *Named*: in a request or a reference, "" leaves the choice to the context: the caller's token, the referring entry.

`Stored` and `Spelled` exist for the type checker, and are `str` at run time; the named form is a plain `str`.
Decoding converts nothing, so despite its type a row's namespace is named in a request, and spelled in a response of
the HTTP API. Its receiver must replace it.
"""

import re
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Literal

from model.errors import InvalidNamespace
from model.go.text import go_quote

if TYPE_CHECKING:

    class _Stored(str): ...

    class _Spelled(str): ...

    Stored = Literal["", "*"] | _Stored
    Spelled = Literal["default", "*"] | _Spelled

    def unresolved(named: str, /) -> Stored:
        """Return the named form as it is, for a row in a request."""

else:
    Stored = Spelled = unresolved = str

DEFAULT_NAMESPACE: Final = "default"
DEFAULT_PARTITION: Final = "default"
ANY_NAMESPACE: Final = "*"
_NAME = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")

NAMESPACES_IN_JSON: ContextVar[bool | None] = ContextVar("namespaces_in_json", default=None)
"""Whether namespaces are enabled, while the HTTP API handles a request; None anywhere else.

If true, rows show `Namespace` and `Partition` even where they are `default`. If false, bodies must not have them.
"""


def stored(namespace: str) -> Stored:
    """Return the stored form of a name; "" is `default`, whatever the context."""
    return "" if namespace == DEFAULT_NAMESPACE else namespace  # type: ignore[return-value]


def spelled(namespace: str) -> Spelled:
    """Return the spelled form of a stored or spelled name."""
    return namespace or DEFAULT_NAMESPACE  # type: ignore[return-value]


def resolve(named: str, context: Stored) -> Stored:
    """Return the stored form of the namespace that a request or a reference means; `context` stands in for none."""
    return stored(named or context)


def queried(named: str = "") -> str:
    """Return the namespace that the HTTP API puts into a query; for none, Consul's `default` until they are enabled."""
    return named or ("" if NAMESPACES_IN_JSON.get() else DEFAULT_NAMESPACE)


def namespace_fields(namespace: Stored) -> dict[str, str]:
    """Return the fields of an HTTP response that say where a row is; none until namespaces are enabled."""
    is_shown = namespace or NAMESPACES_IN_JSON.get()
    return {"Namespace": spelled(namespace), "Partition": DEFAULT_PARTITION} if is_shown else {}


def is_valid_name(name: str) -> bool:
    """Return whether a namespace can have this name: a DNS label without capitals."""
    return _NAME.fullmatch(name) is not None


def split_namespace(text: str) -> tuple[str, str]:
    """Split `NAMESPACE/NAME` or `NAME` into the named form of the namespace, and the name."""
    namespace, _, name = text.partition("/")
    return (namespace, name) if name and is_valid_name(namespace) else ("", text)


def check_name(namespace: str, may_be_any: bool = False) -> None:
    """Raise InvalidNamespace unless a name is empty or valid, or the wildcard where that is allowed."""
    if namespace == ANY_NAMESPACE:
        if not may_be_any:
            raise InvalidNamespace('this request cannot be for "*": name one namespace')
    elif namespace and not is_valid_name(namespace):
        raise InvalidNamespace(
            f"{go_quote(namespace[:80])} must have at most 63 lower-case letters, digits and inner hyphens"
        )


def partition_problem(partition: object) -> str:
    """Return why a partition is refused; "" for none, and for `default`."""
    if partition in (None, "", DEFAULT_PARTITION):
        return ""
    return f'admin partitions are not supported: {go_quote(str(partition)[:80])} must be "{DEFAULT_PARTITION}"'


def qualified(name: str, namespace: str) -> str:
    """Return a name for people: outside `default`, as `NAMESPACE/NAME`."""
    return f"{namespace}/{name}" if stored(namespace) else name
