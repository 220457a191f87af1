/**
 * Checks every core feature once with real routers. Starting a router costs more than most checks,
 * so the checks share their routers. The other end-to-end files cover each feature in depth.
 *
 *   workload ── [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2] ── workload
 *
 * @suite short
 * @tools aegis systemd-analyze
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import dnsPacket from 'dns-packet';
import { withNetns } from '../../lib/sys/netns.ts';
import { WEAVE } from '../support/bundles.ts';
import { e2e, e2eWithSharedFixture, PASSWORD, startMesh, waitFullMesh } from '../support/e2e.ts';
import type { Host } from '../support/lab/host.ts';
import type { Lab } from '../support/lab/lab.ts';
import { Member } from '../support/lab/named-hosts.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { PolicyRouters } from '../support/policies/kernel/routers.ts';
import { requireAegis, requireBpf } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { dataPlaneOf } from '../support/traffic/transfers.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 10_000;
const ECHO_PORT = 7;
const STREAM_BYTES = 4 * 1024 ** 2;
const ROUTER_ARGS = ['--ipalloc-range', '10.36.0.0/24', '--resolv-conf='];
const DNS_ON_LOOPBACK = '--dns-listen-address=127.0.0.1:53';

interface Pair {
  readonly hosts: readonly [Host, Host];
  /** One workload on each host, named `web` and `db`. */
  readonly workloads: readonly [Member, Member];
}

async function startPair(lab: Lab, args: readonly string[], password?: string): Promise<Pair> {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  await startMesh(hosts, { args: [...ROUTER_ARGS, ...args], ...(password && { password }) });
  const hasDns = !args.includes('--no-dns');
  const web = await Member.attach(hosts[0], hasDns ? ['web'] : []);
  const db = await Member.attach(hosts[1], hasDns ? ['db'] : [], [ECHO_PORT]);
  return { hosts, workloads: [web, db] };
}

/** Sends random bytes to the other workload over TCP, and compares them with the echo. */
async function expectEcho({ workloads: [web, db] }: Pair): Promise<void> {
  await waitFor('TCP connection', DEADLINE_MS, () => web.reaches(db.ipv4, ECHO_PORT));
  const sent = randomBytes(STREAM_BYTES);
  const chunks: Buffer[] = [];
  const socket = web.connect(db.ipv4, ECHO_PORT).on('data', (chunk: Buffer) => chunks.push(chunk));
  socket.write(sent);
  await waitFor('complete echo', DEADLINE_MS, () => socket.bytesRead >= sent.length);
  socket.destroy();
  assert.ok(Buffer.concat(chunks).equals(sent), 'the echo differs from what was sent');
}

/** Sends one query to the host's DNS server, and returns the sorted data of the answers. */
async function resolve(host: Host, name: string, type: 'A' | 'PTR' = 'A'): Promise<string[]> {
  const query = dnsPacket.encode({ type: 'query', id: 1, questions: [{ name, type }] });
  const socket = createSocket({ type: 'udp4', lookup: (ip, _options, done) => done(null, ip, 4) });
  withNetns(`/run/netns/${host.netns}`, () => socket.bind(0, '127.0.0.1'));
  try {
    socket.send(query, 53, '127.0.0.1');
    const [reply] = await once(socket, 'message', { signal: AbortSignal.timeout(DEADLINE_MS) });
    const { answers = [] } = dnsPacket.decode(reply);
    return answers.map((answer) => ('data' in answer ? String(answer.data) : '')).sort();
  } finally {
    socket.close();
  }
}

async function expectAnswers(host: Host, name: string, wanted: readonly string[]): Promise<void> {
  await waitFor(`reply "${wanted}" for ${name} on ${host.label}`, DEADLINE_MS, async () => {
    return `${await resolve(host, name)}` === `${wanted}`;
  });
}

for (const cipher of ['aegis-256', 'aes-256-gcm', 'nacl']) {
  e2e(`routers encrypt a TCP stream with ${cipher}`, [], async (lab, t) => {
    if (cipher === 'aegis-256' && !requireAegis(t)) return;
    const pair = await startPair(lab, ['--cipher', cipher, '--no-dns'], PASSWORD);
    await expectEcho(pair);
    for (const host of pair.hosts) {
      const [connection] = await host.connections();
      assert.equal(connection?.Attrs?.['encrypted'], true);
      // The status format of Weave Net 2, which only has NaCl, does not name that cipher.
      assert.equal(connection?.Attrs?.['cipher'] ?? 'nacl', cipher);
      const { datagramsSealed, datagramsOpened, drops } = await dataPlaneOf(host);
      assert.ok(datagramsSealed > 0 && datagramsOpened > 0);
      assert.equal(drops['forged'], 0);
    }
  });
}

