# The manifests of all packages, with empty sources. The build copies them first, and so compiles the dependencies in a layer
# that stays valid until a manifest or the lock file changes.
FROM debian:bookworm-slim AS manifests
WORKDIR /src
COPY . .
RUN find . -type f ! -name Cargo.toml ! -name Cargo.lock ! -name lib.rs ! -name main.rs ! -name build.rs -delete \
 && find . -type d -empty -delete \
 && for file in $(find . -name '*.rs'); do echo 'fn main() {}' >"$file"; done

FROM rust:1-bookworm AS build
# 0 gives a slow program soon, for tests of the containers themselves.
ARG OPT_LEVEL=3
ENV CARGO_PROFILE_RELEASE_OPT_LEVEL=$OPT_LEVEL
# The image also makes backups, so its command line is optimised too.
ARG CLI_LEVEL=profile.release.package.trine-cli.opt-level=$OPT_LEVEL
WORKDIR /src
COPY --from=manifests /src .
RUN cargo build --release --locked --package trine --package trine-loadgen
COPY . .
# Cargo compares times, and the sources may be older than the empty files that they replace.
RUN find . -path ./target -prune -o -name '*.rs' -exec touch {} + \
 && cargo build --release --config "$CLI_LEVEL" --locked --package trine --package trine-loadgen
# In one folder, because older engines lose a layer between two copies from here. The certificates are for a Redis behind rediss://.
RUN mkdir -p /image/etc/ssl/certs /image/usr/local/bin \
 && install -Dm644 -t /image/usr/share/doc/trine NOTICE \
 && cp /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs/ \
 && cp target/release/trine target/release/trine-loadgen /image/usr/local/bin/

FROM debian:bookworm-slim
# The number is fixed: what is in a volume belongs to it, whatever image comes next.
RUN useradd --system --user-group --uid 10001 --create-home --home-dir /var/lib/trine trine
COPY --from=build /image /
# `docker run --publish` reaches only what listens on all interfaces of the container.
ENV TRINE_ALL_INTERFACES=true
USER trine
WORKDIR /var/lib/trine
VOLUME /var/lib/trine
ENTRYPOINT ["trine"]
CMD ["up"]
