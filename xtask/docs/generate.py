"""Writes the generated pages of the manual. `cargo xtask docs` runs this."""

import argparse
from pathlib import Path

from reference import PAGES, render
from reference.sources import ROOT, Programs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory of the built programs")
    programs = Programs(parser.parse_args().programs.resolve())
    for page in PAGES:
        path, text = ROOT / "docs" / page, render(page, programs)
        if not path.exists() or path.read_text() != text:
            path.write_text(text)
            print(f"updated docs/{page}")


if __name__ == "__main__":
    main()