e2e('the kernel forwards unencrypted traffic, even with a router killed', [], async (lab, t) => {
  if (!requireBpf(t)) return;
  lab.kernelForwards = true;
  const pair = await startPair(lab, ['--no-dns']);
  await expectEcho(pair);
  await pair.hosts[1].stopRouter('SIGKILL');
  await expectEcho(pair);
});

e2eWithSharedFixture(
  'two hosts with a password',
  (lab) => startPair(lab, [DNS_ON_LOOPBACK], PASSWORD),
  {
    'IPAM allocates distinct addresses from the range, and refuses one that is in use': async (
      pair,
    ) => {
      const [web, db] = pair.workloads;
      for (const { ipv4 } of [web, db]) assert.match(ipv4, /^10\.36\.0\.\d+$/);
      assert.notEqual(web.ipv4, db.ipv4, SAFETY_VIOLATION);
      const duplicate = Workload.attach(pair.hosts[0], 'duplicate', `${db.ipv4}/24`);
      await assert.rejects(duplicate, new RegExp(db.ipv4));
      await expectEcho(pair);
    },

    'DNS resolves the workloads of the other host, until they are detached': async (pair) => {
      const [h1, h2] = pair.hosts;
      const [web, db] = pair.workloads;
      await expectAnswers(h1, 'db.weave.local', [db.ipv4]);
      await expectAnswers(h2, 'web.weave.local', [web.ipv4]);
      const reverseName = `${db.ipv4.split('.').reverse().join('.')}.in-addr.arpa`;
      assert.deepEqual(await resolve(h1, reverseName, 'PTR'), ['db.weave.local']);
      const cache = await Workload.join(h2, 'cache', '--name', 'cache');
      await expectAnswers(h1, 'cache.weave.local', [cache.address]);
      await h2.weaveOk('detach', cache.netns);
      await expectAnswers(h1, 'cache.weave.local', []);
    },

    '`weave --local status` reports the connection and the services': async ({ hosts }, lab) => {
      const argv = [process.execPath, WEAVE, '--local', 'status'];
      const env = { WEAVE_SOCKET: hosts[0].socketPath };
      const { code, stdout, stderr } = await lab.exec(hosts[0].netns, argv, { env });
      assert.equal(code, 0, stderr);
      assert.match(stdout, /Encryption: enabled/);
      assert.match(stdout, /Connections: 1 \(1 established\)/);
      assert.match(stdout, /Peers: 2 \(with 2 established connections\)/);
      assert.match(stdout, /Range: 10\.36\.0\.0\/24/);
      assert.match(stdout, /Domain: weave\.local\./);
    },

    'the metrics count the connection and the addresses': async ({ hosts }) => {
      const { status, body } = await hosts[0].api('GET', '/metrics');
      assert.equal(status, 200);
      assert.match(body, /^weave_connections\{[^}]*state="established"[^}]*\} 1$/m);
      assert.match(body, /^weave_max_ips 256$/m);
      assert.match(body, /^weave_ips\{state="local-used"\} 1$/m);
    },

    'a router that was killed recovers its peer, addresses and names': async (pair) => {
      const [h1, h2] = pair.hosts;
      await h2.stopRouter('SIGKILL');
      const args = [...ROUTER_ARGS, DNS_ON_LOOPBACK];
      await h2.startRouter({ args, password: PASSWORD, peers: [h1.address] });
      await waitFullMesh(pair.hosts);
      await expectEcho(pair);
      await expectAnswers(h1, 'db.weave.local', [pair.workloads[1].ipv4]);
      const added = await Workload.join(h2, 'added');
      assert.ok(
        pair.workloads.every(({ ipv4 }) => ipv4 !== added.address),
        SAFETY_VIOLATION,
      );
    },
  },
);

e2e('the CNI plugin connects pods, and a NetworkPolicy isolates them', [], async (lab) => {
  const cluster = await PolicyRouters.start(lab, ['--expect-npc', '--no-dns']);
  const client = await cluster.addPod('client', 0);
  const server = await cluster.addPod('server', 1);
  await cluster.waitForReachability(client, server, { 80: true, 81: true });
  const from = [{ podSelector: { matchLabels: { app: 'client' } } }];
  const ports = [{ protocol: 'UDP', port: 80 }];
  const policy = cluster.isolate('server', { ingress: [{ from, ports }] });
  await cluster.waitForReachability(client, server, { 80: true, 81: false });
  cluster.remove('networkpolicies', policy);
  await cluster.waitForReachability(client, server, { 80: true, 81: true });
  await cluster.detachOnly(server, 1);
  assert.notEqual((await lab.exec(server.pod.netns, ['ip', 'link', 'show', 'eth0'])).code, 0);
});
