"""Runs parts of the controller against fakes."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Coroutine
from typing import Any, TypeVar

from eventloop.tasks import Tasks
from kubernetes_controller.client.reconciler import KubernetesReconciler
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.context import ControllerContext, Informers
from kubernetes_controller.documents.protocols import ProtocolSync
from kubernetes_controller.documents.sync import ConfigEntrySync
from kubernetes_controller.documents.watches import Documents
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.injection import Injection
from kubernetes_controller.services.sync import ServiceSync
from kubernetes_controller.settings import ControllerSettings, Options
from tests.system.simulation.virtual_time import VirtualLoop

T = TypeVar("T")


class _Context(ControllerContext):
    home = "lictor"


def synced_informers(api: Any = None) -> Informers:
    """Return informers that do not run; tests store objects in them."""
    informers = Informers(api)
    for informer in vars(informers).values():
        informer.synced.set()
    return informers


def create_context(
    api: Any = None,
    cluster: Any = None,
    events: Any = None,
    informers: Informers | None = None,
    *,
    cluster_id: str = "here",
    method: str = "",
    replaces: Any = (),
    **settings: Any,
) -> ControllerContext:
    """Return the context of a controller in the namespace `lictor`."""
    injection = Injection(image="lictor", servers="s", auth_method=method, replaces=replaces)
    complete = ControllerSettings(**{"injection": injection, "options": Options(), **settings})
    informers = informers or synced_informers(api)
    return _Context(api, cluster, informers, events, complete, cluster_id, KubernetesReconciler())


def create_catalog_parts(context: ControllerContext) -> tuple[NamespaceKeeper, ServiceOwners, ServiceSync]:
    """Return the parts on which most others depend."""
    keeper, namespaces = NamespaceKeeper(context), context.informers.namespaces
    identities = ServiceOwners(context.cluster, context.settings.auth_method, namespaces, context.home)
    return keeper, identities, ServiceSync(context, keeper, identities)


def create_entry_sync(context: ControllerContext, documents: Documents) -> ConfigEntrySync:
    """Return a sync of documents. The parts that it depends on do not run, and have registered everything."""
    idle = context._replace(reconciler=KubernetesReconciler())
    keeper, identities, services = create_catalog_parts(idle)
    services.synced.set()
    services.require = lambda needs: asyncio.sleep(0)
    protocols = ProtocolSync(idle, keeper, identities, services)
    return ConfigEntrySync(context, documents, keeper, identities, services, protocols)


@contextlib.asynccontextmanager
async def running(reconciler: KubernetesReconciler) -> AsyncIterator[None]:
    """Run a reconciler. It survives unexpected exceptions, so this fails if it has logged one."""
    tracebacks: list[logging.LogRecord] = []
    handler = logging.Handler()
    handler.emit = lambda record: tracebacks.append(record) if record.exc_info else None
    logging.getLogger("lictor").addHandler(handler)
    try:
        async with Tasks() as tasks:
            task = tasks.start(reconciler.run())
            await asyncio.sleep(0)
            yield
            assert not task.done()
    finally:
        logging.getLogger("lictor").removeHandler(handler)
    assert not tracebacks


def record(signal: Signal) -> list[tuple[Any, ...]]:
    """Return a list that gets all that a signal emits, without an event loop."""
    changes: list[tuple[Any, ...]] = []
    signal._handlers[object()] = lambda *change: changes.append(change)
    return changes


def run_in_virtual_time(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine with a clock that starts at 0, and jumps to the next timer."""
    return VirtualLoop(lambda: 0.0).run(main)
