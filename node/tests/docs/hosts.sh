# Several hosts on one machine. Host N has its own copy of each of HOST_FOLDERS in /run/host-N.

# on N: the commands that follow run on that node. A service keeps the mounts that it was started with.
on() {
  local folder
  for folder in "${HOST_FOLDERS[@]}"; do
    mkdir -p "$folder" "/run/host-$1$folder"
    if mountpoint -q "$folder"; then umount "$folder"; fi
    mount --bind "/run/host-$1$folder" "$folder"
  done
  HOST=$1 NODE=strongroom-$1
}

# on_nodes 'N…' FUNCTION ARGUMENT…: the function enters the same commands on each of these nodes.
on_nodes() {
  local first=$NEXT node
  for node in $1; do NEXT=$first; on "$node"; "${@:2}"; done
}
