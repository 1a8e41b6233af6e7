#!/bin/sh
# Usage: download-chain.sh REMOTE FOLDER [TIME]
# Downloads what `kvctl restore` needs for the last snapshot up to TIME, such as
# 2026-12-18T16:00:00.000Z. It runs in rclone's image, which has only BusyBox.
# kvctl verifies the files. This script makes only the checks that need files which it leaves out.
set -eu
export LC_ALL=C
remote=${1:?usage: download-chain.sh REMOTE FOLDER [TIME]}
folder=$2
until=${3:-9999-12-31T23:59:59.999Z}
last_second=$(echo "${until%.*}Z" | tr -d ':-')

fail() { echo "error: $*" >&2; exit 1; }
download() { rclone copyto --verbose "$remote/$1" "$folder/$1"; }
is_too_late() { [ "${1%%-*}" \> "$last_second" ]; }
# Usage: field NAME FILE. Prints a text field of a backup's header, or nothing.
field() { gunzip -c "$2" 2>/dev/null | head -n 1 | sed -n "s/.*[{,]\"$1\":\"\([^\"]*\)\".*/\1/p"; }
# Downloads only the start of a backup, which has its header, to the file $start.
peek() { rclone cat --count 131072 "$remote/$1" >"$start"; }

mkdir -p "$folder"
start=$folder/start.gz
trap 'rm -f "$start"' EXIT
listing=$(rclone lsf --files-only "$remote")
names=$(echo "$listing" | grep -E '^[0-9]{8}T[0-9]{6}Z-(full|changes)\.jsonl\.gz$' | sort -r)
exists() { echo "$names" | grep -qxF "$1"; }

# Find the snapshot. A name has only whole seconds, so the header decides.
chosen='' next='' later=''
for name in $names; do
  if ! is_too_late "$name"; then
    download "$name"
    [ "$(field at "$folder/$name")" \> "$until" ] || { chosen=$name; break; }
  fi
  next=$name
  later="$later $name"
done
[ -n "$chosen" ] || fail "$remote has no complete backup${3:+ up to $3}"

# If the wanted backup is lost, the one after it or the marker of the newest still names it.
if [ -n "$next" ]; then
  peek "$next"
  lost=$(field previous "$start")
  lost=${lost:-$(field after "$start")}
  if [ "$lost" \> "$chosen" ] && ! is_too_late "$lost"; then
    fail "$lost is missing; to select the previous snapshot, use --at ${chosen%%-*}"
  fi
fi
marker=$(echo "$listing" | grep -E '^latest-[0-9]{8}T[0-9]{6}Z-(full|changes)$' | sort | tail -n 1)
[ -z "$marker" ] || download "$marker"

# A re-created cluster may have uploaded its empty backups to the same folder. The oldest file may
# be archived or have just expired, which must not stop a restore.
oldest=$(echo "$names" | tail -n 1)
if peek "$oldest"; then
  first=$(field identity "$start")
  own=$(field identity "$folder/$chosen")
  if [ -n "$first" ] && [ -n "$own" ] && [ "$first" != "$own" ]; then
    fail "$oldest and $chosen are backups of different clusters. Give each cluster a folder of its own."
  fi
fi

name=$chosen
while base=$(field after "$folder/$name") && [ "$base" \< "$name" ] && exists "$base"; do
  download "$base"
  name=$base
done

# A restore to an earlier time also applies the revocations of the newest intact backup that has any.
for name in $later; do
  download "$name"
  if ! gunzip -t "$folder/$name"; then
    echo "warning: $name is damaged; revocations that exist only in this file are not restored" >&2
  elif gunzip -c "$folder/$name" | grep -q '^{"sha256":.*"access":'; then
    break
  fi
  # kvctl would report the file that follows the snapshot within the same second as lost.
  if is_too_late "$name"; then rm "$folder/$name"; fi
done
