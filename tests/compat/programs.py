"""The parts of the interface that the programs report without a grid: flags and configuration keys."""

import contextlib
import http.server
import json
import os
import re
import subprocess
import tempfile
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

NAMES = ("millgrid", "millgrid-coordinator", "millgrid-worker", "millgrid-machine")

#: The configuration file that the CLI reads. The other programs get the same path as an argument.
FILE = ".config/millgrid/config.toml"
#: For each program, the arguments that make it read the file, and the headers of the file's tables.
CONFIGURATIONS = {
    "millgrid": (["context", "ls"], ["", "[context.name]"]),
    "millgrid-coordinator": (["--config", FILE], ["", "[[pool]]", "[[aws_role]]", "[[oidc_provider]]"]),
    "millgrid-worker": (["--config", FILE], [""]),
    "millgrid-machine": (["prepare", "--root", ".", "--user-data", FILE], ["", "[volume]", "[scratch]", "[[efs]]"]),
}


def environment(home: str) -> dict[str, str]:
    """Returns an environment without the user's configuration or credentials."""
    return {"PATH": os.environ["PATH"], "HOME": home, "AWS_EC2_METADATA_DISABLED": "true", "NO_COLOR": "1"}


def flags(program: Path, *words: str) -> Iterator[str]:
    """Yields the flags, possible values and subcommands in a command's help, recursively."""
    scope = " ".join(["flag", program.name, *words])
    yield scope
    # A wide terminal keeps lists of values on one line.
    variables = {**environment("/nonexistent"), "COLUMNS": "10000"}
    # Without `--all`, `millgrid --help` is only an overview. Other commands and older releases ignore it.
    text = subprocess.check_output([program, *words, "--help", "--all"], text=True, env=variables, timeout=60)
    heading, flag = "", ""
    for line in text.partition("Usage:")[2].splitlines():
        if line[:1].strip():
            heading, flag = line, ""
        elif heading == "Commands:":
            if (command := re.match(r"  ([a-z][\w-]*)", line)) and command[1] != "help":
                yield from flags(program, *words, command[1])
        elif option := re.match(r"(?:  (-\w)(?:, |\b)| {6}(?=--))(--[\w-]+)?( <|\[=| \[<)?", line):
            names = [name for name in option.group(1, 2) if name]
            yield from (f"{scope} {name}{' VALUE' if option[3] else ''}" for name in names)
            if option[3] == "[=":
                # Such a value must be attached, so the flag alone can't swallow the next word.
                yield from (f"{scope} {name}" for name in names)
            flag = names[-1]
        elif re.match(r"  [<\[]", line):
            flag = "ARGUMENT"
        if flag:
            listed = re.search(r"\[possible values: ([^]]+)]", line)
            values = listed[1].split(", ") if listed else re.findall(r"^ {10}- ([\w-]+)(?::|$)", line)
            yield from (f"{scope} {flag} = {value}" for value in values)


def config_keys(built: Path, hints: Iterable[str]) -> Iterator[str]:
    """Yields the keys that each program accepts, and those of job files.

    No program lists its keys, so this tries candidates: the program's flags and keys in `hints`, and the words of its
    error about an unknown key.
    """
    lines = list(hints)
    with tempfile.TemporaryDirectory() as home, _fake_metadata() as endpoint:
        variables = environment(home)
        variables.update(AWS_EC2_METADATA_SERVICE_ENDPOINT=endpoint, AWS_EC2_METADATA_DISABLED="false")
        Path(home, FILE).parent.mkdir(parents=True)

        def unknown(name: str, table: str, key: str) -> str | None:
            # No key takes this value, so the program stops before it does anything.
            Path(home, FILE).write_text(f"{table}\n{key} = [[[true]]]\n")
            command = [str(built / name), *CONFIGURATIONS[name][0]]
            ended = subprocess.run(command, cwd=home, env=variables, capture_output=True, text=True, timeout=60)
            if ended.returncode <= 0:
                raise RuntimeError(f"{name} did not refuse an invalid value of `{key}`: {ended.stderr}")
            return ended.stderr if re.search(r"unknown (key|field)", ended.stderr) else None

        for name, (_, tables) in CONFIGURATIONS.items():
            for table in tables:
                scope = f"config {name} {table.strip('[]')}{'.' if table else ''}"
                error = unknown(name, table, "no_such_key")
                if error is None:
                    raise RuntimeError(f"{name} does not report an unknown key in {table or 'the top-level table'}")
                candidates = set(re.findall(r"[a-z][a-z0-9_]*", error))
                for prefix in [scope] if table else [scope, f"flag {name} --"]:
                    found = (line.removeprefix(prefix).split()[0] for line in lines if line.startswith(prefix))
                    candidates.update(key.replace("-", "_") for key in found if "." not in key)
                yield from (scope + key for key in candidates if unknown(name, table, key) is None)
        schema = json.loads(subprocess.check_output([built / "millgrid", "schema", "job"], env=variables, timeout=60))
    yield from _schema_keys("config job-file ", schema, schema)


def _schema_keys(scope: str, node: Any, root: Any) -> Iterator[str]:
    if not isinstance(node, dict):
        return
    for key, child in node.get("properties", {}).items():
        yield scope + key
        yield from _schema_keys(f"{scope}{key}.", child, root)
    children = [node.get("items"), node.get("additionalProperties")]
    children += [child for keyword in ("allOf", "anyOf", "oneOf") for child in node.get(keyword, [])]
    if "$ref" in node:
        target = root
        for part in node["$ref"].split("/")[1:]:
            target = target[part]
        children.append(target)
    for child in children:
        yield from _schema_keys(scope, child, root)


class _Metadata(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("X-aws-ec2-metadata-token-ttl-seconds", "21600")
        self.send_header("Content-Length", "4")
        self.end_headers()
        self.wfile.write(b"fake")

    do_PUT = do_GET

    def log_message(self, format: str, *args: Any) -> None:
        pass


@contextlib.contextmanager
def _fake_metadata() -> Iterator[str]:
    """Serves EC2 instance metadata on loopback, because `millgrid-machine` reads that before its user data."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), _Metadata) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
