"""Translates proxy snapshots to Envoy's resources without blocking the event loop for more than a moment.

A snapshot is immutable. So a longer translation is interrupted, and started again in a thread; the parts that
were finished are cached (`mesh.envoy.translate`).
"""

import asyncio
import importlib
import logging
from collections.abc import Callable, Collection
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from eventloop.offload import BudgetExceeded, run_within_budget
from mesh.envoy.admin_guard import MAY_BE_ADMIN
from mesh.envoy.bootstrap.config import DEFAULT_ADMIN, Address
from mesh.envoy.delta.callees import Dialed
from mesh.envoy.resource import Resources
from mesh.envoy.versions import NETWORK_NAMESPACES, describe_requirement, parse_release
from mesh.pod_proxies import Network
from mesh.proxy_code import KEY_HOLDING_KINDS, NOT_SERVED
from mesh.snapshot.calls.shared_parts import Outline, TransparentSnapshot
from mesh.snapshot.parts import Snapshot
from mesh.taps import TapFilter

if TYPE_CHECKING:
    from mesh.envoy.shared_calls import Combined
    from mesh.envoy.shared_envoy import ProxyResources

log = logging.getLogger("lictor.agent.envoy")


class _TranslationInput(msgspec.Struct, frozen=True, gc=False):
    """The input of a translation."""

    snapshot: Snapshot
    taps: tuple[TapFilter, ...]
    network: Network | None
    dialed: Dialed

    def is_same(self, other: "_TranslationInput") -> bool:
        """Compare snapshots by identity: they are large, and an unchanged one stays the same object."""
        if self.snapshot is not other.snapshot or self.dialed is not other.dialed:
            return False
        return (self.taps, self.network) == (other.taps, other.network)


class _Single(NamedTuple):
    """The translation of the parts that a proxy does not share with others."""

    snapshot: Snapshot
    resources: Resources
    problems: tuple[str, ...]


class Translation(msgspec.Struct, frozen=True, gc=False):
    """The resources of one proxy, and their input; `own` is set if the Envoy represents several proxies."""

    source: _TranslationInput
    resources: Resources
    own: "ProxyResources | None"
    problems: tuple[str, ...]
    single: _Single
    combined: "Combined | None"


_NOTHING_DIALED = Dialed()
_BUSY: dict[Outline, asyncio.Future[Translation]] = {}
"""The threads that are translating for transparent proxies."""


