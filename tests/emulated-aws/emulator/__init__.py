"""An emulated AWS account. `cloud` serves the APIs, and `account` adds machines and a network. See ../README.md."""

import os
from pathlib import Path
from typing import Any

ACCOUNT, REGION = "123456789012", "eu-central-1"
ZONES = [f"{REGION}{letter}" for letter in "abc"]
#: The id of an image with Millgrid installed. `images.json` has it, and the stock images.
IMAGE = "ami-0123456789abcdef0"
#: Where the APIs listen, in a network namespace of their own.
PORT = 4566
URL = f"http://127.0.0.1:{PORT}"
#: The environment of the account's administrator.
OPERATOR = {"AWS_ACCESS_KEY_ID": "operator", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_EC2_METADATA_DISABLED": "true"}
HERE = Path(__file__).parent
REPOSITORY = HERE.parents[2]

#: Parameters and results of API calls, as boto3 has them.
Values = dict[str, Any]

# Moto's own catalog of images takes seconds to load.
os.environ["MOTO_AMIS_PATH"] = str(HERE / "images.json")
# Otherwise gRPC complains about each subprocess.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
