"""The extension lictor/istio-metrics: the series that Istio's proxies offer."""

import re

from mesh.extensions.base import DIRECTIONS, Arguments
from mesh.extensions.cel import expression_problem
from model.codec.wire import Wire

REQUESTS, DURATION = "requests_total", "request_duration_milliseconds"
REQUEST_BYTES, RESPONSE_BYTES = "request_bytes", "response_bytes"
OPENED, CLOSED = "tcp_connections_opened_total", "tcp_connections_closed_total"
SENT_BYTES, RECEIVED_BYTES = "tcp_sent_bytes_total", "tcp_received_bytes_total"
METRICS = (REQUESTS, DURATION, REQUEST_BYTES, RESPONSE_BYTES, OPENED, CLOSED, SENT_BYTES, RECEIVED_BYTES)
"""The names of the series, without their common prefix."""
MAX_LABELS = 32
"""Maximum number of labels that the overrides of one extension set."""
_LABEL = re.compile(r"(?!le$|__)[A-Za-z_][A-Za-z0-9_]{0,63}")


class MetricOverride(Wire, frozen=True):
    """A change to one metric, or to all; for one direction (`listener`), or for both.

    `labels` has CEL expressions by the labels' names.
    """

    disabled: bool | None = None
    labels: dict[str, str] | None = None
    listener: str = ""
    metric: str = ""
    remove_labels: list[str] | None = None

    def problems(self) -> list[str]:
        """Return what is wrong with the override."""
        result = [] if self.listener in ("", *DIRECTIONS) else [f'unexpected Listener "{self.listener}"']
        if self.metric not in ("", *METRICS):
            result.append(f'Metric "{self.metric}" is not one of {", ".join(METRICS)}')
        labels = list((self.labels or {}).items())[:MAX_LABELS]
        return result + [f"Labels.{name} {problem}" for name, text in labels if (problem := label_problem(name, text))]


def label_problem(name: str, expression: str) -> str:
    """Return why a label cannot be set to an expression; "" if it can."""
    return expression_problem(expression) if _LABEL.fullmatch(name) else "is not a name for a label"


class IstioMetrics(Arguments, frozen=True):
    """Counts requests and connections as Istio does.

    The overrides of all such extensions apply, by rising `precedence` and then in their order.
    """

    overrides: list[MetricOverride] | None = None
    precedence: int = 0

    def problems(self) -> list[str]:
        overrides = self.overrides or []
        if sum(len(item.labels or ()) for item in overrides) > MAX_LABELS:
            return [f"Overrides set more than {MAX_LABELS} labels"]
        return [f"Overrides[{number}]: {text}" for number, item in enumerate(overrides) for text in item.problems()]
