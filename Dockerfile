# `cargo xtask dist` replaces the first stage with its own binary, and BASE with a system from Debian's packages.
ARG BASE=debian:bookworm-slim

FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN CARGO_PROFILE_DIST_STRIP=true cargo install --locked --profile dist --path apps/packhorse --root /out

FROM $BASE
RUN apt-get update \
    && apt-get upgrade -y \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && apt-get clean \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 packhorse \
    && useradd --uid 10001 --gid packhorse --home-dir /var/lib/packhorse --shell /usr/sbin/nologin packhorse \
    && install -d -m 0700 -o packhorse -g packhorse /var/lib/packhorse
COPY --from=build /out/bin/packhorse /usr/local/bin/packhorse
# Fails if the binary needs a newer C library than the base has.
RUN packhorse version
COPY packaging/container.toml /etc/packhorse/packhorse.toml

USER 10001:10001
WORKDIR /var/lib/packhorse
VOLUME /var/lib/packhorse
ENV PACKHORSE_CONFIG=/etc/packhorse/packhorse.toml
EXPOSE 5671 5672 8672 61613 61616
HEALTHCHECK --interval=10s --timeout=5s --start-period=2m \
    CMD ["curl", "--fail", "--silent", "--noproxy", "*", "http://127.0.0.1:8672/readyz"]
ENTRYPOINT ["packhorse"]
CMD ["serve"]
