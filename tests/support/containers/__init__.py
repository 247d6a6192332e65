"""Real containers for tests, without a registry of images, and without a trace on the machine."""
