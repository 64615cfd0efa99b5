. "$HERE/cluster.sh"
cluster 1
VAULT_TOKEN='' enter 'strongroom status'

# As in the packaged installation: only root can read the PIN, and a stopped service has no credentials.
take 'operator diagnose'
rm -r /run/credentials
chmod 0600 /etc/strongroom/hsm-pin
config=/etc/strongroom/strongroom.hcl decrypts="the seal decrypts this node's keys"
# The other nodes are down, which is a warning.
passes() { attempt "$1" || [ $? = 2 ] || die 'a check failed'; prints "$decrypts"; }
passes "$COMMAND"
fails "runuser -u strongroom -- $COMMAND" 'run this command as root'
prints 'it has the data of node strongroom-1'

# A helper process, and a library that needs the unit's group and variable.
groupadd hsm-client
install -m 0640 -g hsm-client /etc/softhsm/softhsm2.conf /etc/hsm-client.conf
gpasswd -d strongroom softhsm
sed -i '/^seal "pkcs11"/a isolation = "process"' $config
mkdir /etc/systemd/system/strongroom.service.d
printf '%s\n' '[Service]' Environment=SOFTHSM2_CONF=/etc/hsm-client.conf >/etc/systemd/system/strongroom.service.d/1.conf
fails "$COMMAND" '[ failure ] Seal'
printf '%s\n' '[Service]' 'SupplementaryGroups=softhsm hsm-client' >/etc/systemd/system/strongroom.service.d/2.conf
passes "$COMMAND"

# Root reads a file that the server could not, but not if the server's user may have named it.
sed -i 's#/run/credentials/strongroom.service#/etc/strongroom#' $config
passes "$COMMAND"
prints "the server's user cannot read /etc/strongroom/hsm-pin"
install -o strongroom /dev/null /etc/strongroom/variables
echo VAULT_HSM_PIN=file:///etc/strongroom/hsm-pin >/etc/strongroom/variables
printf '%s\n' '[Service]' EnvironmentFile=/etc/strongroom/variables >/etc/systemd/system/strongroom.service.d/3.conf
fails "$COMMAND" 'hsm-pin cannot be read: Permission denied'
rm /etc/systemd/system/strongroom.service.d/3.conf
chown strongroom $config
fails "$COMMAND" 'hsm-pin cannot be read: Permission denied'
passes "VAULT_HSM_PIN=file:///etc/strongroom/hsm-pin $COMMAND"
[ -z "$(find /var/lib/strongroom /var/lib/softhsm/tokens ! -user strongroom)" ] || die 'root has created a file'
succeeds 'strongroom operator storage inspect /var/lib/strongroom'; prints core/keyring
