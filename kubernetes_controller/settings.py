"""The settings of a controller."""

from typing import Any

import msgspec

from kubernetes_controller.namespaces import Mirroring
from kubernetes_controller.pods.access_control import Reviewer
from kubernetes_controller.pods.injection import Injection


class Options(msgspec.Struct, frozen=True):
    """The settings of the catalog sync for the whole cluster."""

    sync: bool = False
    """Whether Services outside the mesh are synced to the catalog unless they opt out; otherwise they must opt in."""
    tag: str = "k8s"
    prefix: str = ""
    """The prefix for the names of Services that are not in the mesh."""


class GatewayPods(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The Pods of each Gateway and IngressClass, in the terms of a Pod's spec; what is empty has its default."""

    replicas: int = 1
    resources: dict[str, Any] = {}
    node_selector: dict[str, str] = {}
    tolerations: list[dict[str, Any]] = []
    priority_class_name: str = ""


class ControllerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What the flags say. The controller completes `injection` and `mirroring` at its start, from what it finds."""

    injection: Injection
    options: Options
    listen: tuple[str, int] = ("", 8443)
    auto_transparency: bool = False
    """True if no flag sets transparency; proxies are then transparent unless the installation predates that default."""
    mirroring: Mirroring = Mirroring()
    auto_mirroring: bool = False
    """True if no flag sets mirroring; namespaces are then mirrored unless the installation predates that default."""
    show_in: str = ""
    """The namespace into which the cluster's other services are imported; "" disables this."""
    gateways: bool = False
    """Whether Gateways of the Gateway API are run."""
    gateway_pods: GatewayPods = GatewayPods()
    own_servers: bool = False
    """Whether the servers belong to this installation, which then keeps their mesh's CA."""
    open_metrics: bool = False
    """Whether the metrics of those servers need no token."""
    peering: bool = False
    """Whether PeeringAcceptors and PeeringDialers take effect."""
    account_identities: bool = True
    """Whether certificates name service accounts, where namespaces are mirrored or a mesh is replaced."""
    reviewer: Reviewer | None = None
    """How the servers verify Pods' accounts; None if the injection's auth method is managed externally."""

    @property
    def auth_method(self) -> str:
        """The auth method with which Pods log in; "" if ACLs are disabled."""
        return self.injection.auth_method

    @property
    def has_accounts(self) -> bool:
        """Whether the certificates of new Pods name their service accounts, given ACLs."""
        # An upgrade alone changes no certificate: Consul's sidecars and older built-in proxies expect one name.
        needs_accounts = self.mirroring.is_enabled or bool(self.injection.replaces)
        return needs_accounts and self.account_identities and self.reviewer is not None
