"""A browser, and pages of agents in it."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.process import Agent, dev_agent
from tests.support.tools import need_program
from tests.system.clients.fetch import fetch

FLAGS = [
    *("--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync"),
    # Third-party names that resolve to the agent.
    "--host-resolver-rules=MAP *.example 127.0.0.1",
    # Not every browser blocks Internet pages from reaching local addresses, as Chromium is starting to do.
    "--disable-features=LocalNetworkAccessChecks,BlockInsecurePrivateNetworkRequests,PrivateNetworkAccessSendPreflights",
]


GO = "(path) => dispatchEvent(new CustomEvent('lictor-go', { detail: path }))"
"""Opens a page as a link does; fully loading many pages would take most of a test's time."""
DRAWN = """() => new Promise((done) => {
  let timer = setTimeout(done, 400);
  const anew = () => { clearTimeout(timer); timer = setTimeout(done, 400); };
  new MutationObserver(anew).observe(document.querySelector("main"), { childList: true, subtree: true });
})"""
"""Waits until rendering has stopped, so that data which loads last is checked too."""
DASHBOARD = "http://127.0.0.1:1/d?service={{Service.Name}}&dc={{ Datacenter }}&ns={{Service.Namespace}}"


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    ui = {"enabled": True, "dashboard_url_templates": {"service": DASHBOARD}}
    with dev_agent(tmp_path_factory.mktemp("agent"), ui_config=ui) as running:
        yield running


@pytest.fixture(scope="module")
def browser() -> Iterator[object]:
    chromium = need_program("chromium", "chromium-browser", "google-chrome")
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        launched = playwright.chromium.launch(executable_path=chromium, args=FLAGS, timeout=120_000)
        yield launched
        launched.close()


@pytest.fixture
def opened(browser):  # type: ignore[no-untyped-def]
    """Opens pages of an agent; they are closed after the test, so that the next one does not share the machine.

    A page opened `alone` shares no worker with other tabs, so a test can intercept its requests.
    """
    contexts, errors = [], []

    def page_of(agent: Agent, path: str = "", alone: bool = False, **options):  # type: ignore[no-untyped-def]
        contexts.append(browser.new_context(**options))
        if alone:
            contexts[-1].add_init_script("delete window.SharedWorker")
        page = contexts[-1].new_page()
        page.set_default_timeout(60_000)
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(f"http://127.0.0.1:{agent.ports['http']}/ui/{path}")
        return page

    yield page_of
    for context in contexts:
        context.close()
    assert not errors, errors


@pytest.fixture(scope="session")
def node_modules(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder with the packages of `npm/package-lock.json`: tools that check the UI and are not part of it."""
    npm = need_program("npm")
    folder = tmp_path_factory.mktemp("npm")
    for name in ("package.json", "package-lock.json"):
        shutil.copy(Path(__file__).with_name("npm") / name, folder)
    fetch((npm, "ci", "--no-audit", "--no-fund", "--ignore-scripts"), folder)
    return folder / "node_modules"
