demo
cp -r "$CACHE"/tools/sshd/usr/{sbin,lib} /usr/
for user in sshd ubuntu; do id $user || useradd -l -p '*' -d / $user; done
mkdir /run/sshd
mount -t tmpfs -o mode=755 none /etc/ssh
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
echo "server $(</etc/ssh/ssh_host_ed25519_key.pub)" >/etc/ssh/ssh_known_hosts
systemctl() { background sshd /usr/sbin/sshd -De; wait_for listens 22; }
enter 'ssh -i' </dev/null; prints ubuntu
rm id-cert.pub
fails "$COMMAND" 'Permission denied'
