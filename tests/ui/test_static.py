"""Which file answers a path of the UI."""

import re
from pathlib import Path

import pytest

from model.structs.intentions import LOCKED_OUT
from ui.static import ROOT, list_initial_modules, serve_file

MOST_BYTES = 150_000


@pytest.mark.parametrize(
    "path", ["", "dc1/services", "dc1/nodes/ip-10-0-0-1.ec2.internal", "nodes/a.js", "dc1/kv/app/config.json"]
)
def test_names_with_dots_serve_the_page(path: str) -> None:
    page = serve_file(path, "/ui/")
    assert page.status == 200 and b'<base href="/ui/">' in page.body


@pytest.mark.parametrize("path", ["missing.js", "..%2fstatic.py", "static.py"])
def test_other_files_are_not_found(path: str) -> None:
    assert serve_file(path, "/ui/").status == 404


def test_missing_assets_of_a_custom_ui_are_not_found(tmp_path: Path) -> None:
    (tmp_path / "index.html").write_text("theirs")
    assert serve_file("assets/gone.js", "/ui/", directory=str(tmp_path)).status == 404
    assert serve_file("dc1/services", "/ui/", directory=str(tmp_path)).body == b"theirs"


def test_the_page_includes_the_datacenter_and_its_first_modules() -> None:
    body = serve_file("", "/ui/", datacenter='a"b').body.decode()
    assert 'content="a&quot;b"' in body and "{{" not in body
    assert 'modulepreload" href="api.js"' in body and "snapshots.js" not in body


def test_the_first_load_stays_small() -> None:
    names = ("index.html", "app.css", "icon.svg", *list_initial_modules())
    assert sum((ROOT / name).stat().st_size for name in names) < MOST_BYTES


def test_a_matching_etag_gets_not_modified() -> None:
    tag = serve_file("", "/ui/").headers["ETag"]
    for known in (tag, f"W/{tag}", f'"other", W/{tag}', "*"):
        assert serve_file("", "/ui/", known).status == 304, known
    for known in ("", '"other"', tag.strip('"'), f'"other{tag[1:]}'):
        assert serve_file("", "/ui/", known).status == 200, known


def test_the_ui_recognizes_a_lockout_by_the_description_that_the_servers_write():
    source = (Path(ROOT) / "intention.js").read_text()
    (prefix,) = re.findall(r'description\?\.startsWith\("([^"]+)"\)', source)
    assert LOCKED_OUT.startswith(prefix)
