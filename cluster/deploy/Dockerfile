# From the top of the repository: docker build -f cluster/deploy/Dockerfile -t quorate .
FROM node:22-bookworm-slim AS build
WORKDIR /build
COPY . .
RUN npm ci && npm pack && npm install --global --ignore-scripts --prefix /opt/quorate ./quorate-*.tgz

FROM node:22-bookworm-slim
COPY --from=build /opt/quorate /opt/quorate
RUN install -d -o node -g node /var/lib/quorate
ENV PATH=/opt/quorate/bin:$PATH
ENV QUORATE_DATA=/var/lib/quorate/data
# [::] is every address, of IPv6 and of IPv4.
ENV QUORATE_LISTEN=[::]:7101
ENV QUORATE_METRICS_PORT=[::]:9101
USER 1000
VOLUME /var/lib/quorate
EXPOSE 7101 9101
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["node", "-e", "fetch('http://127.0.0.1:9101/health/ready').then((answer) => process.exit(answer.ok ? 0 : 1))"]
ENTRYPOINT ["kvctl"]
CMD ["serve"]
