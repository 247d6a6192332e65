"""Follows which plugins an Envoy has loaded. Needs no protobuf.

Envoy remembers a filter's last configuration even if it has rejected that, and applies it to each new listener with the
filter. It would then reject that listener too, and go on with the earlier one, which may lack this plugin or another.
So a rejected plugin is removed at once, which makes Envoy forget it, and listeners wait for that.
"""

from collections.abc import Collection, Iterable

from mesh.envoy.delta.subscription import Subscription
from mesh.envoy.resource import Resource


class PluginLoads:
    """The plugins among the filters of one stream."""

    __slots__ = ("_attempts", "_filters", "_plugins", "_reasons", "removals")

    def __init__(self, filters: Subscription) -> None:
        self._filters = filters
        self._plugins: list[Resource] = []
        self._attempts: dict[str, str] = {}
        """The plugins that Envoy has yet to accept or reject, by the nonces of their responses."""
        self._reasons: dict[str, str] = {}
        """Why Envoy has rejected plugins, by their names."""
        self.removals: list[str] = []
        """The rejected plugins that have yet to be removed."""

    def set_plugins(self, plugins: list[Resource]) -> None:
        """Replace the plugins of the target."""
        self._plugins = plugins
        names = {plugin.name for plugin in plugins}
        self._reasons = {name: reason for name, reason in self._reasons.items() if name in names}

    @property
    def is_unsettled(self) -> bool:
        """Whether Envoy may remember a plugin that it cannot load."""
        return bool(self.removals) or self._filters.pending_nonce in self._attempts

    def note_response(self, nonce: str, resources: Iterable[Resource]) -> None:
        """Note the filters in a response."""
        self._attempts.update((nonce, item.name) for item in resources if item.failure)

    def handle_ack(self, nonce: str, problem: str | None) -> None:
        """Handle Envoy's answer to a response with filters."""
        if (name := self._attempts.pop(nonce, None)) is None:
            return
        if problem is None:
            self._reasons.pop(name, None)
        else:
            self._reasons[name] = problem
            self.removals.append(name)

    def list_rejected_files(self) -> Collection[str]:
        """Return the rejected plugins that are cheap to send, and may load after a change on Envoy's host."""
        return [item.name for item in self._plugins if item.name in self._reasons and not item.tail]

    def list_loaded_files(self) -> Collection[str]:
        """Return the plugins that Envoy has accepted, and may read again from its host for each new listener."""
        return [
            item.name for item in self._plugins if not (item.name in self._reasons or item.tail or item.is_placeholder)
        ]

    def list_failures(self) -> dict[str, str]:
        """Return the problems of the plugins that Envoy uses and does not run, by their names."""
        failures = {}
        for plugin in self._plugins:
            if plugin.name in self._reasons:
                failures[plugin.name] = f"{plugin.failure}: {self._reasons[plugin.name]}"
            elif plugin.is_placeholder and self._filters.version(plugin.name) == plugin.version:
                failures[plugin.name] = plugin.failure
        return failures
