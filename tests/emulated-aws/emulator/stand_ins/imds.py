"""Reads the instance metadata, on an emulated machine."""

from urllib.request import Request, urlopen

URL = "http://169.254.169.254/latest"


def read(path: str) -> bytes:
    life = {"x-aws-ec2-metadata-token-ttl-seconds": "60"}
    token = urlopen(Request(f"{URL}/api/token", method="PUT", headers=life)).read()
    return bytes(urlopen(Request(f"{URL}/{path}", headers={"x-aws-ec2-metadata-token": token})).read())
