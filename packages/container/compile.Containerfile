# Compiles and packages drave on the distribution of the images, for `make container`. The build
# context is the checkout.
FROM docker.io/library/rust:1.100.1-slim-bookworm AS compile
COPY scripts/install-tools scripts/probe-libclang.c /tools/
RUN /tools/install-tools --packages && apt-get update && apt-get install -y --no-install-recommends rsync

COPY . /checkout
ARG BUILD_COMMIT
ARG BUILD_COMMIT_DATE
ARG CARGO_BUILD_JOBS=default
# All checkouts share this cache, and Cargo compares only modification times. rsync gives a new
# time to exactly those files whose content differs from the last build.
RUN --mount=type=cache,id=drave,target=/cache,sharing=locked \
    rsync --recursive --links --perms --checksum --delete /checkout/ /cache/checkout && \
    CARGO_HOME=/cache/cargo CARGO_TARGET_DIR=/cache/target make -C /cache/checkout packages \
      PACKAGES=/packages BUILD_COMMIT="$BUILD_COMMIT" BUILD_COMMIT_DATE="$BUILD_COMMIT_DATE"

FROM scratch
COPY --from=compile /packages /packages
