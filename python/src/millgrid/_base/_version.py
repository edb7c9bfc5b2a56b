"""The package's version."""

VERSION = "0.8.0"
#: Coordinators choose by it which values of enums the package can read.
USER_AGENT = f"millgrid-python/{VERSION}"
