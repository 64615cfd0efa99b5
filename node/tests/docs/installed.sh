#!/usr/bin/env -S unshare --mount bash
# shellcheck shell=bash
# installed.sh PACKAGE COMMAND…: installs the Debian package into overlay layers in memory, and runs the command with those in $INSTALLED.
# The host does not change, and machine.sh shares the layers between all pages.
set -euo pipefail
PACKAGE=$(readlink -f "$1")
exec {package}<"$PACKAGE"
mount -t tmpfs none /dev/shm
export INSTALLED=/dev/shm/installed PACKAGE=/dev/shm/${PACKAGE##*/}
cat <&"$package" >"$PACKAGE"

unshare --mount bash -euo pipefail <<'SH'
mount -t tmpfs none /run
for folder in etc usr var; do
  mkdir -p "$INSTALLED/$folder"{,.work}
  mount -t overlay -o "lowerdir=/$folder,upperdir=$INSTALLED/$folder,workdir=$INSTALLED/$folder.work" none /$folder
done
# Container images exclude documentation.
echo 'path-include=*' >/etc/dpkg/dpkg.cfg.d/zz-everything
PATH=/usr/sbin:/usr/bin:/sbin dpkg --install "$PACKAGE" >/dev/null
SH
exec "${@:2}"
