mkdir -p /var/log/strongroom
cd /var/log/strongroom || exit
dev_server

# Syslog, with a /dev of this machine's own.
mount -t tmpfs none /dev
mknod -m 666 /dev/null c 1 3
background syslog python3 -uc 'import socket
log = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
log.bind("/dev/log")
while True: print(log.recv(1 << 20).decode())'
wait_for test -S /dev/log

enter audit-hash; prints hmac-sha256:
wait_for grep -q "$OUT" audit.log
strongroom token lookup
wait_for grep -q '^<134>strongroom\[[0-9]*\]: {.*auth/token/lookup-self' /run/logs/syslog

before verify
reopened() { strongroom token lookup && [ -s audit.log ]; }
for age in 2 1; do
  mv audit.log audit.log.$age
  kill -HUP "$SERVER"
  wait_for reopened
done
enter verify
sed -i 2d audit.log.2
fails "$COMMAND" missing
