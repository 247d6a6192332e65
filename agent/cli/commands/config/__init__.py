"""Commands for configuration entries and documents: `config …`."""
