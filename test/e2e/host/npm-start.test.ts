/**
 * `npm start` and `npm stop` without a terminal, on hosts with their own network and files.
 */
import assert from 'node:assert/strict';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import '../../support/bundles.ts';
import { e2e } from '../../support/e2e.ts';
import { run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';

const UNSHARE = 'unshare --net --pid --mount --uts --fork --kill-child --mount-proc';

/** Prepares an empty host. `traces` lists everything that a router could leave on it. */
const PRELUDE = `
  cd "$PROJECT"
  for directory in /etc /run /var/lib /var/log /dev/net; do mount -t tmpfs tmpfs $directory; done
  # Protect this machine's own installation from a purge.
  [ ! -d /usr/lib/weave-net-source ] || mount -t tmpfs tmpfs /usr/lib/weave-net-source
  mknod -m 666 /dev/net/tun c 10 200
  echo '127.0.0.1 localhost' > /etc/hosts
  ip link set lo up
  npm() { verb=$1; shift; $AS "$NODE" scripts/bootstrap.mjs $verb "$@"; }
  traces() {
    find /etc /run /var/lib /var/log -mindepth 1 ! -path '/run/mount*' ! -path /etc/hosts
    grep weave /etc/hosts; nft list tables; ip -o link | grep -v ' lo:\\| eth[01]@'; true
  }`;

/** Runs a script on a new host. Returns its output, split at each line printed by `echo ==`. */
async function onNewHost(script: string, env: Record<string, string> = {}): Promise<string[]> {
  const argv = [...UNSHARE.split(' '), 'sh', '-c', `exec 2>&1; ${PRELUDE}\n${script}`];
  const { stdout } = await run(argv, {
    env: { PROJECT: projectRoot, NODE: process.execPath, NODE_EXTRA_CA_CERTS: '', ...env },
    timeoutMs: 120_000,
  });
  return stdout.split('==\n');
}

const SUMMARY = new RegExp(
  [
    'This host is 10\\.\\d+\\.\\d+\\.\\d+, host\\d\\.weave\\.local\\.',
    '^ +echo weave-\\S+ \\| npm start -- join 192\\.0\\.2\\.\\d$',
    '^Dashboard: +http://127\\.0\\.0\\.1:6782$',
    '^Stop: +npm stop',
  ].join('[\\s\\S]*'),
  'm',
);

e2e(
  'npm start prints a working join command, and npm stop undoes its changes to the host',
  ['unshare'],
  async () => {
    const second = `${PRELUDE}
    ip link add eth1 type veth peer name eth0 netns /proc/self/fd/3
    ip address add 192.0.2.2/24 dev eth1; ip link set eth1 up
    nsenter --net=/proc/self/fd/3 sh -c 'ip address add 192.0.2.1/24 dev eth0; ip link set eth0 up'
    echo host2 > /proc/sys/kernel/hostname; echo 22222222222222222222222222222222 > /etc/machine-id
    echo ready >&4
    eval "$(sed -n 's/npm start --/npm start/; /echo weave-/p')"`;
    const [idle, first, again, joined, stopped, purged, traces] = await onNewHost(
      `npm stop; echo ==
    echo host1 > /proc/sys/kernel/hostname
    mkfifo /run/command /run/ready
    exec 3< /proc/self/ns/net
    ${UNSHARE} sh -c "$SECOND" < /run/command 4> /run/ready > /run/joined 2>&1 &
    exec 5> /run/command; read ready < /run/ready; rm /run/command /run/ready
    npm start 5>&- | tee /run/first; echo ==
    npm start 5>&-; cat /run/first >&5; exec 5>&-; rm /run/first; echo ==
    wait $!; cat /run/joined; rm /run/joined; echo ==
    npm stop; npm stop; echo ==
    npm stop --purge; echo ==
    traces`,
      { SECOND: second },
    );
    assert.equal(idle, 'Weave Net is not running.\n');
    assert.match(`${first}`, SUMMARY);
    assert.match(`${first}`, /^To make your machine at home the admin, /m);
    assert.match(`${joined}`, /^This host is now the only admin/m);
    assert.doesNotMatch(`${again}${joined}`, /echo weave-/);
    // Only the founding command prints a token, so a second start has the summary without it.
    assert.match(
      `${again}`,
      /already running.*This host is 10\..*'\.\/weave join-token.*^Dashboard: .*^Stop: /ms,
    );
    assert.match(`${joined}`, /^Connected to host1, encrypted\.$/m);
    assert.match(`${stopped}`, /^Weave Net has stopped\.[\s\S]*\nWeave Net is not running\.\n$/);
    assert.match(`${purged}`, /^Removed the router/m);
    assert.equal(traces, '');
  },
);

const BROKEN_HOSTS = {
  '/dev/net/tun': [
    'rm /dev/net/tun',
    /\/dev\/net\/tun is missing.*[\s\S]*--device \/dev\/net\/tun/,
  ],
  CAP_NET_ADMIN: [
    'AS="setpriv --bounding-set=-net_admin"',
    /CAP_NET_ADMIN[\s\S]*--cap-add NET_ADMIN/,
  ],
} as const;

for (const [missing, [breakHost, advice]] of Object.entries(BROKEN_HOSTS)) {
  e2e(
    `starting without ${missing} prints the fix and leaves the host unchanged`,
    ['setpriv'],
    async () => {
      const outputs = await onNewHost(`${breakHost}
      npm start --mtu=1300; echo "exit $?"; echo ==
      $AS "$NODE" dist/cli/weave.js launch --password=a-long-password; echo "exit $?"; echo ==
      $AS "$NODE" dist/cli/weave.js join 192.0.2.1 < /dev/null; echo "exit $?"; echo ==
      $AS "$NODE" dist/router/main.js; echo "exit $?"; echo ==
      traces`);
      assert.equal(outputs.pop(), '');
      assert.equal(outputs.length, 4);
      for (const output of outputs) {
        assert.match(output, advice);
        assert.match(output, /^exit 1$/m);
      }
    },
  );
}

e2e('a clone on the PATH is not mistaken for an installed package', ['unshare'], async () => {
  const [, token, installed, , traces] = await onNewHost(`PATH="$PWD:$(dirname "$NODE"):$PATH"
    npm start; echo ==
    weave join-token; echo ==
    mkdir /run/bin; touch /run/bin/weave
    (PATH="$PATH:/run/bin"; npm stop --purge); rm -r /run/bin; ls /etc/weave; echo ==
    mkdir /run/bin; ln -s "$PWD/weave" /run/bin/weave
    (PATH="$PATH:/run/bin"; npm stop --purge); rm -r /run/bin; echo ==
    traces`);
  assert.match(`${token}`, /^echo weave-\S+ \| npm start -- join /m);
  assert.match(`${installed}`, /another copy of Weave Net[\s\S]*^password$/m);
  assert.equal(traces, '');
});

e2e('npm start does not advertise a dashboard that failed to start', ['unshare'], async () => {
  const [output] = await onNewHost('npm start --status-addr=192.0.2.99:6782');
  assert.match(`${output}`, /^Dashboard: +failed to start .* change --status-addr$/m);
});

e2e('npm stop --purge keeps the password that a systemd unit needs', ['unshare'], async () => {
  const [, output] = await onNewHost(`npm start; echo ==
    mkdir -p /run/systemd/system /etc/systemd/system; cp deploy/weave.service /etc/systemd/system
    mkdir /run/bin; ln -s /bin/true /run/bin/systemctl; PATH=/run/bin:$PATH
    npm stop --purge; ls /etc/weave`);
  assert.match(`${output}`, /another copy of Weave Net[\s\S]*^password$/m);
  assert.match(`${output}`, /^Warning: Docker is stopped.*systemctl start docker/m);
});

e2e('npm start explains a full disk, and gives the space back', ['unshare'], async () => {
  const [output, usedKb] = await onNewHost(`mkdir -p /run/systemd/system /run/disk /run/bin
    ln -s /bin/true /run/bin/systemctl; PATH=/run/bin:$PATH
    mount -t tmpfs -o size=4m disk /run/disk && mkdir /run/disk/upper /run/disk/work || exit
    layers=lowerdir=/usr/lib,upperdir=/run/disk/upper,workdir=/run/disk/work
    mount -t overlay -o $layers lib /usr/lib || exit
    npm start; echo "exit $?"; echo ==; du -sk /run/disk | cut -f1`);
  assert.match(`${output}`, /^Nothing was installed, because the disk is full.*\nexit 1$/m);
  assert.ok(Number(usedKb) < 100, usedKb);
});

e2e('npm start ends esbuild before it runs a router for the code cache', ['unshare'], async () => {
  // Both together do not fit next to a running router on a host with 512 MB.
  const [, processes] = await onNewHost(`mount -t tmpfs dist dist; npm start --check-config &
    while kill -0 $! 2>/dev/null; do
      ps -eww -o rss,args > /run/now; sleep 0.02
      if grep -q 'write-code-cache[.]js .*weaver' /run/now; then mv /run/now /run/last; fi
    done; echo ==; grep -v 'sh -c' /run/last`);
  assert.match(`${processes}`, /^ *\d+ \S+ \S+write-code-cache.js/m);
  assert.doesNotMatch(`${processes}`, /esbuild --service/);
});

e2e('npm start with an unknown option leaves no password file behind', ['unshare'], async () => {
  const [output, traces] = await onNewHost('npm start --no-such-option; echo ==; traces');
  assert.match(`${output}`, /unknown option/);
  assert.equal(traces, '');
});

e2e('npm stop --purge succeeds if the state directory is a mount point', ['unshare'], async () => {
  const [output, traces] =
    await onNewHost(`mkdir /var/lib/weave; mount -t tmpfs state /var/lib/weave
    npm start; npm stop --purge; echo "exit $?"; echo ==
    ls -A /var/lib/weave; umount /var/lib/weave; rmdir /var/lib/weave; traces`);
  assert.match(`${output}`, /^Removed the router.*\nexit 0$/m);
  assert.equal(traces, '');
});

e2e('npm start uses the password-file from weave.yaml', ['unshare'], async () => {
  const [output] = await onNewHost(`mkdir /etc/weave
    (umask 077; echo Zk3vQ8rT1mXw7LpB5nYc > /etc/secret)
    echo 'password-file: /etc/secret' > /etc/weave/weave.yaml
    npm start --check-config 192.0.2.1; echo "exit $?"`);
  assert.match(`${output}`, /^exit 0$/m);
});

e2e('weave doctor and weave reset use the db-prefix from weave.yaml', ['unshare'], async () => {
  const [doctor, refused, , traces] = await onNewHost(`mkdir /etc/weave /var/lib/other
    echo 'db-prefix: /var/lib/other/ # set by weave launch' > /etc/weave/weave.yaml
    echo '{"reason":"the disk is full"}' > /var/lib/other/${StateFileName.exitReason}
    weave() { "$NODE" dist/cli/weave.js "$@"; }
    weave doctor; echo ==
    weave reset; echo ==
    weave reset --force; echo ==
    rmdir /etc/weave /var/lib/other; traces`);
  assert.match(`${doctor}`, /the disk is full/);
  assert.match(`${refused}`, /Use 'weave reset --force'/);
  assert.equal(traces, '');
});

e2e(
  'the demo runs without root, serves the dashboard and cleans up on exit',
  ['setpriv'],
  async (_, t) => {
    // Root without CAP_NET_ADMIN follows the unprivileged code path, but can still read the
    // checkout.
    const unprivileged = ['setpriv', '--bounding-set=-net_admin,-sys_admin'];
    if ((await run([...unprivileged, 'unshare', '-Urn', 'true'])).code !== 0) {
      return t.skip('needs unprivileged user namespaces');
    }
    const fetchPage =
      "fetch('http://127.0.0.1:6782/status').then((r) => r.text()).then(console.log)";
    const [demo, page, ended, traces] = await onNewHost(`mkfifo /run/output
    ${unprivileged.join(' ')} "$NODE" scripts/bootstrap.mjs start --demo --keep > /run/output &
    sed '/Ctrl+C/q' /run/output; rm /run/output; echo ==
    "$NODE" -e "${fetchPage}"; echo ==
    kill -TERM $!; wait $!; echo "exit $?"; echo ==
    traces; grep -ls weaver /proc/[0-9]*/comm`);
    assert.match(`${demo}`, /established encrypted[\s\S]*^Throughput: +[1-9]\d* Mbit\/s/m);
    assert.match(`${demo}`, /^Dashboard: +http:\/\/127\.0\.0\.1:6782$/m);
    assert.match(`${page}`, /Peers: 2 /);
    assert.equal(ended, 'exit 0\n');
    assert.equal(traces, '');
  },
);

e2e(
  'without a TAP device, npm start runs the loopback demo, but a join fails',
  ['unshare'],
  async () => {
    const [demo, join, traces] = await onNewHost(`rm /dev/net/tun
    npm start; echo "exit $?"; echo ==
    npm start join 192.0.2.1 < /dev/null; echo "exit $?"; echo ==
    traces`);
    assert.match(`${demo}`, /established.*no router.*modprobe tun.*\nexit 0\n$/s);
    assert.match(`${join}`, /^\/dev\/net\/tun is missing.*\nexit 1\n$/s);
    assert.equal(traces, '');
  },
);
