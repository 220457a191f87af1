/**
 * Installs the arm64 package on an emulated machine, and joins it to an x86-64 router. The machine
 * has only the package's declared dependencies, so this also finds programs that are not declared.
 *
 *   web ── [x86] ── cable ── [arm] ── db
 *
 * @tools aegis binutils cross-compiler git qemu-system-aarch64 systemd-nspawn
 */
import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { type TestContext, test } from 'node:test';
import { withNetns } from '../../lib/sys/netns.ts';
import { reportEvidence } from '../runner/preload-protocol.ts';
import { Arm64Machine } from '../support/lab/arm64-machine.ts';
import { Machine } from '../support/lab/machine.ts';
import { buildPackages, providePackages } from '../support/lab/packages.ts';
import { requireTool } from '../support/requirements.ts';
import { runOk } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 120_000;
const PORT = 5000;
const TRANSFER_BYTES = 16 << 20;
const CIPHERS = ['aegis-256', 'aes-256-gcm', 'chacha20-poly1305', 'nacl'];
/** The Dockerfile provides what Kubernetes needs, and `weave compose` is for Docker hosts. */
const NOT_IN_PACKAGES = /^features\/kubernetes\/|^cli\/compose\/project\.ts$/;

/** Returns the programs that the product's code and its systemd unit start by name. */
async function listCalledPrograms(): Promise<string[]> {
  const sources = ['*.ts', ':!test', ':!bench', ':!scripts', ':!deploy'];
  const files = (await runOk(['git', '-C', projectRoot, 'ls-files', ...sources])).split('\n');
  const call = /(?:\b(?:spawn|execFile)(?:Sync)?\(\s*|\bprogram: )'([^']+)'/g;
  const inCode = files
    .filter((file) => file !== '' && !NOT_IN_PACKAGES.test(file))
    .flatMap((file) => [...readFileSync(join(projectRoot, file), 'utf8').matchAll(call)]);
  const unit = readFileSync(join(projectRoot, 'deploy/weave.service'), 'utf8');
  const inUnit = unit.matchAll(/^Exec\w+=[-+]*(\S+)/gm);
  return [...new Set([...inCode, ...inUnit].map(([, program = '']) => program))];
}

const sha256 = (bytes: Buffer): string => createHash('sha256').update(bytes).digest('hex');

/** Sends random data from `web` to `db` and back, and compares it at both ends. */
async function checkTransfer(x86: Machine, arm: Arm64Machine, web: string): Promise<void> {
  const data = randomBytes(TRANSFER_BYTES);
  const server = createServer();
  withNetns(x86.fileOf('/run/netns/web'), () => server.listen(PORT));
  const accept = async (): Promise<Socket> => (await once(server, 'connection'))[0];
  const socat = (words: string) => arm.ok(`ip netns exec db socat -u ${words}`);
  try {
    void accept().then((socket) => socket.end(data));
    await socat(`TCP:${web}:${PORT} CREATE:/tmp/data`);
    assert.equal((await arm.ok('sha256sum < /tmp/data')).slice(0, 64), sha256(data));
    const returned = accept().then(buffer);
    await socat(`OPEN:/tmp/data TCP:${web}:${PORT}`);
    assert.equal(sha256(await returned), sha256(data));
  } finally {
    server.close();
  }
}

