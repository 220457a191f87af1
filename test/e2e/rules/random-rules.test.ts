/**
 * Applies random allow rules on three hosts, and compares the results with the network policy
 * model, which is implemented independently. Every workload and host probes every other over TCP
 * and UDP, using IPv4, IPv6 and link-local addresses.
 *
 *   web, app ── [h1] ── [h2] ── web, db        db and app are also called shop
 *                 └─ [h3] ─┘── cache
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import type {
  LabelSelector,
  PolicyPeer,
} from '../../../features/kubernetes/network-policy/compiler/cluster-objects.ts';
import { ClusterState } from '../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { compileNodeRuleset } from '../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { evaluateConnection } from '../../../features/kubernetes/network-policy/compiler/evaluate-connection.ts';
import type { Protocol } from '../../../host/filter/filter-rule.ts';
import { cidrContains, type Ip, parseCidr } from '../../../lib/core/ip.ts';
import { deriveDefaultIpv6Range, Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import { e2eOnEitherPath, PASSWORD } from '../../support/e2e.ts';
import { fc } from '../../support/fast-check.ts';
import type { Host } from '../../support/lab/host.ts';
import { changeRule, Member, startNamed, undoRule } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SEED_OFFSET } from '../../support/seed.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { holdFor, waitForProtection } from '../../support/wait.ts';

const PORTS = [80, 85];
const NAMES = ['web', 'db', 'app', 'shop', 'cache', 'host1', 'host3', 'nothing'];
const NETWORKS = ['10.36.0.0/26', '10.36.0.128/25', '10.36.0.0/30'];
const DERIVED_IPV6 = new Ipv4ToIpv6Mapping(deriveDefaultIpv6Range(parseCidr('10.36.0.0/24')));
const PORT_TEXTS = {
  '': null,
  ':80': ['TCP', 80, 80],
  ':85/udp': ['UDP', 85, 85],
  ':80-90': ['TCP', 80, 90],
  ':70-80/udp': ['UDP', 70, 80],
} as const;

const rule = fc
  .record({
    from: fc.constantFrom(...NAMES, ...NETWORKS, 'any', 'nobody'),
    to: fc.constantFrom(...NAMES, ...NETWORKS),
    ports: fc.constantFrom(...(Object.keys(PORT_TEXTS) as (keyof typeof PORT_TEXTS)[])),
  })
  .map((rule) => (rule.from === 'nobody' ? { ...rule, ports: '' as const } : rule));
type Rule = typeof rule extends fc.Arbitrary<infer T> ? T : never;
const textOf = ({ from, to, ports }: Rule): string => `${from} ${to}${ports}`;

type Named = readonly [names: readonly string[], member: Member];

const called = (key: string): LabelSelector => ({
  key,
  requirements: [{ key, operator: 'Exists', values: [] }],
});

function peersOf(from: string): PolicyPeer[] | null {
  if (from === 'any') return null;
  if (!from.includes('/')) return [{ kind: 'pods', namespaces: null, pods: called(from) }];
  return DERIVED_IPV6.withDerived([parseCidr(from)]).map((cidr) => ({
    kind: 'block',
    cidr,
    except: [],
  }));
}

/**
 * Builds the reference model: each member becomes a pod with one label per name, and each rule
 * becomes a policy.
 */
function modelOf(members: readonly Named[], rules: readonly Rule[]) {
  const cluster = new ClusterState();
  const ports = members.map(([, { ipv4, ipv6, linkLocal }], at) => ({
    name: `${at}`,
    pod: `${at}`,
    isClosed: false,
    mac: parseMac(`02:00:00:00:00:${10 + at}`),
    addresses: [ipv4, ipv6] as Ip[],
    linkLocal: linkLocal as Ip,
  }));
  for (const [at, [names, { ipv4 }]] of members.entries()) {
    const networks = NETWORKS.filter((network) => cidrContains(parseCidr(network), ipv4 as Ip));
    cluster.set('pods', {
      namespace: 'n',
      name: `${at}`,
      uid: `${at}`,
      runtimeUid: `${at}`,
      nodeName: 'all',
      addresses: [],
      hostNetwork: false,
      isFinished: false,
      isReady: true,
      ports: [],
      interfaces: [],
      labels: new Map([...names, ...networks].map((name) => [name, ''])),
    });
  }
  cluster.setPorts(ports);
  for (const [at, { from, to, ports: text }] of rules.entries()) {
    const [protocol, port, endPort] = PORT_TEXTS[text] ?? [];
    const allowed = protocol === undefined ? null : [{ protocol, port, endPort }];
    const ingress = [{ peers: peersOf(from), ports: allowed }];
    cluster.set('policies', {
      namespace: 'n',
      name: `${at}`,
      uid: '',
      pods: called(to),
      ingress,
      egress: null,
    });
  }
  return compileNodeRuleset(cluster, 'all', { allowMulticast: true });
}

