"""What observed calls mean for intentions: the bodies of the dry run, and of suggestions."""

from typing import Annotated, Any

from model.codec.wire import OMIT, Wire
from model.namespaces import Stored
from model.structs.intentions import Intention
from model.structs.traffic import TrafficPair


class EntryReference(Wire, frozen=True):
    """Names a configuration entry."""

    kind: str = ""
    name: str = ""
    namespace: Stored = ""


class TrafficDryRun(Wire, frozen=True):
    """A change of entries, of single intentions, or of the `default` for calls that no intention matches."""

    write: list[dict[str, Any]] | None = None
    delete: list[EntryReference] | None = None
    write_intentions: list[Intention] | None = None
    delete_intentions: list[Intention] | None = None
    default: str = ""


class TrafficVerdict(TrafficPair, frozen=True):
    """Observed calls with a `verdict`: denied or depends in a dry run; added, kept or omitted in a suggestion."""

    verdict: str = ""
    reason: Annotated[str, OMIT] = ""


class SuggestedIntentions(Wire, frozen=True):
    """The observed `calls` to a service, and the service-intentions `entry` that allows them, if it has any source."""

    entry: dict[str, Any] | None = None
    calls: list[TrafficVerdict] | None = None


class SuggestedSidecar(Wire, frozen=True):
    """The `document` for the calls that a service has made in `seconds` of reports, or the `reason` why it has none."""

    service: str = ""
    namespace: Annotated[str, OMIT] = ""
    document: dict[str, Any] | None = None
    seconds: int = 0
    reason: Annotated[str, OMIT] = ""
