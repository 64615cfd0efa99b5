# Required: strongroom_hsm_lib, strongroom_hsm_pin, and on the controller the files strongroom_tls_cert, strongroom_tls_key and strongroom_tls_ca.

# Path on the controller of the Debian package that deploy/release builds. Empty: it is already installed.
strongroom_package: ""
# The inventory group that contains all nodes.
strongroom_group: strongroom
strongroom_hsm_token_label: strongroom
strongroom_hsm_key_label: strongroom-seal
# Lets `operator init` and `operator seal rotate` generate keys in the HSM.
strongroom_hsm_generate_key: false
strongroom_listen: 0.0.0.0
strongroom_load_balancers: []
# How long a stopping node keeps serving after its health check fails, such as "30s". Empty: the server's default.
# Version 0.3.0 refuses the setting.
strongroom_shutdown_delay: ""
strongroom_ui: true
# HCL to append to the configuration.
strongroom_extra_config: ""
# Extra lines for the unit's [Service] section, such as "SupplementaryGroups=softhsm".
strongroom_service_settings: ""
# Number of health checks after a start, two seconds apart.
strongroom_health_retries: 60
# Optional, for each host in the inventory: strongroom_host (its inventory name) and strongroom_port (8200).

# These match the package's systemd unit.
strongroom_config_dir: /etc/strongroom
strongroom_data_dir: /var/lib/strongroom
strongroom_pin_file: /run/credentials/strongroom.service/hsm-pin
strongroom_unix_group: strongroom
# Set to false if something other than systemd starts and restarts the nodes.
strongroom_systemd: true