/**
 * Address types and protocols to probe. Link-local TCP is omitted, because a protected workload
 * cannot receive replies at that address.
 */
const PROBE_KINDS = [
  ['ipv4', 'TCP'],
  ['ipv4', 'UDP'],
  ['ipv6', 'TCP'],
  ['ipv6', 'UDP'],
  ['linkLocal', 'UDP'],
] as const satisfies readonly (readonly [string, Protocol])[];

e2eOnEitherPath(
  'three hosts enforce random allow rules as the reference model predicts',
  [],
  async (lab, t) => {
    const { hosts } = switchedHosts(lab, 3);
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    await startNamed(hosts, { password: PASSWORD });
    const members: Named[] = [h1, h3].map((host) => [[host.nickname], Member.of(host, PORTS)]);
    const places = [
      [h1, 'web'],
      [h1, 'app shop'],
      [h2, 'web'],
      [h2, 'db shop'],
      [h3, 'cache'],
    ] as const;
    for (const [host, text] of places) {
      members.push([text.split(' '), await Member.attach(host, text.split(' '), PORTS)]);
    }
    const probes = members.flatMap(([, source]) =>
      members.flatMap(([, target]) =>
        (source === target ? [] : PROBE_KINDS).flatMap(([way, protocol]) =>
          PORTS.map((port) => ({
            source,
            target,
            from: source[way] as Ip,
            to: target[way] as Ip,
            protocol,
            port,
          })),
        ),
      ),
    );
    let round = 0;
    /** Sends every probe, and returns those whose result differs from the expected one. */
    const probe = async (expected: readonly boolean[]): Promise<string[]> => {
      const name = ++round;
      const sockets = probes.map(({ source, to, protocol, port }, at) =>
        protocol === 'TCP' ? source.connect(to, port) : source.send(to, port, `${name} ${at}`),
      );
      const passed = (): boolean[] => {
        const heard = new Map(members.map(([, member]) => [member, member.heard]));
        return probes.map(
          ({ target }, at) =>
            sockets[at]?.readyState === 'open' || heard.get(target)?.has(`${name} ${at}`) === true,
        );
      };
      for (let waitedMs = 0; waitedMs < 500; waitedMs += 20) {
        if (passed().every((hasPassed, at) => hasPassed || !expected[at])) break;
        await holdFor(20);
      }
      await holdFor(50);
      const wrong = passed().flatMap((hasPassed, at) =>
        hasPassed === expected[at] ? [] : (probes[at] ?? []),
      );
      for (const socket of sockets)
        socket?.readyState === 'open' ? socket.resetAndDestroy() : socket?.destroy();
      return wrong.map(({ from, to, protocol, port }) => `${from} > ${to} ${protocol} ${port}`);
    };
    const sets = await fc.sample(
      fc.uniqueArray(rule, { minLength: 1, maxLength: 5, selector: textOf }),
      {
        seed: 53 + SEED_OFFSET,
        numRuns: searchSize(12, 200),
      },
    );
    let [before, refused]: [readonly string[], number] = [[], 0];
    for (const [at, rules] of [[], ...sets, []].entries()) {
      const texts = rules.map(textOf);
      const host = hosts[at % hosts.length] as Host;
      for (const text of texts) if (!before.includes(text)) await changeRule(host, text);
      for (const text of before) if (!texts.includes(text)) await undoRule(host, text);
      before = texts;
      const model = modelOf(members, rules);
      const expected = probes.map((trial) => evaluateConnection(model, 'ingress', trial).isAllowed);
      refused += expected.filter((isAllowed) => !isAllowed).length;
      await waitForProtection(`agreement on ${texts.join(', ')}`, 10_000, async () => {
        assert.deepEqual((await probe(expected)).slice(0, 10), []);
        return true;
      });
    }
    for (const log of lab.logs())
      assert.doesNotMatch(readFileSync(log, 'utf8'), /failed to apply nftables rules/);
    assert.ok(refused > sets.length * 20, `only ${refused} were refused`);
    t.diagnostic(
      `${sets.length} sets, ${probes.length} probes each, ${refused} refused, ${round} rounds`,
    );
  },
);
