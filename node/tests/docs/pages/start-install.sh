ln -s /run/bin/strongroom deploy/systemd/strongroom.service .
systemctl() { [ "$1" = daemon-reload ]; }
rest

# The unit finds its program and its user.
read -r program _ < <(sed -n 's/^ExecStart=//p' /etc/systemd/system/strongroom.service)
succeeds "runuser -u strongroom -g strongroom -- $program version"
