"""Calls of functions: how they travel, where they run, and how their results come back.

See `docs/design/python-calls.md`.
"""
