"""The file in which a host keeps the generations that it knows."""

import asyncio
import json
import logging
from collections.abc import Mapping
from pathlib import Path

from agent.config.settings import Config
from model.durable_files import write_atomically
from model.generations import Generation, KnownGenerations, parse_generation

log = logging.getLogger("lictor.agent")

FILE = "generations.json"
RETRY_INTERVAL = 10.0


def load_generations(config: Config, data_dir: Path | None) -> KnownGenerations:
    """Return what a host has stored. An invited client without the file is from before 0.9, so of the first one."""
    known = _read(data_dir / FILE) if data_dir is not None else {}
    if config.is_invited and not config.server:
        known.setdefault(config.datacenter.lower(), Generation())
    return KnownGenerations(config.datacenter, config.server, known)


def encode_generations(known: Mapping[str, Generation]) -> bytes:
    """Return the content of the file."""
    return json.dumps({name.lower(): generation.format() for name, generation in known.items()}).encode()


def _read(path: Path) -> dict[str, Generation]:
    try:
        parsed = {name: parse_generation(text) for name, text in json.loads(path.read_bytes()).items()}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError, AttributeError) as error:
        log.warning("ignoring the stored generations: file=%s error=%s", path, error)
        return {}
    return {name: generation for name, generation in parsed.items() if generation is not None}


async def store_generations(generations: KnownGenerations, data_dir: Path) -> None:
    """Write the file after every change, until cancelled."""
    changed = asyncio.Event()
    generations.on_change.append(changed.set)
    stored = await asyncio.to_thread(_read_bytes, data_dir / FILE)
    while True:
        changed.clear()
        if generations.by_datacenter and (content := encode_generations(generations.by_datacenter)) != stored:
            try:
                await asyncio.to_thread(write_atomically, data_dir / FILE, content)
            except OSError as error:
                log.warning("cannot store the cluster's generation, will retry: error=%s", error)
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            stored = content
        await changed.wait()


def _read_bytes(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
