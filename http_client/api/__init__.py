"""The client of lictor's own HTTP API: for commands, the snapshot agent, the controller and the built-in proxy.

protocol  addresses, credentials, requests, errors and the indexes of blocking queries; no I/O
blocking  the driver for commands and threads
client    the driver for the event loop
"""
