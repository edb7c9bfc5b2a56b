"""Keeps what a fixture's results have on S3 besides their bytes.

With another ETag, a fetch takes a result for overwritten. Without its metadata, a retry keeps no copy of it.

Usage: stored_results.py DIRECTORY URL. This uploads the results of the fixture that is unpacked in DIRECTORY to a
prefix such as `http://127.0.0.1:9000/dev/fixture/results`.
"""

import hashlib
import hmac
import json
import os
import sys
from collections.abc import Mapping
from datetime import datetime, timezone
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree


def read_metadata(results: Path, url: str, variables: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """The user metadata of each object below a prefix, by path. `results` is the prefix's directory in the bucket."""
    metadata = {}
    for path in paths_in(results):
        headers, _ = call("HEAD", f"{url}/{quote(path)}", variables)
        metadata[path] = {name: value for name, value in headers.items() if name.startswith("x-amz-meta-")}
    return metadata


def upload_all(fixture: Path, url: str) -> None:
    """Uploads a fixture's results. Those from before rules version 10 have no metadata."""
    metadata = json.loads((fixture / "expected.json").read_text()).get("result_metadata", {})
    for path in paths_in(fixture / "results"):
        upload(f"{url}/{quote(path)}", (fixture / "results" / path).read_bytes(), metadata.get(path, {}))


def paths_in(directory: Path) -> list[str]:
    """The relative paths of all files below a directory."""
    return [str(file.relative_to(directory)) for file in sorted(directory.rglob("*")) if file.is_file()]


def upload(url: str, content: bytes, metadata: Mapping[str, str]) -> None:
    """Makes a multipart upload of one part, as a worker does, which gives the same ETag."""
    _, created = call("POST", f"{url}?uploads=", os.environ, metadata=metadata)
    upload_id = quote(ElementTree.fromstring(created).findtext("{*}UploadId", ""), safe="")

    headers, _ = call("PUT", f"{url}?partNumber=1&uploadId={upload_id}", os.environ, content)

    part = f"<Part><PartNumber>1</PartNumber><ETag>{headers['etag']}</ETag></Part>"
    completion = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    call("POST", f"{url}?uploadId={upload_id}", os.environ, completion.encode())


def call(
    method: str, url: str, variables: Mapping[str, str], body: bytes = b"", metadata: Mapping[str, str] | None = None
) -> tuple[dict[str, str], bytes]:
    """Signs a request with the credentials in `variables`, and returns the answer. The URL's query must be sorted."""
    address = urlsplit(url)
    now = datetime.now(timezone.utc).strftime("%Y%m%dT%H%M%SZ")
    digest = hashlib.sha256(body).hexdigest()
    headers = {"host": address.netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
    headers |= sorted((metadata or {}).items())
    names = ";".join(headers)
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    request = "\n".join([method, address.path, address.query, lines, names, digest])

    scope = f"{now[:8]}/{variables['AWS_REGION']}/s3/aws4_request"
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    signature = f"AWS4{variables['AWS_SECRET_ACCESS_KEY']}".encode()
    for word in [*scope.split("/"), text]:
        signature = hmac.digest(signature, word.encode(), "sha256")
    credential = f"Credential={variables['AWS_ACCESS_KEY_ID']}/{scope}"
    headers["authorization"] = f"AWS4-HMAC-SHA256 {credential}, SignedHeaders={names}, Signature={signature.hex()}"

    connection = HTTPConnection(address.netloc, timeout=60)
    connection.request(method, f"{address.path}?{address.query}", body, headers)
    response = connection.getresponse()
    answer = response.read()
    connection.close()
    if response.status != 200:
        sys.exit(f"{method} {url} was answered with {response.status}: {answer.decode()}")
    return {name.lower(): value for name, value in response.getheaders()}, answer


if __name__ == "__main__":
    upload_all(Path(sys.argv[1]), sys.argv[2])