async function checkNetwork(t: TestContext, x86: Machine, arm: Arm64Machine): Promise<void> {
  const waitConnection = (pattern: RegExp): Promise<unknown> =>
    waitFor(`a connection with ${pattern}`, DEADLINE_MS, async () => {
      assert.match(await x86.ok('weave status connections'), pattern);
      return arm.ok('ip netns exec db ping -c 1 -W 2 web');
    });
  const countForged = async (): Promise<number> =>
    JSON.parse(await arm.ok('weave report')).WeaveNet.dataPlane.drops.forged ?? assert.fail();
  await x86.ok('ip netns add web; ip netns add other; weave attach --name other other');
  const web = (await x86.ok('weave attach --name web web')).split(/\s/)[0] ?? '';
  await arm.ok('ip netns add db; weave attach --name db db');
  // The transfers are opened from the worker, to which an admin is closed by default.
  await x86.ok('weave allow any-worker any-admin');

  await t.test('workloads reach each other by name', async () => {
    await waitConnection(/established/);
    await waitFor('db', DEADLINE_MS, () => x86.ok('ip netns exec web ping -c 1 -W 2 db'));
  });

  await t.test('every native cipher library is in use', async () => {
    const libraries = /"CryptoLibrary": "sodium-native, OpenSSL [^",]*, libaegis"/;
    assert.match(await arm.ok('weave report'), libraries);
  });

  for (const cipher of CIPHERS) {
    await t.test(`${cipher} carries a transfer intact in both directions`, async () => {
      await x86.ok(`weave launch --cipher ${cipher}`);
      // Like Weave Net 2, the status does not name NaCl.
      const named = cipher === 'nacl' ? '(?!.*cipher=)' : `.*cipher=${cipher}`;
      await waitConnection(new RegExp(`established +encrypted${named}`));
      // While the connection is replaced, a datagram may meet the other connection's key.
      const before = await countForged();
      await checkTransfer(x86, arm, web);
      assert.equal(await countForged(), before);
    });
  }

  await t.test('the kernel data path carries a transfer intact', async () => {
    const launch = 'weave launch --trusted-subnets 192.0.2.0/24';
    for (const machine of [x86, arm])
      await machine.ok(`${launch} || { journalctl -u weave -n 40 >&2; exit 1; }`);
    await waitConnection(/established +unencrypted +fastdp/);
    await checkTransfer(x86, arm, web);
    const bytes = await arm.ok('cat /sys/class/net/vethwe-vxlan/statistics/tx_bytes');
    assert.ok(Number(bytes) > TRANSFER_BYTES / 2, `VXLAN carried ${bytes} bytes`);
  });

  await t.test('a rule is enforced', async () => {
    const pings = async (from: string): Promise<boolean> =>
      (await x86.sh(`ip netns exec ${from} ping -c 2 -W 2 db`)).code === 0;
    await waitFor('a reply to other', DEADLINE_MS, () => pings('other'));
    await x86.ok('weave allow web db');
    await waitFor('the rule', DEADLINE_MS, async () => !(await pings('other')));
    assert.equal(await pings('web'), true);
  });

  await t.test('doctor asks for br_netfilter, which the unit may not load', async () => {
    const { stdout } = await arm.sh('weave doctor');
    assert.doesNotMatch(stdout, /FAULT/);
    await arm.ok(/run "(modprobe br_netfilter)"/.exec(stdout)?.[1] ?? assert.fail(stdout));
    const isCured = async () => !(await arm.ok('weave doctor')).includes('br_netfilter');
    await waitFor('the warning to end', DEADLINE_MS, isCured);
  });
}

async function checkDependencies(arm: Arm64Machine): Promise<void> {
  assert.notEqual((await arm.sh('dpkg --status procps')).code, 0, 'the system is not minimal');
  const programs = await listCalledPrograms();
  assert.ok(programs.includes('nft') && programs.includes('systemctl'), programs.join());
  await arm.ok(programs.map((program) => `command -v ${program} || exit`).join('\n'));
  const output = await arm.ok(`exec 2>&1; set -e
    systemctl reload weave
    weave doctor
    weave bugreport --file -
    systemctl restart weave
    dpkg --purge weave-net
    journalctl --no-pager --unit weave`);
  assert.doesNotMatch(output, /: not found|spawn(Sync)? \S+ ENOENT|status=203/);
  assert.notEqual((await arm.sh('ip link show weave')).code, 0);
}

test('the arm64 package works on a minimal system, with an x86-64 peer', async (t) => {
  if (!['qemu-system-aarch64', 'git'].every((tool) => requireTool(t, tool))) return;
  const built = await providePackages(t);
  if (built === null) return;
  await runOk(['ip', 'address', 'add', '192.0.2.100/24', 'dev', built.bridge]);
  const { packages, deb } = await buildPackages(t, 'arm64');
  const x86 = await Machine.boot(t, built);
  const arm = x86 && (await Arm64Machine.boot(t, built.bridge, join(packages, deb)));
  if (x86 === null || arm === null) return;
  const emulator = /version (\S+)/.exec(await runOk(['qemu-system-aarch64', '--version']))?.[1];
  reportEvidence(`${(await arm.ok('uname -srm')).trim()}, under QEMU ${emulator}`);

  await x86.ok(`
    hostname x86; ip address add 192.0.2.1/24 dev host0; ip link set host0 up
    dpkg --install /mnt/${built.deb}`);
  // Emulation makes the router take half a minute to start, and longer on a busy machine.
  await arm.ok(`
    dpkg --install /tmp/weave-net.deb
    mkdir /etc/systemd/system/weave.service.d
    printf '[Service]\\nTimeoutStartSec=240\\n' > /etc/systemd/system/weave.service.d/slow.conf
    systemctl daemon-reload`);
  await x86.ok('weave launch');
  const { command } = JSON.parse(await x86.ok('weave join-token --output json'));
  const joined = await arm.ok(`${command} 2>&1`);
  assert.match(joined, /^Connected to x86, encrypted\.$/m);
  await checkNetwork(t, x86, arm);
  await t.test('the package calls only programs that it depends on', () => checkDependencies(arm));
});
