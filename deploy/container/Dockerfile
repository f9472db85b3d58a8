# Image with `cairn` and `cairnd`. Build it from the repository root:
#
#   docker build -f deploy/container/Dockerfile -t example.com/cairn:0.2.0 \
#       --build-arg CAIRN_COMMIT="$(git rev-parse --short=12 HEAD)" .
#
# This file is untested: the test environment cannot build images.

FROM rust:1.95-bookworm AS build
WORKDIR /src
# Copy only the required paths: copying everything would include the target directory.
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY store store
COPY client client
COPY node node
# These crates are not built here, but cargo needs every member of the workspace.
COPY sim sim
COPY tests tests
# The example configuration is compiled into `cairnd`.
COPY deploy/config.example.toml deploy/config.example.toml
# Commit id for --version. The Git repository is not copied into the image.
ARG CAIRN_COMMIT
RUN cargo build --profile dist --locked -p cairn-client -p cairn-node --bin cairn --bin cairnd

# The scripts in deploy/kubernetes need a base image with a shell.
FROM debian:bookworm-slim
# CA certificates are required to connect to an object store for global storage.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/target/dist/cairn /src/target/dist/cairnd /usr/local/bin/
# The manifests in deploy/kubernetes use the same id. It needs no entry in /etc/passwd.
USER 10001:10001
CMD ["cairnd", "--help"]
