"""AWS under its real names, over TLS: moto, Auto Scaling and the metadata service, behind the plan's IAM policies."""

from __future__ import annotations

import json
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from balancer import tunnel
from groups import Groups, Invalid
from hardware import METADATA
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from provider import ACCOUNT, REGION
from shell import repeat, run
from werkzeug.serving import DechunkedInput
from werkzeug.test import Client

SERVICES = ["autoscaling", "ec2", "logs", "monitoring", "s3", "ssm", "sts"]
TOKEN_LIFE = "x-aws-ec2-metadata-token-ttl-seconds"
#: Status, headers and body.
Answer = tuple[int, dict[str, str], bytes]


class Endpoints:
    """Serves at the gateway. A caller is known by its address; signatures aren't verified."""

    def __init__(self, groups: Groups, gateway: str, bucket: str, home: Path) -> None:
        self._groups, self._bucket = groups, bucket
        self._moto = Client(DomainDispatcherApplication(create_backend_app), use_cookies=False)
        # Moto's conditional puts are atomic only while it gets one request at a time.
        self._moto_lock = threading.Lock()
        self.names = {f"{name}.{REGION}.amazonaws.com": gateway for name in [*SERVICES, f"{bucket}.s3"]}
        self.names["iam.amazonaws.com"] = gateway
        #: Calls of machines that their roles don't allow.
        self.denied: set[str] = set()
        services, metadata = Server((gateway, 443), Request), Server((METADATA, 80), Request)
        tls = certified(list(self.names), home)
        services.socket = tls.wrap_socket(services.socket, server_side=True, do_handshake_on_connect=False)
        for server, answer in [(services, self._service), (metadata, self._metadata)]:
            server.answer = answer
            repeat(server.serve_forever, 0)

    def _metadata(self, request: Request, _: bytes) -> Answer:
        instance = self._groups.at(request.client_address[0])
        if instance and (request.command, request.path) == ("PUT", "/latest/api/token"):
            return 200, {TOKEN_LIFE: request.headers[TOKEN_LIFE]}, instance.id.encode()
        if not instance or request.headers["x-aws-ec2-metadata-token"] != instance.id:
            return 401, {}, b""
        fact = instance.metadata.get(request.path.removeprefix("/latest/"))
        return (404, {}, b"") if fact is None else (200, {}, fact.encode())

    def _service(self, request: Request, body: bytes) -> Answer:
        host, instance = request.headers["host"], self._groups.at(request.client_address[0])
        service = host.removeprefix(f"{self._bucket}.").split(".")[0]
        form = dict(parse_qsl(urlsplit(request.path).query if service == "s3" else body.decode("latin-1"), True))
        # `doctor` asks for the list of buckets, and expects the refusal.
        if instance and host.startswith("s3.") and urlsplit(request.path).path == "/":
            return 403, {}, xml({"Error": {"Code": "AccessDenied"}}).encode()
        # Everybody may ask who they are.
        if instance and service != "sts":
            action, resource = self._need(service, request, form, body)
            if not instance.role.allows(action, resource, form):
                self.denied.add(f"{instance.role.name}: {action} {resource or ''} {form.get('prefix', '')}")
                return 403, {}, xml({"Error": {"Code": "AccessDenied", "Message": action}}).encode()
        if service == "autoscaling":
            return self._auto_scaling(form)
        if request.headers["x-amz-target"] == "AmazonSSM.StartSession":
            return self._session(json.loads(body))
        headers = {name: value for name, value in request.headers.items() if name.lower() != "transfer-encoding"}
        with self._moto_lock:
            said = self._moto.open(request.path, f"https://{host}", method=request.command, headers=headers, data=body)
        if instance and form.get("Action") == "AttachVolume" and said.status_code == 200:
            instance.machine.attach(form["VolumeId"])
        return said.status_code, dict(said.headers), said.data

    def _need(self, service: str, request: Request, form: dict[str, str], body: bytes) -> tuple[str, str | None]:
        """The action and the resource of a call, as AWS's Service Authorization Reference has them."""
        if service == "ssm":
            name = json.loads(body)["Name"]
            return f"ssm:{request.headers['x-amz-target'].split('.')[1]}", f"arn:aws:ssm:{REGION}:{ACCOUNT}:parameter{name}"
        if service == "logs":
            stream = "log-group:{logGroupName}:log-stream:{logStreamName}".format(**json.loads(body))
            return f"logs:{request.headers['x-amz-target'].split('.')[1]}", f"arn:aws:logs:{REGION}:{ACCOUNT}:{stream}"
        if service != "s3":
            return f"{service.replace('monitoring', 'cloudwatch')}:{form['Action']}", None
        bucket = f"arn:aws:s3:::{self._bucket}"
        key = unquote(urlsplit(request.path).path).removeprefix(f"/{self._bucket}").removeprefix("/")
        if not key:
            return "s3:ListBucketMultipartUploads" if "uploads" in form else "s3:ListBucket", bucket
        if request.command in ("PUT", "POST"):
            action = "PutObject"
        elif "uploadId" in form:
            action = "AbortMultipartUpload" if request.command == "DELETE" else "ListMultipartUploadParts"
        else:
            action = ("DeleteObject" if request.command == "DELETE" else "GetObject") + "Version" * ("versionId" in form)
        return f"s3:{action}", f"{bucket}/{key}"

    def _session(self, asked: Any) -> Answer:
        (near,), (far,) = (asked["Parameters"][name] for name in ["localPortNumber", "portNumber"])
        tunnel(int(near), (self._groups.instances[asked["Target"]].address, int(far)))
        return 200, {}, json.dumps({"SessionId": "1", "TokenValue": "", "StreamUrl": ""}).encode()

    def _auto_scaling(self, form: dict[str, str]) -> Answer:
        action = form["Action"]
        try:
            with self._groups.lock:
                result = getattr(self._groups, action)(form)
        except Invalid as why:
            return 400, {}, xml({"ErrorResponse": {"Error": {"Code": "ValidationError", "Message": why}}}).encode()
        return 200, {}, xml({f"{action}Response": {f"{action}Result": result}}).encode()


