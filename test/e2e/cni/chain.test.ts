/**
 * Tests the CNI plugin chained with Debian's reference plugins: portmap, bandwidth and host-local.
 * Also tests the plugin's own bandwidth limits.
 *
 *   pods ── [h1] ──── [h2]
 *
 * @tools cni-plugins iptables
 */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { e2e } from '../../support/e2e.ts';
import { addressOf, type ChainedPlugin, CniChain } from '../../support/lab/cni.ts';
import type { Host } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { AGENT, agentIn } from '../../support/lab/workload.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/16', '--ipalloc-default-subnet', '10.36.0.0/16'];
const POD_PORT = 8000;
const HOST_PORT = 18080;
const PORTS = {
  portMappings: [{ hostPort: HOST_PORT, containerPort: POD_PORT, protocol: 'tcp' }],
};
/**
 * The tests skip CHECK for portmap, because version 1.1.1 expects IPv6 rules even for a pod that
 * has none.
 */
const PORTMAP = { type: 'portmap', capabilities: { portMappings: true } };
const STREAM_BYTES = 3_000_000;
const STREAM_TIMEOUT_MS = 60_000;
/** Bandwidth limit in bits per second, and burst size in bits. */
const RATE = 8_000_000;
const BURST = 1_000_000;

/**
 * Starts the host's router and returns a plugin chain. Skips the test and returns null if a plugin
 * is missing.
 */
async function startChain(t: TestContext, host: Host, plugins: readonly ChainedPlugin[]) {
  const chain = new CniChain(host, plugins);
  if (chain.missing.length > 0) {
    t.skip(`needs the Debian package containernetworking-plugins: no ${chain.missing.join(', ')}`);
    return null;
  }
  await host.startRouter({ args: ARGS });
  return chain;
}

/** Sends a TCP stream to a listener in the pod. Returns the transfer time in milliseconds. */
async function stream(host: Host, pod: string, from: string, to: string, port: number) {
  const argv = [process.execPath, AGENT, 'receive', `${POD_PORT}`];
  const receiver = host.lab.start(pod, argv, { label: `receive-${pod}-${port}` });
  const sent = await agentIn<{ bytes: number; ms: number }>(
    ...([from, STREAM_TIMEOUT_MS, 'send', to, `${port}`, `${STREAM_BYTES}`] as const),
  );
  assert.equal(await receiver.ended, 0);
  assert.equal(sent.bytes, STREAM_BYTES);
  return sent.ms;
}

const listRuleset = async ({ lab, netns }: Host): Promise<string> =>
  (await lab.exec(netns, ['nft', 'list', 'ruleset'])).stdout;

e2e('portmap forwards a host port to a pod', ['iptables', 'nft'], async (lab, t) => {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  const chain = await startChain(t, h1, [{ type: 'weave-net' }, PORTMAP]);
  if (chain === null) return;
  lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '1');
  const pod = { id: 'p1', netns: lab.addNetns('p1') };
  const address = addressOf(await chain.add(pod, PORTS));
  await stream(h1, pod.netns, h2.netns, h1.address, HOST_PORT);
  await stream(h1, pod.netns, h1.netns, h1.address, HOST_PORT);
  // Hairpin traffic: the pod connects to its own host port.
  await stream(h1, pod.netns, pod.netns, h1.address, HOST_PORT);
  assert.match(await listRuleset(h1), new RegExp(`${address}:${POD_PORT}`));
  await chain.del(pod, PORTS);
  assert.doesNotMatch(await listRuleset(h1), new RegExp(`${address}:${POD_PORT}`));
  assert.ok(!(await getAddressOwners(h1)).has(address));
});

e2e("the bandwidth plugin limits a pod's ingress and egress rates", ['tc'], async (lab, t) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  lab.ip(h1.netns, ['link add probe type veth']);
  const limit = ['tc', 'qdisc', 'add', 'dev', 'probe', 'root', 'tbf'];
  const probed = await lab.exec(h1.netns, [
    ...[...limit, 'rate', '8mbit', 'burst', '100k', 'latency', '25ms'],
  ]);
  if (probed.code !== 0) {
    t.skip(`needs a kernel with the queueing discipline tbf: ${probed.stderr}`);
    return;
  }
  const bandwidth = { type: 'bandwidth', capabilities: { bandwidth: true } };
  const chain = await startChain(t, h1, [{ type: 'weave-net' }, bandwidth]);
  if (chain === null) return;
  const limits = {
    ingressRate: RATE,
    ingressBurst: BURST,
    egressRate: RATE,
    egressBurst: BURST,
  };
  const [slow, free] = ['slow', 'free'].map((id) => ({ id, netns: lab.addNetns(id) })) as [
    { id: string; netns: string },
    { id: string; netns: string },
  ];
  const slowAddress = addressOf(await chain.add(slow, { bandwidth: limits }));
  const freeAddress = addressOf(await chain.add(free));
  await chain.check(slow, { bandwidth: limits });
  // The token bucket's initial burst is not rate-limited, so subtract it.
  const leastMs = ((STREAM_BYTES * 8 - 2 * BURST) / RATE) * 1000;
  const inMs = await stream(h1, slow.netns, free.netns, slowAddress, POD_PORT);
  const outMs = await stream(h1, free.netns, slow.netns, freeAddress, POD_PORT);
  assert.ok(inMs > leastMs, `received in ${inMs} ms, expected ${leastMs}`);
  assert.ok(outMs > leastMs, `sent in ${outMs} ms, expected ${leastMs}`);
  await chain.del(slow, { bandwidth: limits });
  await chain.del(free);
  const links = (await lab.exec(h1.netns, ['ip', '-o', 'link', 'show', 'type', 'ifb'])).stdout;
  assert.equal(links, '');
});

