"""Does twelve everyday tasks in the UI and counts what that takes: `python -m tests.system.ui.tasks`.

Seconds are those of the keystroke-level model: 2.65 to find a control, point at it and click, 0.28 for a key, 1.35 to
read what is there already. Waiting for answers is left out.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.system.ui.conftest import FLAGS
from tests.system.ui.shop import ROOT, shop

CLICK, KEY, LOOK = 2.65, 0.28, 1.35


class Hand:
    """A simulated user who counts clicks and keystrokes."""

    def __init__(self, page: Any) -> None:
        self.page = page
        self.clicks = self.keys = 0
        page.on("dialog", self._agree)

    def _agree(self, dialog: Any) -> None:
        self.keys += 1  # Enter.
        dialog.accept()

    def link(self, name: str) -> None:
        """Click a link."""
        self.click(self.page.get_by_role("link", name=name, exact=True))

    def button(self, name: str) -> None:
        """Click a button."""
        self.click(self.page.get_by_role("button", name=name))

    def click(self, target: Any) -> None:
        """Click anything."""
        self.clicks += 1
        target.first.click()

    def type(self, text: str) -> None:
        """Press these keys."""
        self.keys += len(text)
        self.page.keyboard.type(text)

    def enter(self) -> None:
        """Press Enter."""
        self.keys += 1
        self.page.keyboard.press("Enter")

    def sees(self, text: str) -> None:
        """Wait for the text that shows that the task is done."""
        self.page.get_by_text(text).first.wait_for()


def find(hand: Hand) -> None:
    """Find a service with the palette."""
    hand.type("/pay")
    hand.page.get_by_role("option", name="payments").first.wait_for()
    hand.enter()
    hand.sees("127.0.0.1:8005")


def ask_why(hand: Hand) -> None:
    """Find out in the topology why a call fails."""
    hand.link("api")
    hand.link("Topology")
    hand.button("Does it work? admin calls api")
    hand.sees("admin cannot call api")


def forbid(hand: Hand) -> None:
    """Deny a call in the topology."""
    hand.link("api")
    hand.link("Topology")
    hand.button("shop to api is allowed")
    hand.sees("shop → api: denied.")


def change_key(hand: Hand) -> None:
    """Navigate through the folders to a key, and edit it."""
    for name in ("Key/Value", "app/", "config.json"):
        hand.link(name)
    hand.click(hand.page.get_by_label("Value"))
    hand.type(" ")
    hand.button("Save")
    hand.sees("Saved.")


def bring_back(hand: Hand) -> None:
    """Restore a deleted key."""
    for name in ("Key/Value", "app/", "config.json"):
        hand.link(name)
    hand.button("Delete")
    hand.clicks = hand.keys = 0
    hand.button("Undo")
    hand.page.get_by_role("link", name="config.json").wait_for()


def move_share(hand: Hand) -> None:
    """Shift traffic on the service's page."""
    hand.link("api")
    hand.link("Routing")
    hand.button("Move shares")
    hand.click(hand.page.get_by_label("Share of api · v2"))
    hand.button("Save shares")
    hand.sees("Saved.")


def make_token(hand: Hand) -> None:
    """Create a token with a service identity."""
    hand.link("Access")
    hand.link("New token")
    hand.click(hand.page.get_by_label("Add to Service identities"))
    hand.type("web")
    hand.button("Save")
    hand.sees("Accessor")


def take_out(hand: Hand) -> None:
    """Put a node into maintenance through its own agent."""
    hand.link("Nodes")
    hand.link("node1")
    hand.button("Start maintenance")
    hand.sees("Node Maintenance Mode")


def save(hand: Hand) -> None:
    """Save a snapshot to a file."""
    hand.link("Snapshots")
    with hand.page.expect_download():
        hand.button("Save snapshot")


def look_at_root(hand: Hand) -> None:
    """View the root on the certificates page."""
    hand.link("Certificates")
    hand.sees("years left")


TASKS: dict[str, Callable[[Hand], None]] = {
    "What fails now, and with which output?": lambda hand: hand.sees("database connection refused"),
    "At which addresses is payments?": find,
    "Who leads, and how many servers may fail?": lambda hand: hand.sees("leader"),
    "Why can admin not call api?": ask_why,
    "Forbid a call that happens": forbid,
    "Change a key": change_key,
    "Bring back a key that was deleted by mistake": bring_back,
    "Give a canary more of the requests": move_share,
    "Make a token for the service web": make_token,
    "Take a node out of service": take_out,
    "Save a snapshot": save,
    "How long does the mesh's root certificate last?": look_at_root,
}


def main() -> None:
    """Print a line for each task."""
    from playwright.sync_api import sync_playwright

    with tempfile.TemporaryDirectory() as own, shop(Path(own)) as (agent, _), sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS, timeout=120_000)
        for name, do in TASKS.items():
            page = browser.new_page(viewport={"width": 1280, "height": 860})
            page.add_init_script(f"localStorage.setItem('lictor-token', '{ROOT}')")
            page.goto(f"http://127.0.0.1:{agent.ports['http']}/ui/")
            hand = Hand(page)
            hand.sees("api answers")
            do(hand)
            seconds = hand.clicks * CLICK + hand.keys * KEY or LOOK
            print(f"{name:50} {hand.clicks} clicks, {hand.keys} keys, {seconds:.0f} s", flush=True)
            page.close()
        browser.close()


if __name__ == "__main__":
    main()
