# From the top of the repository: docker build -f cluster/deploy/Dockerfile -t quorate .
FROM node:24-bookworm-slim AS build
WORKDIR /build
COPY . .
# The package is unpacked and given the lock file, which `npm install --global` would ignore.
# TypeScript is also an optional peer of valibot, so --omit=dev alone would keep it.
RUN npm ci && npm pack \
  && mkdir -p /opt/quorate/bin /opt/quorate/lib/node_modules/quorate \
  && cd /opt/quorate/lib/node_modules/quorate \
  && tar -xf /build/quorate-*.tgz --strip-components 1 \
  && cp /build/package-lock.json . \
  && npm ci --omit=dev --omit=optional --ignore-scripts \
  && rm package-lock.json \
  && ln -s ../lib/node_modules/quorate/dist/cli/kvctl.js /opt/quorate/bin/kvctl

FROM node:24-bookworm-slim
COPY --from=build /opt/quorate /opt/quorate
# A user id that the platform assigns, as on OpenShift, has the group 0.
RUN install -d -o node -g root -m 775 /var/lib/quorate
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
