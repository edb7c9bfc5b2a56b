"""The fixtures of the tests without machines."""

from terraform_cli import terraform  # noqa: F401
