mkdir -p /var/lib/strongroom-nss
at_terminal certutil 12345678 12345678
