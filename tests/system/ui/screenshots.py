"""Pictures of every page, light and dark, at three widths: `python -m tests.system.ui.screenshots FOLDER`.

With `--docs`, only those that the documentation shows, under their names there: `… --docs docs`.
"""

import argparse
import shutil
import tempfile
from itertools import product
from pathlib import Path

from tests.support.process import dev_agent
from tests.system.ui.conftest import FLAGS
from tests.system.ui.shop import FLOWS, ROOT, shop
from tests.system.ui.statistics import Statistics, open_store

SIZES = {320: 640, 1280: 860, 3840: 2160}
DOCS_HEIGHTS = {"overview": 860, "topology": 600, "map": 720}


def main() -> None:
    """Take the pictures."""
    from playwright.sync_api import expect, sync_playwright

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--pages", default="", help="only pages whose name begins with one of these (a,b)")
    parser.add_argument("--widths", default="", help="only these widths (320,1280)")
    parser.add_argument("--docs", action="store_true", help="only the pictures of the documentation")
    given = parser.parse_args()
    folder: Path = given.folder
    sizes = {width: height for width, height in SIZES.items() if str(width) in (given.widths or str(width)).split(",")}
    folder.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as own,
        shop(Path(own)) as (agent, pages),
        dev_agent(Path(own) / "store") as store,
        sync_playwright() as playwright,
    ):
        store_statistics = open_store(store)
        names = [name for name in pages if name.startswith(tuple(given.pages.split(",")))]
        pictures = [
            (name, width, height, scheme, f"{name}-{width}-{scheme}.png")
            for (width, height), scheme, name in product(sizes.items(), ("light", "dark"), names)
        ]
        if given.docs:
            pictures = [(name, 1280, height, "light", f"ui-{name}.png") for name, height in DOCS_HEIGHTS.items()]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS, timeout=120_000)
        page = browser.new_page()
        page.add_init_script(f"localStorage.setItem('lictor-token', '{ROOT}')")
        for name, width, height, scheme, file in pictures:
            page.set_viewport_size({"width": width, "height": height})
            page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
            shown, statistics = (store, store_statistics) if name == "map" else (agent, Statistics(FLOWS))
            page.unroute_all(behavior="ignoreErrors")
            statistics.serve(page)
            if given.docs:  # The shop's proxies are only registered.
                page.route("**/v1/connect/proxies?*", lambda route: route.fulfill(json={"Proxies": []}))
            page.goto(f"http://127.0.0.1:{shown.ports['http']}/ui/dc1/{pages[name]}")
            expect(page.locator("#live")).to_have_text("live", timeout=60_000)
            page.wait_for_timeout(1000)  # the slowest read of a page
            page.screenshot(path=folder / file)
        browser.close()


if __name__ == "__main__":
    main()
