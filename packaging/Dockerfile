# An image that takes the place of apachepulsar/pulsar. From the root of the repository:
#   docker build --file packaging/Dockerfile --tag folio .

FROM rust:1.100-bookworm AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends busybox ca-certificates curl netcat-openbsd openssl python3
RUN rustup component add llvm-tools
WORKDIR /source
COPY . .
RUN packaging/build-binary
RUN packaging/image/lay-out target/dist/folio /image

# packaging/build-image reads this stage, and understands only these instructions, each on one line.
FROM scratch
COPY --from=build /image /
LABEL org.opencontainers.image.title=Folio
ENV PATH=/usr/local/bin:/usr/bin:/bin:/pulsar/bin
WORKDIR /pulsar
USER 10000
EXPOSE 6650/tcp
EXPOSE 8080/tcp
CMD ["bin/pulsar", "standalone"]
