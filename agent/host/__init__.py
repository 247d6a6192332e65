"""The agent as a process on its host: the data directory, signals, the PID file and systemd."""
