# docker build -f deploy/Dockerfile -t steadfast:0.3.0 .
# Debug symbols: docker build -f deploy/Dockerfile --target debug --output target/debian .
FROM rust:1.95.0-bookworm AS build
WORKDIR /steadfast
COPY . .
RUN deploy/deb && dpkg-deb --extract target/debian/steadfast_*.deb /package

FROM scratch AS debug
COPY --from=build /steadfast/target/debian/steadfast-dbgsym_*.deb /

FROM debian:bookworm-slim
COPY --from=build /package/usr/bin/ /usr/bin/
RUN install --directory --owner=7301 --group=7301 --mode=700 /data
USER 7301:7301
# A subdirectory of the volume: a node creates its data directory, but not the parent.
ENV STEADFAST_DATA=/data/node STEADFAST_HTTP=0.0.0.0:7301 STEADFAST_PEER=0.0.0.0:7401
VOLUME /data
EXPOSE 7301 7401
ENTRYPOINT ["steadfast"]
CMD ["start"]
