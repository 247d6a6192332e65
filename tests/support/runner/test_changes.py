"""Where a change begins, in real repositories."""

import os
import subprocess

import pytest

from tests.support.runner.changes import find_change
from tests.support.tools import need_program


def git(folder, *arguments, hour=20):
    command = [need_program("git"), "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
    environment = {"PATH": os.environ["PATH"], "GIT_COMMITTER_DATE": f"2026-01-01T{hour:02}:00:00Z"}
    return subprocess.check_output(command, cwd=folder, env=environment, text=True).strip()


def commit(folder, name, hour=20):
    (folder / name).write_text(name)
    git(folder, "add", name)
    git(folder, "commit", "--message", name, hour=hour)


@pytest.fixture
def clone(tmp_path):
    git(tmp_path, "init", "origin")
    for name, hour in {"first": 1, "old": 2, "recent": 18, "newest": 19}.items():
        commit(tmp_path / "origin", name, hour)
    git(tmp_path, "clone", "origin", "clone")
    return tmp_path / "clone"


def test_on_a_new_machine_the_recent_commits_count(clone):
    assert find_change(clone, "", "").files == {"recent", "newest"}
    assert find_change(clone, "", "1" * 40).files == {"recent", "newest"}


def test_the_change_begins_after_the_last_run_that_passed(clone):
    assert find_change(clone, "", git(clone, "rev-parse", "HEAD~3")).files == {"old", "recent", "newest"}


def test_a_branch_is_compared_with_its_upstream_including_uncommitted_files(clone):
    commit(clone, "local")
    git(clone, "mv", "first", "moved")
    (clone / "not added ä").touch()
    assert find_change(clone, "", "").files == {"local", "first", "moved", "not added ä"}


def test_a_named_base_wins_and_must_exist(clone):
    assert find_change(clone, "HEAD~1", git(clone, "rev-parse", "HEAD")).files == {"newest"}
    with pytest.raises(ValueError, match="mian is not a revision"):
        find_change(clone, "mian", "")


def test_a_shallow_clone_and_an_archive_say_what_they_know(clone):
    git(clone, "clone", "--depth=1", clone.as_uri(), "shallow")
    assert "(the oldest commit of this clone): 0" in find_change(clone / "shallow", "", "").description
    (clone / "archive").mkdir()
    assert "no git history" in find_change(clone / "archive", "", "").description