class Server(ThreadingHTTPServer):
    request_queue_size = 256
    answer: Any

    def handle_error(self, request: Any, client_address: Any) -> None:
        # Machines vanish in the middle of their calls.
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(request, client_address)


class Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def respond(self) -> None:
        chunked = self.headers["transfer-encoding"] == "chunked"
        sent = DechunkedInput(self.rfile).read() if chunked else self.rfile.read(int(self.headers["content-length"] or 0))
        status, headers, body = self.server.answer(self, sent)
        self.send_response_only(status)
        headers = {name.lower(): value for name, value in headers.items()}
        if self.command != "HEAD":
            headers["content-length"] = str(len(body))
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_DELETE = do_GET = do_HEAD = do_POST = do_PUT = respond


def xml(value: object) -> str:
    """A value in the XML of AWS's query protocol."""
    if isinstance(value, dict):
        return "".join(f"<{name}>{xml(inner)}</{name}>" for name, inner in value.items())
    return "".join(xml({"member": one}) for one in value) if isinstance(value, list) else str(value)


def certified(names: list[str], home: Path) -> ssl.SSLContext:
    """TLS for these names, by a new authority that is written to `aws-ca.pem`."""

    def issue(name: str, *more: object) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", home / f"{name}.key"]
        run("openssl", "req", "-x509", *key, "-out", home / f"{name}.pem", "-subj", f"/CN={name}", *more)

    issue("aws-ca", "-addext", "keyUsage=keyCertSign")
    signer = ["-CA", home / "aws-ca.pem", "-CAkey", home / "aws-ca.key"]
    issue("aws", *signer, "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=DNS:{',DNS:'.join(names)}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(home / "aws.pem", home / "aws.key")
    return context
