"""What clients of the list of proxies share. Its rows are `model.structs.proxy_status.ProxyStatus` as JSON."""

from typing import Any

PATH = "/v1/connect/proxies"

Row = dict[str, Any]


def explain_status(row: Row) -> str:
    """Return what follows from a proxy's state, and the reason for that state; "" for a proxy that is current."""
    effects = []
    if row["AdmitsDenied"]:
        effects.append("admits a denied call")
    if ports := row["ClosedPorts"]:
        effects.append(f"closed {'ports' if len(ports) > 1 else 'port'} {', '.join(map(str, ports))}")
    if row["IsDiverted"]:
        effects.append("callers avoid it")
    return "; ".join(filter(None, (*effects, row["Reason"])))
