# The image contains one static binary and public CA roots, and runs as an unprivileged user.
# `make image` builds it from this file without Docker. With BuildKit or buildah:
#
#   make dist && docker build -f deploy/Dockerfile -t etcd-syncer .
#
# Docker's legacy builder also needs --build-arg TARGETARCH=amd64.
# Run the image with a read-only root file system and a volume for /var/lib/etcd-syncer.
FROM scratch
ARG TARGETARCH
COPY target/dist/etcd-syncer-linux-${TARGETARCH} /usr/local/bin/etcd-syncer
COPY LICENSE /usr/share/doc/etcd-syncer/LICENSE
COPY target/dist/etcd-syncer-third-party-notices.txt /usr/share/doc/etcd-syncer/third-party-notices.txt
# Mozilla's roots, for an archive in S3, and their licence.
COPY target/dist/ca-roots/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY target/dist/ca-roots/copyright /usr/share/doc/ca-certificates/copyright
# An empty directory that the user owns.
COPY --chown=65532:65532 target/dist/data /var/lib/etcd-syncer
USER 65532:65532
ENV PATH=/usr/local/bin \
    ETCD_SYNCER_DATA_DIR=/var/lib/etcd-syncer \
    ETCD_SYNCER_LISTEN_STATUS=0.0.0.0:2391
VOLUME /var/lib/etcd-syncer
EXPOSE 2390 2391
ENTRYPOINT ["/usr/local/bin/etcd-syncer"]
CMD ["run"]
