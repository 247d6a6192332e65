"""The command line: a thin layer over the HTTP API; see `main.main`.

A command is a function `(flags) -> exit code`; the table beside it in `commands/` has its name, flags and help.
Modules are imported only when their command runs, so that short commands start fast.
"""