e2e(
  "weave-net limits a pod's rates in the format that containerd sends",
  ['tc'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const probed = await lab.exec(h1.netns, ['ip', 'link', 'add', 'probe', 'type', 'ifb']);
    if (probed.code !== 0) {
      t.skip(`needs a kernel with IFB devices: ${probed.stderr}`);
      return;
    }
    lab.ip(h1.netns, ['link del probe']);
    const chain = await startChain(t, h1, [
      { type: 'weave-net', capabilities: { bandwidth: true } },
    ]);
    if (chain === null) return;
    const placeholder = 2 ** 32 - 1;
    const bandwidth = {
      IngressRate: RATE,
      IngressBurst: placeholder,
      EgressRate: 2 * RATE,
      EgressBurst: placeholder,
    };
    const slow = { id: 'slow', netns: lab.addNetns('slow') };
    const free = { id: 'free', netns: lab.addNetns('free') };
    const slowAddress = addressOf(await chain.add(slow, { bandwidth }));
    // A repeated ADD must succeed without adding a second filter.
    await chain.add(slow, { bandwidth });
    const freeAddress = addressOf(await chain.add(free));
    const qdiscs = (await lab.exec(h1.netns, ['tc', 'qdisc', 'show'])).stdout;
    assert.match(qdiscs, /tbf 1: dev vethwepl.* rate 8Mbit/);
    assert.match(qdiscs, /tbf 1: dev vethwebw.* rate 16Mbit/);
    const leastMs = ((STREAM_BYTES * 8) / RATE) * 1000 * 0.9;
    const inMs = await stream(h1, slow.netns, free.netns, slowAddress, POD_PORT);
    const outMs = await stream(h1, free.netns, slow.netns, freeAddress, POD_PORT);
    t.diagnostic(`received in ${inMs} ms, sent in ${outMs} ms`);
    assert.ok(inMs > leastMs, `received in ${inMs} ms, expected ${leastMs}`);
    assert.ok(outMs > leastMs / 2, `sent in ${outMs} ms, expected ${leastMs / 2}`);
    // The IFB device must be deleted even if the veth pair has disappeared with the namespace.
    lab.removeNetns(slow.netns);
    await chain.del(slow, { bandwidth });
    const links = (await lab.exec(h1.netns, ['ip', '-o', 'link', 'show', 'type', 'ifb'])).stdout;
    assert.doesNotMatch(links, /vethwe/);
  },
);

e2e(
  'pods get addresses from host-local and are reachable through a host port',
  ['iptables'],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const range = {
      subnet: '10.77.0.0/24',
      rangeStart: '10.77.0.20',
      rangeEnd: '10.77.0.29',
      gateway: '10.77.0.1',
    };
    const ipam = {
      type: 'host-local',
      dataDir: `${h1.folder}/host-local`,
      ranges: [[range]],
      routes: [{ dst: '0.0.0.0/0' }],
    };
    const chain = await startChain(t, h1, [{ type: 'weave-net', ipam }, PORTMAP]);
    if (chain === null) return;
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '1');
    await h1.weaveOk('expose', '10.77.0.1/24');
    const [firstPod, two] = ['p1', 'p2'].map((id) => ({ id, netns: lab.addNetns(id) })) as [
      { id: string; netns: string },
      { id: string; netns: string },
    ];
    const first = addressOf(await chain.add(firstPod, PORTS));
    const second = addressOf(await chain.add(two));
    assert.deepEqual([first, second], ['10.77.0.20', '10.77.0.21']);
    await stream(h1, firstPod.netns, two.netns, first, POD_PORT);
    await stream(h1, firstPod.netns, h2.netns, h1.address, HOST_PORT);
    assert.deepEqual(
      [...(await getAddressOwners(h1)).keys()],
      ['10.77.0.1'],
      'only the bridge address remains allocated',
    );
    await chain.del(firstPod, PORTS);
    // host-local does not reuse an address until it wraps around its range.
    assert.equal(addressOf(await chain.add(firstPod)), '10.77.0.22');
  },
);
