"""The MkDocs hook that adds the gRPC reference to the site. The repository has that text in its `.proto` files."""

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from reference import as_page, protos


def on_files(files: Files, config: MkDocsConfig) -> Files:
    files.append(File.generated(config, "reference/grpc.md", content=as_page(protos.grpc_page())))
    return files
