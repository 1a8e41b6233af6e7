#!/bin/sh
# Prints each member's Quorate zone and real zone. Exits with 1 if a real zone is unknown, or
# contains several Quorate zones, because its failure could then take several replicas of a key.
set -eu
namespace=${1:?usage: check-zones.sh NAMESPACE [ZONE_LABEL]}
label=${2:-topology.kubernetes.io/zone}

status=$(kubectl -n "$namespace" exec quorate-0 -- kvctl cluster status -o raw)
echo "$status" | awk '$2 ~ /:7101$/ { print $1, $3 }' | while read -r pod zone; do
  machine=$(kubectl -n "$namespace" get pod "$pod" -o 'jsonpath={.spec.nodeName}') || true
  echo "$pod $zone $(kubectl get node "$machine" -o "go-template={{or (index .metadata.labels \"$label\") \"\"}}")"
done | awk '
  { problem = "" }
  !($3 in zone) { zone[$3] = $2 }
  zone[$3] != $2 { problem = ", which also contains Quorate zone " zone[$3] }
  $3 == "" { problem = "unknown" }
  problem != "" { failed = 1 }
  { print $1 ": Quorate zone " $2 ", real zone " $3 problem }
  END { exit (failed || NR == 0) }'
