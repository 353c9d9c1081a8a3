# The image of a node: astromeshd, astromeshctl, the profiles, and an entrypoint that selects a profile.
#
#   docker build -f recipes/container/Dockerfile -t astromesh:latest .
#
# builds it from the root of the project. For an image that you distribute, add --build-arg PROFILED=yes: the programs then need
# less processor time, and the build takes several times as long (recipes/build.sh).
#
# It needs two images from a registry: RUST compiles the programs, and RUNTIME is the base. Without access to a registry, use
# recipes/container/offline.sh, which makes a RUNTIME and adds binaries that were built on the host (stage `prebuilt`). Builders
# without BuildKit build all stages before the selected one, so the stages that compile come last.

# A registry can replace the image behind a tag. To build on exactly the same images each time, name their digests:
#
#   --build-arg RUNTIME=debian:13-slim@sha256:… --build-arg RUST=rust:1.100.1-trixie@sha256:…
#
# docker buildx imagetools inspect debian:13-slim prints the digest.
ARG RUNTIME=debian:13-slim
ARG RUST=rust:1.100.1-trixie

# The configuration is a link into /dev/shm, so the entrypoint can write it as any user, with a read-only root file system, and on a
# full disk. A file can be mounted over the link.
#
# `COPY` and `docker cp` follow links, and a running container hides what they write to /dev/shm. The second link, which it hides
# too, leads them on to a file outside the volume, which the entrypoint finds. `RUN` cannot make that link in place.
FROM ${RUNTIME} AS links
RUN mkdir -p /links/etc/astromesh/agents /links/dev/shm \
    && ln -s /dev/shm/astromesh.yaml /links/etc/astromesh/runtime.yaml \
    && ln -s /etc/astromesh/copied.yaml /links/dev/shm/astromesh.yaml

# Everything but the binaries. The only program that the base must have is a shell, for the entrypoint.
FROM ${RUNTIME} AS base
ARG VERSION=0.3.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="Astromesh Maia" \
      org.opencontainers.image.description="Service discovery, load balancing and failover for agents and models" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
COPY --from=links /links/ /
COPY profiles/ /etc/astromesh/profiles/
COPY LICENSE recipes/container/entrypoint.sh /opt/astromesh/
# The container may run as any user. Copied files have the modes of the clone, which depend on its umask and its file system.
RUN chmod -R u=rwX,go=rX /etc/astromesh /opt/astromesh && chmod 755 /opt/astromesh/entrypoint.sh \
    && mkdir -p /run && mkdir -m 1777 /run/astromesh && chown 65532:65532 /run/astromesh \
    && echo 'astromesh:x:65532:65532:Astromesh:/run/astromesh:/bin/false' >> /etc/passwd \
    && echo 'astromesh:x:65532:' >> /etc/group
ENV PATH=/opt/astromesh:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# Outside the image, a node without a key listens on loopback. This is for commands that replace the entrypoint, as in the chart.
ENV ASTROMESH_DEFAULT_HOST=0.0.0.0
USER 65532:65532
WORKDIR /run/astromesh
EXPOSE 8000
# Does not depend on joining, so a node that is joining or in maintenance is not restarted.
HEALTHCHECK --interval=10s --timeout=5s --start-period=10s --retries=3 CMD ["astromeshctl", "healthcheck"]
ENTRYPOINT ["entrypoint.sh"]

# With static binaries from the folder `prebuilt` of the context. COPY fails if nothing matches, so the licence is copied too:
# builders without BuildKit also run this stage if there is no such folder.
FROM base AS prebuilt
COPY LICENSE prebuilt* /opt/astromesh/

# Docker repeats a step of the next stage only if the files that it copies from this one have changed.
FROM ${RUST} AS inputs
COPY . /clone
RUN bash /clone/recipes/container/build-inputs.sh /manifests /sources

# Static binaries run on any base.
FROM ${RUST} AS build
ARG PROFILED=no
WORKDIR /src
COPY --from=inputs /manifests/ ./
RUN if [ "$PROFILED" = yes ]; then rustup component add llvm-tools; else bash recipes/build.sh --static --quick; fi
COPY --from=inputs /sources/ ./
# Cargo compares times, and the sources may be older than the empty programs that it has just compiled.
RUN find . -path ./target -prune -o -name '*.rs' -exec touch {} + \
    && if [ "$PROFILED" = yes ]; then bash recipes/build.sh --static; else bash recipes/build.sh --static --quick; fi \
    && mkdir /built && cp --no-dereference target/dist/astromeshd target/dist/astromeshctl /built/

FROM base AS runtime
COPY --from=build /built/ /opt/astromesh/
