"""Completion scripts for bash, zsh and fish, and their installation into start-up files.

See `agent.cli.completion` for the protocol.
"""

import os
import shlex
import shutil
import sys
from pathlib import Path

from agent.cli.output import fail
from model.go.errors import go_text

SCRIPTS = {
    "bash": r"""# Completion of lictor for bash: source <(lictor completion bash)
_lictor() {
    local IFS=$'\n'
    COMPREPLY=($(COMP_LINE=$COMP_LINE COMP_POINT=$COMP_POINT lictor "$1" "$2" "$3" 2>/dev/null))
    # A folder, a flag that wants a value: the user goes on typing.
    if [[ ${#COMPREPLY[@]} -eq 1 && ${COMPREPLY[0]} == *[/=] ]]; then
        compopt -o nospace
    fi
}
complete -F _lictor lictor
""",
    "zsh": r"""#compdef lictor
# Completion of lictor for zsh: source <(lictor completion zsh), or a file _lictor in a folder of $fpath
_lictor() {
    local -a open done
    local word line="${(j: :)words[1,CURRENT-1]} $PREFIX"
    for word in ${(f)"$(COMP_LINE=$line COMP_POINT= lictor lictor "$PREFIX" "" 2>/dev/null)"}; do
        if [[ $word == *[/=] ]]; then open+=("$word"); else done+=("$word"); fi
    done
    compadd -Q -S '' -a open
    compadd -Q -a done
}
(( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
compdef _lictor lictor
# From a folder of $fpath, the whole file is the function, and called to complete.
if [[ $funcstack[1] == _lictor ]]; then _lictor "$@"; fi
""",
    "fish": r"""# Completion of lictor for fish: lictor completion fish | source
function __lictor
    env LICTOR_COMPLETE_RAW=1 COMP_LINE=(commandline -cp) lictor lictor (commandline -ct) 2>/dev/null
end
complete -c lictor -f -a '(__lictor)'
""",
}
"""The scripts printed by `lictor completion SHELL`."""
SYSTEM_PATHS = {
    "bash": "share/bash-completion/completions/lictor",
    "zsh": "share/zsh/site-functions/_lictor",
    "fish": "share/fish/vendor_completions.d/lictor.fish",
}
"""Their system-wide locations below /usr or another prefix, which need no changes to users' files."""
FLAGS = ("autocomplete-install", "autocomplete-uninstall")


def install_completion(words: list[str]) -> int:
    """Run `-autocomplete-install` or `-autocomplete-uninstall`, which change the user's start-up files."""
    name = words[0].removeprefix("-").removeprefix("-")
    if name not in FLAGS or not words[0].startswith("-"):
        return fail(f"flag provided but not defined: {words[0]}")
    if len(words) > 1:
        return fail(f"-{name} takes no other arguments, but got {words[1]!r}")
    home = Path(os.environ.get("HOME") or Path.home())
    is_lictor = Path(sys.argv[0]).name == "lictor"
    program = (
        os.path.abspath(shutil.which(sys.argv[0]) or sys.argv[0]) if is_lictor else shutil.which("lictor") or "lictor"
    )
    try:
        changed = _install(home, program) if name == FLAGS[0] else _uninstall(home, program)
    except OSError as error:
        return fail(f"Error: {go_text(error)}")
    if isinstance(changed, str):
        return fail(f"Error: {changed}")
    outcome = (
        "Completion for lictor is enabled in new shells"
        if name == FLAGS[0]
        else "Completion for lictor is disabled in new shells"
    )
    for path in changed:
        print(f"{outcome}: {path}")
    return 0


def _startup_lines(home: Path, program: str) -> dict[Path, str]:
    """Return the existing start-up files, with the line for each."""
    command = shlex.quote(program)
    bash = f"complete -C {command} lictor"
    lines_by_file = {path: bash for path in (home / ".bashrc", home / ".bash_profile") if path.is_file()}
    if len(lines_by_file) == 2:
        del lines_by_file[home / ".bash_profile"]  # It usually reads .bashrc.
    if (home / ".zshrc").is_file():
        lines_by_file[home / ".zshrc"] = (
            f"autoload -U +X bashcompinit && bashcompinit; complete -o nospace -C {command} lictor"
        )
    return lines_by_file


def _fish_directory(home: Path) -> Path:
    return Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config") / "fish"


def _install(home: Path, program: str) -> list[Path] | str:
    changed: dict[Path, str | None] = {}
    existing = []
    for path, line in _startup_lines(home, program).items():
        text = path.read_text(errors="surrogateescape")
        if line in text.split("\n"):
            existing.append(path)
            continue
        changed[path] = text + ("" if text.endswith("\n") or not text else "\n") + line + "\n"
    if _fish_directory(home).is_dir():
        path = _fish_directory(home) / "completions" / "lictor.fish"
        if path.exists():
            existing.append(path)
        else:
            changed[path] = SCRIPTS["fish"]
    if not changed:
        return (
            f"already installed in {existing[0]}"
            if existing
            else f"no .bashrc, .bash_profile, .zshrc or fish in {home}"
        )
    return _write(changed)


def _uninstall(home: Path, program: str) -> list[Path] | str:
    changed: dict[Path, str | None] = {}
    for path, line in _startup_lines(home, program).items():
        lines = path.read_text(errors="surrogateescape").split("\n")
        if line in lines:
            changed[path] = "\n".join(existing_line for existing_line in lines if existing_line != line)
    path = _fish_directory(home) / "completions" / "lictor.fish"
    if path.exists():
        changed[path] = None
    return _write(changed) or f"not installed in {home}"


def _write(texts: dict[Path, str | None]) -> list[Path]:
    """Change all files or none, and return them. Startup files are often symlinks; these are kept. Raises OSError."""
    from agent.cli.output_files import write_files

    files = {path.resolve(): os.fsencode(text) for path, text in texts.items() if text is not None}
    write_files({**files, **{path: None for path, text in texts.items() if text is None}}, make_directories=True)
    return list(texts)
