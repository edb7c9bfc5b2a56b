"""Makes one call of the AWS Batch API. Usage: millgrid batch exec -- python3 batch_call.py OPERATION JSON."""

import os
import sys
from urllib.error import HTTPError
from urllib.request import urlopen

operation, request = sys.argv[1:]
try:
    with urlopen(f"{os.environ['AWS_ENDPOINT_URL_BATCH']}/v1/{operation}", request.encode()) as response:
        print(response.read().decode())
except HTTPError as error:
    sys.exit(error.read().decode())
