"""Builds the documentation site: `python -m deploy.site FOLDER [--pictures]`. A dead link fails the build.

The pages come from docs/ and the top of the tree, with their links rewritten. The reference is generated from code.
`--pictures` takes new screenshots of the UI, which needs Chromium.
"""

import argparse
import importlib.util
import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from deploy.wheel import ROOT

_RENAMED_PAGES = {
    "README.md": "index.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security.md",
    "tests/system/conformance/dataplane/differences.md": "dataplane-differences.md",
}
"""Pages that are not in docs/."""
_PICTURES = {"ui-overview": "overview", "ui-topology": "topology", "ui-map": "map"}
"""Maps the pictures that are also in docs/ to their page names in `tests.system.ui.screenshots`."""


def build(directory: Path, pictures: Path | None = None) -> None:
    """Build the site into a directory, using the pictures from `pictures` instead of those in docs/."""
    if importlib.util.find_spec("zensical") is None:
        raise SystemExit("the site's builder is not installed: run ./dev env")
    with tempfile.TemporaryDirectory() as temporary:
        stage = Path(temporary)
        _collect_pages(stage / "docs", pictures)
        (stage / "zensical.toml").write_text(_complete_navigation((ROOT / "deploy/zensical.toml").read_text()))
        command = [sys.executable, "-m", "zensical", "build", "--strict"]
        result = subprocess.run(command, cwd=stage, capture_output=True, text=True, check=False)
        if result.returncode:
            raise SystemExit(f"the site has mistakes:\n{result.stdout}{result.stderr}")
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(stage / "site", directory)


def _complete_navigation(settings: str) -> str:
    """Add every page of docs/ to the navigation in the site's settings."""
    unlisted = [path.name for path in sorted((ROOT / "docs").glob("*.md")) if f'"{path.name}"' not in settings]
    marker = re.search(r"^ *# Pages that are not listed.*\n", settings, re.MULTILINE)
    assert marker
    lines = "".join(f'    {{ "{_read_title(f"docs/{name}")}" = "{name}" }},\n' for name in unlisted)
    return settings[: marker.start()] + lines + settings[marker.end() :]


def _collect_pages(docs: Path, pictures: Path | None) -> None:
    """Copy all pages into one directory."""
    shutil.copytree(ROOT / "docs", docs)
    shutil.copy(ROOT / "ui/app/icon.svg", docs)
    shutil.copy(ROOT / "deploy/site.css", docs)
    for old, new in _RENAMED_PAGES.items():
        shutil.copy(ROOT / old, docs / new)
    (docs / "api.md").write_text(compose_api_reference())
    (docs / "decisions/index.md").write_text(_compose_decision_index(docs / "decisions"))
    origins = {new: old for old, new in _RENAMED_PAGES.items()}
    for page in docs.rglob("*.md"):
        name = page.relative_to(docs).as_posix()
        page.write_text(_rewrite_links(page.read_text(), origins.get(name, f"docs/{name}"), name))
    if pictures:
        _install_pictures(docs, pictures)


def _install_pictures(docs: Path, pictures: Path) -> None:
    """Replace the pictures in docs/, with dark variants, and add all of them to the UI's page."""
    for name, page_name in _PICTURES.items():
        shutil.copy(pictures / f"{page_name}-1280-light.png", docs / f"{name}.png")
        shutil.copy(pictures / f"{page_name}-1280-dark.png", docs / f"{name}-dark.png")
    for page in docs.glob("*.md"):
        replacement = r"![\1](\2.png#only-light)![\1](\2-dark.png#only-dark)"
        page.write_text(re.sub(rf"!\[([^]]*)\]\(({'|'.join(_PICTURES)})\.png\)", replacement, page.read_text()))
    gallery = ["", "## All pages", ""]
    for path in sorted(pictures.glob("*-1280-light.png")):
        name = path.name.removesuffix("-1280-light.png")
        gallery += [f"### {name.capitalize()}", ""]
        for size, width in (("1280", '{ loading="lazy" }'), ("320", '{ loading="lazy" width="160" }')):
            for scheme in ("light", "dark"):
                picture = f"{name}-{size}-{scheme}.png"
                shutil.copy(pictures / picture, docs)
                gallery.append(f"![{name}, {scheme}, {size} pixels wide]({picture}#only-{scheme}){width}")
        gallery.append("")
    with (docs / "ui.md").open("a") as ui:
        ui.write("\n".join(gallery))


