"""Unpacks the tests' archives, also with a Python before 3.11.4, which has no filters."""

import tarfile
from pathlib import Path


def extract(archive: tarfile.TarFile, folder: Path) -> None:
    """Extract all members as plain data."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(folder)
