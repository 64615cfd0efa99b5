ln -s /run/bin/strongroom deploy/systemd/strongroom.service .
systemctl() { [[ $* == daemon-reload || $* == 'disable --now strongroom' ]]; }
before 'systemctl disable'

# The unit finds its program and its user.
read -r program _ < <(sed -n 's/^ExecStart=//p' /etc/systemd/system/strongroom.service)
succeeds "runuser -u strongroom -g strongroom -- $program version"

# Uninstalling keeps the configuration and the user until the last block.
before 'rm -rf'
[[ ! -e $program && -d /etc/strongroom ]]
succeeds 'id strongroom'
rest
[ ! -e /etc/strongroom ]
fails 'id strongroom' 'no such user'
