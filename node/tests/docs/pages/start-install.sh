systemctl() { [[ $* == daemon-reload ]]; }
# runs_unit FOLDER: the unit finds its program and its user.
runs_unit() {
  read -r PROGRAM _ < <(sed -n 's/^ExecStart=//p' "$1/strongroom.service")
  succeeds "runuser -u strongroom -g strongroom -- $PROGRAM version"
}

# Each method starts without the user.
apt-get purge strongroom
userdel strongroom
ln -s "$PACKAGE" strongroom_0_amd64.deb
before useradd
runs_unit /usr/lib/systemd/system

userdel strongroom
ln -s /usr/bin/strongroom "$REPO/deploy/systemd/strongroom.service" .
before purge
runs_unit /etc/systemd/system

# Uninstalling keeps the configuration and the user until the last block.
touch /etc/strongroom/strongroom.hcl
before 'rm -rf'
[[ ! -e /usr/bin/strongroom && -e /etc/strongroom/strongroom.hcl ]]
succeeds 'id strongroom'
rest
[ ! -e /etc/strongroom ]
fails 'id strongroom' 'no such user'
