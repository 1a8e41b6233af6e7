# From the top of a clone, or of the installed package:
# docker build -f cluster/deploy/Dockerfile -t quorate .
# A node needs QUORATE_IDENTITY or QUORATE_INSECURE=true, and a new cluster `kvctl cluster init`.
FROM node:24-bookworm-slim AS build
COPY . /build
WORKDIR /opt/quorate/lib/node_modules/quorate
# A clone is packed, unpacked and given its lock file, which `npm install --global` would ignore.
# The package is already built and has no lock file, so it gets the newest dependencies it allows.
# Only its code is copied, because its folder may also hold a user's private keys.
# TypeScript is also an optional peer of valibot, so --omit=dev alone would keep it.
RUN if [ -e /build/tsconfig.json ]; then \
    (cd /build && npm ci && npm pack) \
    && tar -xf /build/quorate-*.tgz --strip-components 1 \
    && cp /build/package-lock.json . \
    && npm ci --omit=dev --omit=optional --ignore-scripts; \
  else \
    cp -R /build/package.json /build/LICENSE /build/dist /build/node_modules . \
    && npm pkg delete devDependencies \
    && npm install --omit=optional --ignore-scripts; \
  fi \
  && rm package-lock.json \
  && chmod +x dist/cli/kvctl.js \
  && mkdir /opt/quorate/bin \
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
