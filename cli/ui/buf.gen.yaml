version: v2
clean: true
inputs:
  - directory: ../../proto/proto
    paths: [../../proto/proto/millgrid/v1]
plugins:
  - local: protoc-gen-es
    out: src/gen
    opt: target=ts
