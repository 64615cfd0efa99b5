# Under the real unit, on hosts that start from one image. Three more hosts from that image then replace them, as upgrades.md says.
. "$HERE/systemd.sh"
MOST_COMMANDS=60
PASSWORD=the-first-password

# Counts what the reader types: a command each time that it is entered, and each part of one that has `;`, `&&` or `|`.
TYPED=0
typing() {
  local command=${1%%<<*} separators
  [[ $1 == "${COMMANDS[NEXT - 1]}" || $1 == "${COMMAND:-}" ]] || return 0
  [[ $1 != python3\ * ]] || command=${COMMANDS[NEXT - 1]}
  separators=$(sed -zE "s/'[^']*'//g; s/&&/;/g" <<<"$command" | tr -cd ';|')
  TYPED=$((TYPED + 1 + ${#separators}))
}

has_only_the_software_token() {
  local report code=0
  report=$("$@" strongroom operator check -format=json) || code=$?
  jq -c '.findings[], .not_checked[]' <<<"$report"
  [ $code = 3 ] && jq -e '[.findings[].id] == ["seal-static"] and .not_checked == []' <<<"$report"
}
# The report has findings, so its exit code is 3.
check() { refused 'operator check' seal-static; }
has_started_once() { [ "$(ssh "$1" journalctl -t systemd -u strongroom | grep -c 'Started strongroom')" = 1 ]; }
has_the_images_configuration() { cmp "/run/disks/"{template/upper,"$1"/root}/etc/strongroom/strongroom.hcl; }
health() { curl -s -o /dev/null -w '%{http_code}' --cacert ca.pem "https://$1.example.com:8200/v1/sys/health?standbyok=true"; }
is_waiting_to_join() { [[ $(strongroom status -ca-cert=ca.pem "-address=https://$1.example.com:8200") == *'without a healthy node'* ]]; }
has_health() { [ "$(health "$1")" = "$2" ]; }

boot template
boot strongroom
copy_to template "$PACKAGE"
on template
enter 'apt-get install ./' <<<y
on workstation
enter server-key.pem
copy_to template ca.pem server{,-key}.pem
on template
enter 'HSM PIN' <<<12345678
# The test has no NFS server.
enter /etc/fstab files.example.com:/strongroom /mnt/shared 'nfs defaults' 'none bind'
enter 'hsm qualify'
CONFIG=/run/disks/template/root/etc/strongroom/strongroom.hcl
sed -i '/^seal /,/^}/d' $CONFIG
sed -n '/^seal /,/^}/p' <<<"$OUT" | grep . >>$CONFIG
enter 'rm -r'
delete template
for node in 1 2 3; do boot strongroom-$node template; done

copy_to strongroom ca.pem server{,-key}.pem /run/disks/strongroom-1/root"$DEPLOY"/haproxy/haproxy.cfg
on strongroom
enter 'restart haproxy'
wait_for has_health strongroom 503

on strongroom-1
enter 'Password for admin' <<<$PASSWORD
# People type more slowly than the server starts.
wait_for is_waiting_to_join strongroom-1
# The page's last command shows such a node. It is no step of the setup.
INIT=$NEXT TYPED_SO_FAR=$TYPED NEXT=$((${#COMMANDS[@]} - 1))
take 'strongroom status' strongroom-2 strongroom-1
VAULT_CACERT=ca.pem HOST=workstation fails "$COMMAND" joining
NEXT=$INIT TYPED=$TYPED_SO_FAR
enter 'operator init'
mapfile -t KEYS < <(value 'Recovery Key [0-9]')
enter 'rm /run/strongroom'
take 'systemctl enable'
for node in 2 3; do on strongroom-$node; again; done
on strongroom-1
wait_for has_health strongroom 200
at_terminal 'strongroom login' $PASSWORD
take verify-key
for key in "${KEYS[@]}"; do again <<<"$key"; done
check
echo "the reader has typed $TYPED commands"
((TYPED <= MOST_COMMANDS)) || die "the page may take at most $MOST_COMMANDS"

has_only_the_software_token ssh strongroom-1
succeeds 'test ! -e /var/lib/strongroom/self-init'
succeeds 'VAULT_HSM_PIN=file:///etc/strongroom/hsm-pin strongroom operator validate-config -config=/etc/strongroom/strongroom.hcl'
succeeds 'strongroom operator key-holders'; prints 'Verified within a year: 5'
succeeds 'strongroom operator raft list-peers'; prints 'strongroom-3    strongroom-3.example.com:8201'
succeeds 'strongroom read sys/quotas/rate-limit/logins'; prints 'auth/userpass/login/*'
fails 'strongroom audit disable file' 'configuration'
for host in strongroom-{1..3}; do
  on "$host"
  has_started_once "$host"
  has_the_images_configuration "$host"
  # shellcheck disable=SC2016
  succeeds 'findmnt --task "$(systemctl show --value -p MainPID strongroom)" --options ro /'
  succeeds 'journalctl -t strongroom-audit -n 1'; prints '"chain"'
  succeeds 'logrotate --force /etc/logrotate.d/strongroom'
  wait_for ssh "$host" test -e /var/log/strongroom/audit.log
done
NEXT=${#COMMANDS[@]}
on workstation
succeeds 'curl -fsSL --cacert ca.pem https://strongroom.example.com:8200/ui'; prints '<html'

turn_to operations/upgrades
for node in 4 5 6; do boot strongroom-$node template; done
at_terminal 'strongroom login' $PASSWORD
enter 'bash replace'
check
enter 'upgrade status'
# The image has the same version, so there is nothing to finalize. operations-upgrades.sh types the rest of that page.
NEXT=${#COMMANDS[@]}
for node in 1 2 3; do delete strongroom-$node; done
succeeds 'strongroom kv put -mount=secret after password=new'
succeeds 'strongroom read -wait sys/storage/raft/backup/status'
wait_for has_only_the_software_token command
for host in strongroom-{4..6}; do has_started_once "$host"; has_the_images_configuration "$host"; done

# While the whole cluster is down, a new host waits. It joins when the others are back, although none of the first hosts is left.
for node in 4 5 6; do power_off strongroom-$node; done
rm -r /run/disks/strongroom-1
boot strongroom-1 template
ssh strongroom-1 systemctl enable --now strongroom
wait_for is_waiting_to_join strongroom-1
for flag in '' -self; do fails "strongroom operator init $flag -address=https://strongroom-1.example.com:8200" join_only; done
for node in 4 5 6; do power_on strongroom-$node; done
wait_for has_health strongroom-1 200
succeeds 'strongroom kv get -mount=secret -field=password -address=https://strongroom-1.example.com:8200 test'; prints example

# A drill, on a host whose name the load balancer knows.
turn_to operations/restore-effects
rm -r /run/disks/strongroom-2
boot strongroom-2 template
on strongroom-2
enter sys/init; prints false
enter -paused
NEXT=${#COMMANDS[@]}
succeeds "strongroom login -method=userpass username=admin password=$PASSWORD"
succeeds 'strongroom kv get -mount=secret -field=password after'; prints new
has_health strongroom-2 000 || die 'the load balancer can reach the copy'
