#!/usr/bin/python3
"""Stands in for `nvidia-smi --query-gpu=FIELD,... --format=csv,noheader,nounits`, on idle cards."""

import json
import sys
from pathlib import Path

options = dict(word.split("=", 1) for word in sys.argv[1:])
for card in json.loads(Path("/usr/lib/gpus.json").read_text()):
    print(", ".join(str(card[field]) for field in options["--query-gpu"].split(",")))
