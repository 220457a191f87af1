/**
 * Checks for false alarms. In each healthy topology, `weave doctor`, `weave status`, the dashboard
 * and the alerting metrics must report no problems on any host.
 *
 * @tools conntrack
 */
import assert from 'node:assert/strict';
import type { NetworkOverview } from '../../../lib/api/network-overview.ts';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import { ContainerRuntime } from '../../support/fakes/container-runtime.ts';
import { KubernetesApi } from '../../support/fakes/kubernetes-api.ts';
import { hostsBehindNat, type NatType } from '../../support/lab/homes.ts';
import type { Host } from '../../support/lab/host.ts';
import { KubeNode } from '../../support/lab/kube-node.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { changeRule, Member, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 90_000;
const INTERVAL_MS = 1_000;
/** How long to wait before checking again, so that failing connections have time to be retried. */
const RECHECK_DELAY_MS = 8_000;

/** Builds a network, and returns the hosts that must report no problems. */
type Topology = (lab: Lab) => Promise<readonly Host[]>;

const secret = { password: PASSWORD };

async function behindNats(lab: Lab, kinds: readonly NatType[], how: string) {
  const { open, homes } = hostsBehindNat(lab, kinds);
  await startMesh(open, secret);
  const peers = open.map(({ address }) => address);
  const [a, b] = homes.map(({ host }) => host) as [Host, Host];
  for (const host of [a, b]) await host.startRouter({ ...secret, peers });
  const from = await Workload.attach(a, 'w3', '10.40.0.3/16');
  const to = await Workload.attach(b, 'w4', '10.40.0.4/16');
  await waitFor(how, DEADLINE_MS, async () => {
    await from.reaches(to.address);
    return (await a.weaveOk('status', 'connections')).includes(how);
  });
  return [...open, a, b];
}

const TOPOLOGIES: Readonly<Record<string, Topology>> = {
  'behind two NATs, connected directly': (lab) =>
    behindNats(lab, ['strict', 'strict'], 'direct through NAT'),
  'behind two NATs, relayed': (lab) => behindNats(lab, ['random', 'random'], 'relayed by'),
  'two hosts connected only through a relay': async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, , h3] = hosts;
    h1.block(h3);
    h3.block(h1);
    for (const host of hosts) await host.startRouter({ ...secret, peers: [hosts[1].address] });
    const [from, , to] = await attachWorkloadPerHost(hosts);
    await waitFor('a reply through the relay', DEADLINE_MS, () =>
      (from as Workload).reaches((to as Workload).address),
    );
    return hosts;
  },
  'IPv6 only': async (lab) => {
    const { hosts } = switchedHosts(lab, 2, { underlay: '6' });
    await startMesh(hosts, secret);
    return hosts;
  },
  'a host without IPv4, one without IPv6, and one with both': async (lab) => {
    const { hosts } = switchedHosts(lab, 3, { underlay: ['both', '4', '6'] });
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    await h1.startRouter(secret);
    for (const host of [h2, h3]) {
      const isIpv6 = (address: string): boolean => address.includes(':');
      const peers = h1.addresses.filter((address) => isIpv6(address) === isIpv6(host.address));
      await host.startRouter({ ...secret, peers });
    }
    for (const host of [h2, h3]) await host.waitEstablished(h1);
    return hosts;
  },
  'without a password': async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    await startMesh(hosts);
    return hosts;
  },
  'with rules and routes': async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startNamed(hosts, secret);
    await Member.attach(h2, ['db']);
    const printer = lab.addNetns('printer');
    lab.addVethPair({ netns: printer, device: 'lan' }, { netns: h2.netns, device: 'lan' }, 1500);
    lab.ip(printer, ['addr add 192.168.1.9/24 dev lan']);
    lab.ip(h2.netns, ['addr add 192.168.1.2/24 dev lan']);
    for (const host of hosts) lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
    await h2.weaveOk('route', 'add', '192.168.1.0/24');
    lab.ip(printer, ['addr add 192.168.2.9/24 dev lan', 'route add default via 192.168.2.2']);
    lab.ip(h2.netns, ['addr add 192.168.2.2/24 dev lan']);
    await h2.weaveOk('route', 'add', '192.168.2.0/24', '--no-masquerade');
    await changeRule(h1, '192.168.2.9 db:5432');
    for (const rule of ['stopped-client db:5432', 'host1 host2:22', 'db 192.168.1.9:631']) {
      await changeRule(h1, rule);
    }
    return hosts;
  },
  'an attacker dials in with the password of a removed host': async (lab) => {
    const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
    const [h1, h2, stolen, empty] = hosts;
    // Start the host to be removed first, so that the others have it as a target.
    await startMesh([stolen, h1, h2], secret);
    await h1.weaveOk('remove', '--yes', stolen.nickname);
    await stolen.stopRouter();
    // Follow the advice to remove the former password. Both hosts remain members.
    for (const host of [h1, h2]) {
      await host.stopRouter();
      await host.startRouter({ peers: [stolen.address, ...(host === h2 ? [h1.address] : [])] });
    }
    await h1.waitEstablished(h2);
    // The attacker may also connect under a different peer name.
    for (const host of [stolen, empty]) {
      await host.startRouter({ ...secret, peers: [h1.address, h2.address] });
    }
    return [h1, h2];
  },
  'a single host with IP forwarding disabled': async (lab) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    lab.sysctl(host.netns, 'net/ipv4/ip_forward', '0');
    host.givesGateway = true;
    await host.startRouter({ ...secret, args: ['--ipalloc-range', '10.32.0.0/12'] });
    await host.weaveOk('attach', lab.addNetns('w1'));
    return [host];
  },
  'a Kubernetes node in secondary network mode': async (lab) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: host.netns });
    lab.onClose(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    const runtime = await ContainerRuntime.start('/run', true);
    lab.onClose(() => runtime.close());
    const node = new KubeNode(host, 'node-a', api.url);
    node.start({ SECOND_NETWORK: '1', IPALLOC_RANGE: '', EXPECT_NPC: '1' });
    await waitFor('readiness', DEADLINE_MS, () => node.readiness('pod') === 'ok');
    return [host];
  },
};

