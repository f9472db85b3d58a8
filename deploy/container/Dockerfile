# Image with the Debian package, which must be in the build context. In a directory with a release's files:
#
#   DOCKER_BUILDKIT=1 docker build --tag IMAGE .
#
# In a checkout, deploy/container/build makes both the package and the image.

# The base needs a glibc at least as new as the package requires, and a shell for the chart and the manifests.
ARG BASE=debian:bookworm-slim
FROM $BASE

# The chart and the manifests use these ids. The package keeps a user that exists.
RUN groupadd --gid 10001 cairn \
    && useradd --uid 10001 --gid cairn --home-dir /var/lib/cairn --shell /usr/sbin/nologin cairn

# Global storage in an object store needs the certificates, and --sync needs fuse3. The package's configuration would
# name every node after the build's host.
RUN --mount=type=bind,target=/packages \
    apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates fuse3 \
        "$(ls -v /packages/cairn_*_"$(dpkg --print-architecture)".deb | tail -n 1)" \
    && rm -rf /var/lib/apt/lists/* /etc/cairn/cairnd.toml

# A new volume gets the owner of the directory that it covers, or else root.
RUN install -d -o cairn -g cairn /data

# fusermount3 cannot unmount without this link. Docker adds it to a container, but containerd does not.
RUN ln -sf /proc/mounts /etc/mtab

USER 10001:10001
CMD ["cairnd", "--help"]