class Translator:
    """Builds the resources for one Envoy of a given version; `is_shared`: it represents several proxies.

    `changed` is called when a thread has finished a translation. `admin` is the Envoy's admin interface.
    """

    __slots__ = (
        *("_admin", "_envoy_version", "_hosted", "_on_change", "_prepared", "_threads", "_translate", "_translations"),
        *("_calls", "_counts_traffic"),
    )

    def __init__(
        self,
        changed: Callable[[], None],
        envoy_version: str = "",
        is_shared: bool = False,
        admin: Address = DEFAULT_ADMIN,
        counts_traffic: bool = False,
    ) -> None:
        self._counts_traffic = counts_traffic
        self._admin = admin
        self._on_change = changed
        self._envoy_version = envoy_version
        # These need protobuf, which an agent without Envoys never loads.
        self._calls: ModuleType = importlib.import_module("mesh.envoy.shared_calls")
        self._translate: ModuleType = importlib.import_module("mesh.envoy.translate")
        self._hosted: ModuleType | None = importlib.import_module("mesh.envoy.shared_envoy") if is_shared else None
        self._translations: dict[str, Translation] = {}
        self._threads: dict[str, asyncio.Future[Translation]] = {}
        self._prepared: Translation | None = None

    def translate(
        self,
        proxy_id: str,
        snapshot: Snapshot,
        taps: tuple[TapFilter, ...],
        network: Network | None = None,
        dialed: Dialed = _NOTHING_DIALED,
    ) -> Translation | None:
        """Translate a snapshot; returns the same object while nothing has changed. None while a thread is working."""
        source = _TranslationInput(snapshot, taps, network, dialed)
        previous = self._translations.get(proxy_id)
        if previous is not None and previous.source.is_same(source):
            return previous
        translation = self._take_thread_result(proxy_id, source) if self._prepared or self._threads else None
        if translation is None:
            if proxy_id in self._threads:
                return None
            job = partial(self._translate_now, proxy_id, source, previous)
            try:
                translation = run_within_budget(job)
            except BudgetExceeded:
                self._start_thread(proxy_id, snapshot, job)
                return None
        for problem in translation.problems:
            if previous is None or problem not in previous.problems:
                log.warning("proxy %s: %s", proxy_id, problem)
        self._translations[proxy_id] = translation
        return translation

    def _start_thread(self, proxy_id: str, snapshot: Snapshot, job: Callable[[], Translation]) -> None:
        """Translate in a thread, unless another is busy with the same shared parts: little is left to do after that."""
        outline = snapshot.calls.outline if isinstance(snapshot, TransparentSnapshot) else None
        thread = _BUSY.get(outline) if outline is not None else None
        if thread is None:
            thread = self._threads[proxy_id] = asyncio.get_running_loop().run_in_executor(None, job)
            if outline is not None:
                _BUSY[outline] = thread
                thread.add_done_callback(lambda _: _BUSY.pop(outline))
        thread.add_done_callback(lambda _: self._on_change())

    def problems_of(self, proxy_id: str) -> tuple[str, ...]:
        """Return what the last translation of a proxy left out, and why."""
        translation = self._translations.get(proxy_id)
        return translation.problems if translation is not None else ()

    def prepare(self, proxy_id: str, snapshot: Snapshot, dialed: Dialed = _NOTHING_DIALED) -> None:
        """Build the resources for the upcoming snapshot. Called in a thread."""
        previous = self._translations.get(proxy_id)
        taps = previous.source.taps if previous is not None else ()
        self._prepared = self._translate_now(proxy_id, _TranslationInput(snapshot, taps, None, dialed), previous)

    def retain(self, proxy_ids: Collection[str]) -> None:
        """Drop the translations of all other proxies."""
        self._translations = {
            proxy_id: translation for proxy_id, translation in self._translations.items() if proxy_id in proxy_ids
        }

    def _take_thread_result(self, proxy_id: str, source: _TranslationInput) -> Translation | None:
        """Return the result of a thread if it is still current."""
        prepared, self._prepared = self._prepared, None
        if prepared is not None and prepared.source.is_same(source):
            return prepared
        thread = self._threads.get(proxy_id)
        if thread is None or not thread.done():
            return None
        del self._threads[proxy_id]
        translation = thread.result()
        return translation if translation.source.is_same(source) else None

    def _translate_now(self, proxy_id: str, source: _TranslationInput, previous: Translation | None) -> Translation:
        problems: list[str] = []
        holds_keys = self._hosted is not None or source.snapshot.kind in KEY_HOLDING_KINDS
        # A Pod's connections start in its own network namespace, which cannot reach the node proxy's loopback.
        admin = self._admin if holds_keys and source.network is None else None
        snapshot = self._select_parts(source, problems.append)
        if previous is not None and (previous.source.taps, previous.source.network) != (source.taps, source.network):
            previous = None
        single = self._translate_single(snapshot.own_part(), source.taps, admin, previous.single if previous else None)
        resources, combined = single.resources, None
        problems += single.problems
        if isinstance(snapshot, TransparentSnapshot):
            earlier = previous.combined if previous is not None and previous.single is single else None
            settings = self._envoy_version, admin, self._counts_traffic, self._hosted is None
            form = earlier.form if earlier is not None else self._calls.describe_form(snapshot, *settings)
            combined = self._calls.add_calls(resources, snapshot, form, source.dialed, earlier)
            resources = combined.resources
            problems += combined.problems
        hosted_part = (
            self._hosted.rename_resources(proxy_id, resources, source.network) if self._hosted is not None else None
        )
        return Translation(source, resources, hosted_part, tuple(dict.fromkeys(problems)), single, combined)

    def _translate_single(
        self, snapshot: Snapshot, taps: tuple[TapFilter, ...], admin: Address | None, previous: _Single | None
    ) -> _Single:
        if previous is not None and previous.snapshot == snapshot:
            return previous
        translate, problems, version = self._translate, list[str](), self._envoy_version
        if (
            previous is not None
            and not any(problem.endswith(MAY_BE_ADMIN) for problem in previous.problems)  # It may be fixed by now.
            and translate.differs_only_in_endpoints(previous.snapshot, snapshot)
        ):
            problems += previous.problems
            resources = translate.update_endpoints(previous.resources, snapshot, problems.append, version, admin)
        else:
            resources = translate.translate_snapshot(
                snapshot, problems.append, version, taps, admin, self._counts_traffic
            )
        return _Single(snapshot, resources, tuple(dict.fromkeys(problems)))

    def _select_parts(self, source: _TranslationInput, problem: Callable[[str], None]) -> Snapshot:
        """Return a snapshot without the parts that this Envoy must not get."""
        snapshot, is_shared = source.snapshot, self._hosted is not None
        if is_shared or snapshot.kind in KEY_HOLDING_KINDS:
            telemetry = msgspec.structs.replace(snapshot.telemetry, hides_environment=True)
            snapshot = msgspec.structs.replace(snapshot, telemetry=telemetry)
        if snapshot.has_unprivileged_code and (is_shared or snapshot.kind in KEY_HOLDING_KINDS):
            problem(NOT_SERVED)  # Not served without the code either: it may be what protects the service.
        elif source.network is not None and parse_release(self._envoy_version) < NETWORK_NAMESPACES:
            problem(describe_requirement("a node's proxy for Pods", NETWORK_NAMESPACES))  # Would use the wrong netns.
        else:
            return snapshot
        return msgspec.structs.replace(
            snapshot.own_part(), listeners=(), udp_listeners=(), routes=(), clusters=(), extensions=()
        )
