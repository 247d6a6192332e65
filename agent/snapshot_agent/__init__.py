"""`lictor snapshot agent`: a daemon that saves snapshots on a schedule, and the stores that it writes to.

It is a process of its own and uses only the HTTP API. No other package imports it, and it imports no command.
"""
