#!/usr/bin/env bash
# Usage: images.sh FOLDER, inside the sandbox, from the top of the repository.
#
# Builds Quorate's image, and stand-ins for rclone's and the pause image. Saves each as an archive.
set -euo pipefail
folder=$1

# Usage: derive FILE NAME ENTRYPOINT [PROGRAM]
derive() {
  local container
  container=$(buildah from --pull-never quorate)
  [ $# = 3 ] || buildah copy --quiet "$container" "$(realpath "$4")" /usr/bin/
  buildah config --entrypoint "$3" --cmd '' --volume /var/lib/quorate- "$container"
  buildah commit --quiet --rm --format docker "$container" "docker-archive:$folder/$1.tar:$2"
}

mkdir -p "$folder"
test/system/image/build.sh quorate
rclone=$(grep --only-matching 'rclone/rclone:.*' cluster/deploy/chart/values.yaml)
derive rclone "docker.io/$rclone" '["rclone"]' "$(command -v rclone)"
derive pause registry.test/pause:1 '["sleep", "infinity"]'
buildah push --quiet quorate "docker-archive:$folder/quorate.tar:registry.test/quorate:1"
