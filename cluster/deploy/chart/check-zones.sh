#!/bin/sh
# Prints each member's Quorate zone and real zone. Exits with 1 if a real zone is unknown, or
# contains several Quorate zones, because its failure could then take several replicas of a key.
# Whole cells share no keys, so each is checked by itself.
set -eu
namespace=${1:?usage: check-zones.sh NAMESPACE [ZONE_LABEL]}
label=${2:-topology.kubernetes.io/zone}

# The columns are node, zone, partitions, partitions as first replica, and cell.
placement=$(kubectl -n "$namespace" exec sts/quorate -- kvctl cluster placement -o raw)
cells=$(echo "$placement" | awk '
  $5 !~ /^cell:/ { broken = 1 }
  { list = list $1 " " $5 "\n"; if ($3 > most[$5]) most[$5] = $3 }
  END { for (cell in most) total += most[cell]; if (!broken && total == 256) print list }')
echo "$placement" | while read -r pod zone _; do
  machine=$(kubectl -n "$namespace" get pod "$pod" -o 'jsonpath={.spec.nodeName}') || true
  cell=$(echo "$cells" | awk -v pod="$pod" '$1 == pod { print $2 }')
  echo "$pod $zone ${cell:--} $([ -z "$machine" ] || kubectl get node "$machine" -o "go-template={{or (index .metadata.labels \"$label\") \"\"}}")"
done | awk '
  { problem = "" }
  !(($3, $4) in zone) { zone[$3, $4] = $2 }
  zone[$3, $4] != $2 { problem = ", which also contains Quorate zone " zone[$3, $4] ($3 == "-" ? "" : " of " $3) }
  $4 == "" { problem = "unknown" }
  problem != "" { failed = 1 }
  { print $1 ": Quorate zone " $2 ", real zone " $4 problem }
  END { exit (failed || NR == 0) }'
