"""Commands for the key-value store: `kv …` and `lock`."""
