# From source: docker build -f deploy/Dockerfile -t steadfast:0.7.0 .
# Debug symbols: docker build -f deploy/Dockerfile --target debug --output target/debian .
# deploy/release makes the image from static programs instead, without compiling or running anything in it.
ARG FILES=compiled

FROM rust:1.100.1-bookworm AS build
WORKDIR /steadfast
COPY . .
RUN deploy/deb && dpkg-deb --extract target/debian/steadfast_*.deb /package

FROM scratch AS debug
COPY --from=build /steadfast/target/debian/steadfast-dbgsym_*.deb /

FROM debian:bookworm-slim AS compiled
COPY --from=build /package/usr/bin/ /usr/bin/
COPY --from=build /package/usr/lib/steadfast/backup /usr/lib/steadfast/
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN install --directory --owner=7301 --group=7301 --mode=700 /data

FROM scratch AS prebuilt
COPY root/ /
COPY --chown=7301:7301 data/ /data/

FROM ${FILES}
USER 7301:7301
ENV PATH=/usr/bin:/bin
# A subdirectory of the volume: a node creates its data directory, but not the parent.
ENV STEADFAST_DATA=/data/node
# A node refuses to listen at these without a token, unless it is told to be insecure.
ENV STEADFAST_HTTP=0.0.0.0:7301 STEADFAST_PEER=0.0.0.0:7401 STEADFAST_REDIS=0.0.0.0:7501
VOLUME /data
EXPOSE 7301 7401 7501 7601 7701 7801
ENTRYPOINT ["steadfast"]
CMD ["start"]
