/** Tests how `weave launch` saves and reuses its options and peers, and what it warns about. */
import assert from 'node:assert/strict';
import { WEAVE } from '../../support/bundles.ts';
import { e2e } from '../../support/e2e.ts';
import { run } from '../../support/shell.ts';

/**
 * Use separate PID, network and mount namespaces, because `weave launch` saves settings only on
 * what looks like a real host.
 */
const HOST = ['unshare', '--net', '--pid', '--mount', '--fork', '--kill-child', '--mount-proc'];
const ARGS = '--no-dns --docker-api= --plugin=false --no-expose --no-restart';

e2e(
  'weave launch writes through a symlinked configuration file and warns if the file is read-only',
  ['unshare'],
  async () => {
    const script = `
    for folder in /etc /run /var/lib /var/log; do mount -t tmpfs tmpfs $folder; done
    ip link set lo up
    mkdir /etc/weave /var/lib/kept
    echo 'port: 7000' > /var/lib/kept/mine.yaml
    ln -s /var/lib/kept/mine.yaml /etc/weave/weave.yaml
    weave() { '${process.execPath}' '${WEAVE}' "$@"; }
    WEAVE_PASSWORD=a-long-password-5e1d weave launch --mtu=1300 ${ARGS}
    weave stop
    test -L /etc/weave/weave.yaml && cat /var/lib/kept/mine.yaml
    mount -o remount,ro /etc
    mount --bind /var/lib/kept /var/lib/kept && mount -o remount,bind,ro /var/lib/kept
    weave launch --mtu=1200 ${ARGS}
    ip -o link show weave
    weave status
    weave stop`;
    const argv = [...HOST, 'sh', '-c', script];
    const { code, stdout, stderr } = await run(argv, { timeoutMs: 120_000 });
    assert.equal(code, 0, stderr);
    assert.doesNotMatch(
      stderr,
      /no effect/,
      'an option replaces a saved setting without a warning',
    );
    assert.match(stdout, /^port: 7000\n(.*\n)*mtu: 1300 # set by weave launch$/m);
    assert.match(
      stderr,
      /^Warning: these settings could not be saved for the next start: .*--mtu=1200.*EROFS/m,
    );
    assert.match(
      stdout,
      / weave: .* mtu 1200 [\s\S]*Encryption: enabled/,
      'the stored password is used',
    );
  },
);

e2e(
  'weave launch restores the previous targets only if no peers are given',
  ['unshare'],
  async () => {
    const script = `
    for folder in /etc /run /var/lib /var/log; do mount -t tmpfs tmpfs $folder; done
    ip link set lo up
    weave() { '${process.execPath}' '${WEAVE}' "$@"; }
    weave launch --password= ${ARGS} 192.0.2.1 192.0.2.2 >&2
    weave forget 192.0.2.1
    weave connect 192.0.2.3
    for peers in '' '192.0.2.1 192.0.2.2'; do
      weave stop
      weave launch --nickname host1 $peers >&2
      echo $(weave status targets | sort)
    done`;
    const { stdout, stderr } = await run([...HOST, 'sh', '-ec', script], { timeoutMs: 120_000 });
    assert.equal(stdout, '192.0.2.2 192.0.2.3\n192.0.2.1 192.0.2.2\n', stderr);
  },
);

e2e('a repeated weave launch applies exactly what differs', ['unshare'], async () => {
  const script = `
    for folder in /etc /run /var/lib /var/log; do mount -t tmpfs tmpfs $folder; done
    ip link set lo up
    mount -t sysfs sysfs /sys
    weave() { '${process.execPath}' '${WEAVE}' "$@"; }
    launch() { weave launch --output json "$@" | grep -oE '"(changed|restarted)":true' | xargs echo "$1"; }
    export WEAVE_PASSWORD=a-long-password-5e1d
    { launch --mtu=1300 ${ARGS} 192.0.2.1 & launch --mtu=1300 ${ARGS} 192.0.2.1; wait; } | sort
    weave connect 192.0.2.9
    launch 192.0.2.1
    launch --mtu=1200
    ip -o link show weave | grep -o 'mtu [0-9]*'
    launch 192.0.2.2
    weave status targets
    weave launch --ipalloc-range=10.9.0.0/16 || echo "exit $?"
    WEAVE_PASSWORD=another-password-77c0 weave launch || echo "exit $?"
    cat /etc/weave/password
    grep -c ipalloc /etc/weave/weave.yaml
    weave stop`;
  const { stdout, stderr } = await run([...HOST, 'sh', '-c', script], { timeoutMs: 120_000 });
  const expected = [
    '--mtu=1300',
    '--mtu=1300 changed:true',
    '192.0.2.1',
    '--mtu=1200 changed:true restarted:true',
    'mtu 1200',
    '192.0.2.2 changed:true',
    '192.0.2.2',
    'exit 3',
    'exit 3',
    'a-long-password-5e1d',
    '0',
  ];
  assert.equal(stdout, `${expected.join('\n')}\n`, stderr);
});

e2e(
  'weave launch, join-token and doctor print a working fix if a firewall keeps new hosts out',
  ['unshare'],
  async () => {
    const script = `
    for folder in /etc /run /var/lib /var/log; do mount -t tmpfs tmpfs $folder; done
    ip link set lo up
    mount -t sysfs sysfs /sys
    ip link add eth0 up type veth peer name lan
    ip link set lan up
    ip address add 192.0.2.1/24 dev eth0
    nft 'add table inet own; add chain inet own in { type filter hook input priority 0; policy drop; }'
    nft 'add rule inet own in iif lo accept'
    weave() { '${process.execPath}' '${WEAVE}' "$@"; }
    weave launch --password= ${ARGS} 2>&1; echo ---
    weave join-token 2>&1; echo ---
    weave doctor | tee /run/doctor; echo ---
    sed -n 's/^ *-> \\(nft .*\\)/\\1/p' /run/doctor | sh
    weave doctor; echo ---
    nft 'flush chain inet own in; add rule inet own in ip saddr 192.0.2.0/24 accept'
    weave join-token 2>&1
    weave stop`;
    const { stdout, stderr } = await run([...HOST, 'sh', '-c', script], { timeoutMs: 120_000 });
    const [launch = '', token = '', doctor = '', fixed = '', lanOnly = ''] = stdout.split('---\n');
    for (const output of [launch, token, doctor]) {
      assert.match(output, /blocks incoming TCP to port 6783.*\n +-> nft /, stdout + stderr);
      assert.match(output, /blocks incoming UDP to port 6783.*\n +-> nft /);
    }
    assert.match(doctor, /^FAULT .*blocks incoming TCP/m);
    assert.match(fixed, /No faults found/);
    assert.doesNotMatch(fixed + lanOnly, /blocks/);
    assert.match(lanOnly, /join 192\.0\.2\.1/);
  },
);

e2e('a new network never inherits a generated password', ['unshare'], async () => {
  const script = `
    for folder in /etc /run /var/lib /var/log; do mount -t tmpfs tmpfs $folder; done
    ip link set lo up
    weave() { '${process.execPath}' '${WEAVE}' "$@"; }
    reset() { weave reset "$@" 2>&1 | grep -oE 'moved to [^,]*|was kept'; }
    mkdir /etc/weave; cd /etc/weave; touch password
    weave launch ${ARGS} >&2; first=$(cat password); reset
    weave launch ${ARGS} 192.0.2.1 2>&1 | grep -o "doesn't have the password"
    weave launch ${ARGS} >&2; weave stop; reset --force
    echo $first > own; weave launch ${ARGS} --password-file /etc/weave/own >&2; reset
    test "$first" = "$(cat password.old)"
    cmp own password.old; cat password; sort -u *.old* | grep -c ^weave3-; stat -c %a password.old
    echo chosen-by-the-user > password; reset; cat password`;
  const { stdout, stderr } = await run([...HOST, 'sh', '-ec', script], { timeoutMs: 120_000 });
  const expected = [
    'moved to /etc/weave/password.old',
    "doesn't have the password",
    'moved to /etc/weave/password.old.2',
    ...['was kept', '2', '600', 'was kept', 'chosen-by-the-user'],
  ];
  assert.equal(stdout, `${expected.join('\n')}\n`, stderr);
});
