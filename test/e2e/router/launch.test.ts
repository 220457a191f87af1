/** Tests how `weave launch` saves and reuses its options and peers. */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.js';
import { WEAVE } from '../../support/lab/host.js';
import { run } from '../../support/shell.js';

/**
 * Use separate PID, network and mount namespaces, because `weave launch` saves settings only on
 * what looks like a real host.
 */
const HOST = ['unshare', '--net', '--pid', '--mount', '--fork', '--kill-child', '--mount-proc'];
const ARGS = '--no-dns --docker-api= --plugin=false --proxy=false --no-expose --no-restart';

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
