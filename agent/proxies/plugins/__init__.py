"""The WebAssembly modules of plugins: when they are pulled, and where they are kept."""
