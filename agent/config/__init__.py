"""Combines files, flags and environment into one immutable `Config` (`load.load_config`)."""