def _rewrite_links(text: str, origin: str, name: str) -> str:
    """Rewrite the links of a page for its new location. Names of pages in code become links, too."""

    def rewrite_link(match: re.Match[str]) -> str:
        target, hash_sign, heading = match[2].partition("#")
        return f"{match[1]}({_relative_link(_resolve_link(origin, target), name)}{hash_sign}{heading})"

    def link_page(match: re.Match[str]) -> str:
        target = _RENAMED_PAGES.get(match[1], match[1].removeprefix("docs/"))
        return f"[{_read_title(match[1])}]({_relative_link(target, name)})"

    parts = re.split(r"(^```.*?^```$)", text, flags=re.MULTILINE | re.DOTALL)
    for number in range(0, len(parts), 2):
        parts[number] = re.sub(r"(\]|\]:)\((?!https?:|#|mailto:)([^)\s]+)\)", rewrite_link, parts[number])
        pages = r"docs/[\w/-]+\.md|" + "|".join(re.escape(page) for page in _RENAMED_PAGES)
        parts[number] = re.sub(rf"(?<!\[)`({pages})`(?!\])", link_page, parts[number])
    return "".join(parts)


def _resolve_link(origin: str, target: str) -> str:
    """Return the page of the site that a link in the tree leads to."""
    path = (ROOT / origin).parent.joinpath(target).resolve().relative_to(ROOT).as_posix()
    if path == "docs/decisions":
        return "decisions/index.md"
    return _RENAMED_PAGES.get(path, path.removeprefix("docs/"))


def _relative_link(target: str, name: str) -> str:
    return "../" * name.count("/") + target


def _read_title(path: str) -> str:
    """Return the first heading of a page of the tree."""
    match = re.search(r"^# (.+)$", (ROOT / path).read_text(), re.MULTILINE)
    return match[1].replace("`", "") if match else path


def _compose_decision_index(directory: Path) -> str:
    names = sorted(path.name for path in directory.glob("*.md"))
    rows = [f"- [{_read_title(f'docs/decisions/{name}')}]({name})" for name in names]
    return "# Design decisions\n\nEach page gives a question, the answer, and the reason.\n\n" + "\n".join(rows)


def compose_api_reference() -> str:
    """Compose the reference of the HTTP API from the description that agents serve."""
    document: dict[str, Any] = json.loads((ROOT / "docs/openapi.json").read_text())
    shared = document["components"]["parameters"]
    parts = [
        "# The HTTP API",
        document["info"]["description"],
        "Every agent serves this description at `/v1/openapi.json`, for tools that make clients or requests of it.",
    ]
    for tag in document["tags"]:
        parts.append(f"## {tag['name'].replace('_', ' ').capitalize().replace('Acl', 'ACL')}\n\n{tag['description']}")
        rows = ["| request | what it does | parameters |", "|---|---|---|"]
        for path, methods in document["paths"].items():
            for method, operation in methods.items():
                if tag["name"] in operation["tags"]:
                    parameters = (
                        shared.get(parameter.get("$ref", "").rpartition("/")[2], parameter)
                        for parameter in operation["parameters"]
                    )
                    query = ", ".join(
                        f"`{parameter['name']}`" for parameter in parameters if parameter["in"] == "query"
                    )
                    rows.append(f"| `{method.upper()} {path}` | {operation['summary']} | {query} |")
        parts.append("\n".join(rows))
    parts.append("## Parameters that many requests take")
    rows = [f"| `{parameter['name']}` | {parameter.get('description', '')} |" for parameter in shared.values()]
    parts.append("\n".join(["| parameter | meaning |", "|---|---|", *rows]))
    return "\n\n".join(parts) + "\n"


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--pictures", action="store_true", help="take new pictures of the UI (needs Chromium)")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        if arguments.pictures:
            subprocess.run([sys.executable, "-m", "tests.system.ui.screenshots", temporary], cwd=ROOT, check=True)
        build(arguments.folder, Path(temporary) if arguments.pictures else None)


if __name__ == "__main__":
    main()
