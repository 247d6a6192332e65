"""Imports of large modules that many agents never need, and that would block the event loop."""

import asyncio
import importlib

_imported: set[str] = set()
"""Unlike `sys.modules`, it has no module that a thread is still importing."""


async def import_in_thread(module: str) -> None:
    """Import a module, so that an `import` statement for it takes no time. Raises ImportError, OSError."""
    if module not in _imported:
        await asyncio.to_thread(importlib.import_module, module)
        _imported.add(module)
