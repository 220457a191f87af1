# Tells `npm run protobuf` how to generate ../generated/ from the schemas in this directory.
version: v2
clean: true
inputs:
  - directory: .
plugins:
  - local: protoc-gen-es
    out: ../generated
    opt: [target=ts, import_extension=ts]
