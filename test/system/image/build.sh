#!/usr/bin/env bash
# Usage: build.sh TAG, inside sandbox.sh, from the top of the repository.
#
# Builds the Dockerfile without a registry of images, on a stand-in for its base image.
set -euo pipefail
: "${IMAGE_SANDBOX:?Run these tests with: npm run test:image}"

dockerfile=cluster/deploy/Dockerfile
base=$(awk '$1 == "FROM" { print $2 }' $dockerfile | sort -u)
if ! [[ $base =~ ^node:([0-9]+)-([a-z]+)-slim$ ]]; then
  echo "There is no stand-in for the base image $base." >&2
  exit 1
fi
node=${BASH_REMATCH[1]} suite=${BASH_REMATCH[2]}

container=$(buildah from scratch)
root=$(buildah mount "$container")
# If apt has no source for Debian, debootstrap uses its default.
mirror=$(apt-get indextargets 'Label: Debian' | awk '/^Repo-URI: http/ && !seen++ { print $2 }')
debootstrap --variant=minbase "$suite" "$root" ${mirror:+"$mirror"}
chroot "$root" useradd --uid 1000 --create-home node
rm -r "${root:?}"/{usr/local,var/cache/apt}
# micromamba writes to the home folder, and finds its settings there.
for file in ~/.condarc ~/.mambarc; do [ ! -e "$file" ] || cp "$file" "$IMAGE_SANDBOX"; done
HOME=$IMAGE_SANDBOX micromamba create --yes --always-copy \
  --prefix "$root/usr/local" --relocate-prefix /usr/local --channel conda-forge "nodejs=$node"

settings=(--env PATH=/usr/local/bin:/usr/bin:/bin --env "npm_config_registry=$(npm config get registry)")
if [ -n "${NODE_EXTRA_CA_CERTS:-}" ]; then
  install --mode 644 "$NODE_EXTRA_CA_CERTS" "$root/etc/extra-ca.crt"
  settings+=(--env NODE_EXTRA_CA_CERTS=/etc/extra-ca.crt)
fi
buildah config "${settings[@]}" "$container"
buildah commit --quiet --rm --format docker "$container" "$base"

# Only Docker's format has a health check.
buildah bud --runtime runc --pull-never --network host --format docker \
  --file $dockerfile --ignorefile $dockerfile.dockerignore --tag "$1" .
