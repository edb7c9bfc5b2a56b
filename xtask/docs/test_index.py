"""The manual's first page is a complete table of contents."""

import re

from reference.sources import ROOT

#: It is generated into the site only, so a link to it would be broken in the repository.
SITE_ONLY = "reference/grpc.md"


def test_the_index_links_every_page() -> None:
    docs = ROOT / "docs"
    pages = {page.relative_to(docs).as_posix() for page in docs.rglob("*.md")}
    linked = set(re.findall(r"\]\(([^)#]+\.md)", (docs / "index.md").read_text()))
    assert pages - linked - {"index.md", SITE_ONLY} == set()
