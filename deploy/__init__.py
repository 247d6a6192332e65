"""Packaging and deployment: packages, a unit, an image, and the site. `./dev release` builds them all."""
