"""The modules of a proxy's plugins. A changed plugin takes the place of the earlier one once its module is there."""

import hashlib
import json
from collections.abc import Iterator

from msgspec.structs import replace

from mesh.extensions.plugins import LACKS_CODE, MODULE_PROBLEM, Plugin
from mesh.extensions.rules import PLUGIN
from mesh.snapshot.dependencies import PluginModule
from mesh.snapshot.draft import Draft, RunningPlugin
from mesh.snapshot.parts import Extension, Snapshot
from mesh.wasm.references import ModuleState
from model.go.weak_decode import decode_ignoring_unknown


def list_running(snapshot: Snapshot | None) -> tuple[RunningPlugin, ...]:
    """Return the plugins of a proxy's last snapshot, for `Registration.plugins`."""
    if snapshot is None:
        return ()
    plugins = (item for item in snapshot.extensions if item.name == PLUGIN)
    return tuple(RunningPlugin(item, snapshot.modules.get(item.arguments)) for item in plugins)


def add_modules(draft: Draft) -> None:
    """Add the modules of a draft's plugins, or the reasons why they are missing."""
    for position, extension in enumerate(draft.extensions):
        if extension.name != PLUGIN or not draft.registration.reads_http:
            continue
        plugin = _decode(extension)
        if not (plugin.url or plugin.lua):
            draft.add_problem(f"{plugin.describe_failure()}: {LACKS_CODE}")
        if not plugin.is_pulled or (state := draft.require(_find_source(plugin))) is None:
            continue
        if state.module is not None:
            draft.modules[extension.arguments] = state.module
            _report(draft, plugin, state, "runs the one that was pulled earlier")
        elif state.is_expected and (earlier := next(_list_predecessors(draft, plugin), None)) is not None:
            draft.extensions[position], draft.awaits_modules = earlier.extension, True
            if earlier.module is not None:
                draft.modules[earlier.extension.arguments] = earlier.module
            _report(draft, plugin, state, "runs its earlier version meanwhile")
        else:
            draft.missing_modules[extension.arguments] = state
            _report(draft, plugin, state, "has none, unless Envoy has it already")


def _decode(extension: Extension) -> Plugin:
    return decode_ignoring_unknown(Plugin, json.loads(extension.arguments))


def _find_source(plugin: Plugin) -> PluginModule:
    revision = ""
    if plugin.is_pulled_always:  # The same in all proxies.
        settings = replace(plugin, local_ports=None).to_arguments()
        revision = hashlib.sha256(json.dumps(settings, sort_keys=True).encode()).hexdigest()
    return PluginModule(plugin.url, plugin.sha256, revision)


def _list_predecessors(draft: Draft, plugin: Plugin) -> Iterator[RunningPlugin]:
    """Yield the running plugins that the draft lacks, and that see the same calls as a plugin of the same name."""
    wanted = {item.arguments for item in draft.extensions if item.name == PLUGIN}
    for running in draft.registration.plugins:
        if running.extension.arguments not in wanted and _place(_decode(running.extension)) == _place(plugin):
            yield running


def _place(plugin: Plugin) -> tuple[object, ...]:
    return plugin.name, plugin.local_ports, plugin.without_code()


def _report(draft: Draft, plugin: Plugin, state: ModuleState, effect: str) -> None:
    if state.problem:  # The reason comes first, since reports between agents are shortened.
        draft.add_problem(f"{MODULE_PROBLEM} {state.problem}; {plugin.label} {effect}")
