"""Parsers of the files and templates that users write: HCL, HIL, JSON and YAML."""