/**
 * Returns the problems reported by doctor, status, the dashboard and metrics, or an empty string if
 * there are none.
 */
async function reportedProblems(host: Host): Promise<string> {
  const doctor = await host.weave('doctor');
  const status = await host.weaveOk('status');
  const overview = JSON.parse((await host.api('GET', '/overview')).body) as NetworkOverview;
  const metrics = (await host.api('GET', '/metrics')).body;
  return [
    doctor.code === 0 && doctor.stdout.endsWith('\nNo faults found.\n') ? '' : doctor.stdout,
    doctor.stdout.match(/^warning.*$/gm)?.join('\n') ?? '',
    status.match(/^ *(Fault|Warning):.*$/gm)?.join('\n') ?? '',
    overview.summary.level === 'ok' ? '' : overview.summary.text,
    JSON.stringify(overview.problems).slice(1, -1),
    // The metrics that the shipped Prometheus alerts use.
    metrics.match(/^weave_(problems\{|unreachable_hosts [^0]).*$/gm)?.join('\n'),
    /^weave_ready 1$/m.test(metrics) ? '' : 'not ready',
  ]
    .filter((text) => text)
    .join('\n');
}

for (const [name, build] of Object.entries(TOPOLOGIES)) {
  e2e(`a healthy network reports no problems: ${name}`, ['conntrack'], async (lab) => {
    const hosts = await build(lab);
    const isHealthy = async (): Promise<boolean> => {
      for (const host of hosts) {
        const text = await reportedProblems(host);
        if (text !== '') throw new Error(`${host.label}: ${text}`);
      }
      return true;
    };
    await waitFor('all warnings to clear', DEADLINE_MS, isHealthy, INTERVAL_MS);
    await new Promise((resolve) => setTimeout(resolve, RECHECK_DELAY_MS));
    assert.ok(await isHealthy());
  });
}
