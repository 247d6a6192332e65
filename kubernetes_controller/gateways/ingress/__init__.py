"""Serves Ingresses: each class becomes a Gateway, and their rules become HTTPRoutes, in memory only. Pure.

objects      the fields that are read, and which class an Ingress has
annotations  what the annotations of other controllers mean for an Ingress
tolerance    the unknown annotations that an upgrade leaves without effect
paths        what a path matches, and what is closed in its place
hosts        the paths and certificates of each host, from all Ingresses of a class
documents    the documents of the Gateway API for those
binding      puts these together
"""
