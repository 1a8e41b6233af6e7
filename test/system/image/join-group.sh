# Moves this shell into a new control group.
join_group() {
  mkdir "$1"
  # In version 1, a new group has no CPUs and no memory nodes.
  for file in cpuset.cpus cpuset.mems; do
    [ ! -e "$1/tasks" ] || [ ! -e "$1/$file" ] || cat "$1/../$file" >"$1/$file"
  done
  echo 0 >"$1/cgroup.procs"
}
