"""The life of an installation, on three real nodes."""
