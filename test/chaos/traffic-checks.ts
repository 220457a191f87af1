/** Compares addresses, names and real packets with the model. */
import { underLoad } from '../support/wait.ts';
import type { Beacon } from './agent.ts';
import {
  type Endpoint,
  type Expectation,
  expectInternet,
  expectName,
  expectTraffic,
  findNameLimit,
  isCutOff,
  isOnOverlay,
  listEndpoints,
  listOverlayEndpoints,
  listWorkingHops,
  type OverlayEndpoint,
} from './expected-traffic.ts';
import {
  egressAddress,
  type Host,
  isRunning,
  type Model,
  mayHaveExpired,
  type Protocol,
  publicAddress,
  reachableFrom,
} from './model.ts';
import { agentOf, INTERNET_ADDRESS, PROBE_TIMEOUT_MS, SILENCE_MS } from './probing.ts';
import { listPublicationBeacons } from './publication-checks.ts';
import type { Agent, Sandbox } from './sandbox.ts';
import { type Check, type Violation, violation } from './violation.ts';

const INTERNET_NAME = 'www.example.com';
const OVERLAY_DEVICES = { host: 'weave', namespace: 'ethwe', vm: 'eth0' };
const ALL_NAMES = ['web', 'db', 'api', 'app1', 'app2'];

/** What the machines themselves report. */
export interface Observation {
  readonly ipv4: ReadonlyMap<string, readonly string[]>;
  readonly ipv6: ReadonlyMap<string, readonly string[]>;
  readonly forwarders: ReadonlySet<string>;
}

export function addressOf(endpoint: Endpoint, { ipv4 }: Observation): string | undefined {
  if (endpoint.kind === 'internet') return INTERNET_ADDRESS;
  if (endpoint.kind === 'printer') return `192.168.${endpoint.id.slice(-1)}.9`;
  return ipv4.get(endpoint.id)?.[0];
}

const localAddressOf = (endpoint: Endpoint): string | undefined =>
  endpoint.kind === 'outsider' ? `192.0.2.20${endpoint.id.slice(-1)}` : undefined;

export async function observe(sandbox: Sandbox, model: Model): Promise<Observation> {
  const ipv4 = new Map<string, string[]>();
  const ipv6 = new Map<string, string[]>();
  const forwarders = new Set<string>();
  await Promise.all(
    listEndpoints(model).map(async (endpoint) => {
      const state = await agentOf(sandbox, endpoint).call('inspect');
      if (!isOnOverlay(endpoint)) return;
      ipv4.set(endpoint.id, state?.ipv4 ?? []);
      ipv6.set(endpoint.id, state?.ipv6 ?? []);
      if (endpoint.kind === 'host' && state?.forwards) forwarders.add(endpoint.id);
    }),
  );
  return { ipv4, ipv6, forwarders };
}

const hasIpv6 = ({ kind, host }: OverlayEndpoint): boolean => kind !== 'vm' && host.hasIpv6;

/** Checks that each machine has one address of each family, which no other member's machine has. */
export function checkAddresses(model: Model, seen: Observation): Violation[] {
  const endpoints = listOverlayEndpoints(model).filter(({ host }) => host.role !== 'removed');
  // An expiry releases the addresses of a host that may still be running on the other side.
  const mayShare = (a: Host, b: Host): boolean =>
    !reachableFrom(model, a).includes(b) && (mayHaveExpired(model, a) || mayHaveExpired(model, b));
  return endpoints.flatMap((endpoint) => {
    const { id, kind, host } = endpoint;
    const [ipv4 = [], ipv6 = []] = [seen.ipv4.get(id), seen.ipv6.get(id)];
    const duplicate = endpoints.find(
      (other) =>
        other.id < id &&
        !mayShare(host, other.host) &&
        seen.ipv4.get(other.id)?.some((address) => ipv4.includes(address)),
    );
    const needsForwarding =
      kind === 'host' && (host.exit !== null || model.routes.some((route) => route.gateway === id));
    return [
      ipv4.length !== 1 && violation('wrong-address-count', id, `has the addresses [${ipv4}]`),
      hasIpv6(endpoint) &&
        ipv6.length !== 1 &&
        violation('wrong-ipv6-address-count', id, `has the addresses [${ipv6}]`),
      duplicate !== undefined &&
        violation('duplicate-address', id, `shares ${ipv4} with ${duplicate.id}`),
      needsForwarding &&
        !seen.forwarders.has(id) &&
        violation('forwarding-disabled', id, 'uses or offers a route, but does not forward'),
    ].filter((violation) => violation !== false);
  });
}

function checkProbe(
  agent: Agent,
  [from, to]: readonly [Endpoint, Endpoint],
  protocol: Protocol,
  address: string,
  expected: Expectation,
): Check {
  const subject = `${from.id} -> ${to.id} (${protocol} to ${address})`;
  const kind = `${from.kind}-to-${to.kind}`;
  return async () => {
    const timeoutMs = underLoad(expected.result === 'open' ? PROBE_TIMEOUT_MS : SILENCE_MS);
    const localAddress = localAddressOf(from);
    const echo = await agent.call('probe', { protocol, address, localAddress, timeoutMs });
    if (agent.hasEnded) return [violation('no-agent', subject, 'the probe was not sent')];
    if (expected.result === 'unspecified') return [];
    if (expected.result !== 'open') {
      const detail = `connects although ${expected.why}`;
      return echo?.id === to.id ? [violation(`connects:${kind}`, subject, detail)] : [];
    }
    if (echo === null) return [violation(`no-connection:${kind}`, subject, 'gets no reply')];
    if (echo.id !== to.id) return [violation('wrong-machine', subject, `${echo.id} replies`)];
    return expected.source === undefined || echo.source === expected.source
      ? []
      : [violation('wrong-source', subject, `comes from ${echo.source}, not ${expected.source}`)];
  };
}

function listPairs(model: Model): (readonly [Endpoint, Endpoint])[] {
  const endpoints = listEndpoints(model);
  return endpoints.flatMap((from) => endpoints.map((to) => [from, to] as const));
}

function listProbes(model: Model, seen: Observation) {
  return listPairs(model).flatMap((pair) => {
    const [from, to] = pair;
    const usesIpv6 = isOnOverlay(from) && isOnOverlay(to) && hasIpv6(from) && hasIpv6(to);
    const probes = [
      ['tcp', addressOf(to, seen)],
      ['udp', addressOf(to, seen)],
      ['tcp', usesIpv6 ? seen.ipv6.get(to.id)?.[0] : undefined],
    ] as const;
    return probes.flatMap(([protocol, address]) => {
      const expected = expectTraffic(model, from, to, protocol, seen.forwarders);
      if (address === undefined || expected === null || expected.result === 'unspecified')
        return [];
      return { pair, protocol, address, expected };
    });
  });
}

/** Checks that frames pass between two machines, with ARP, which the access rules never block. */
function checkHop(
  sandbox: Sandbox,
  [from, to]: readonly [OverlayEndpoint, OverlayEndpoint],
  seen: Observation,
): Check {
  const request = { device: OVERLAY_DEVICES[from.kind], address: addressOf(to, seen) ?? '' };
  return async () => {
    const timeoutMs = underLoad(PROBE_TIMEOUT_MS);
    const subject = `${from.id} -> ${to.id} (ARP for ${request.address})`;
    return (await agentOf(sandbox, from).call('arp', { ...request, timeoutMs }))
      ? []
      : [violation(`path-down:${from.kind}-to-${to.kind}`, subject, 'gets no reply')];
  };
}

/**
 * Returns the checks that traffic arrives (`open`), and that it does not (`closed`). Silence only
 * shows that a path is protected if the path is up, so `open` covers every hop of a blocked path
 * that should be up, and must pass first.
 */
export function listTrafficChecks(sandbox: Sandbox, model: Model, seen: Observation) {
  const probes = listProbes(model, seen);
  const withResult = (...results: Expectation['result'][]) =>
    probes.filter(({ expected }) => results.includes(expected.result));
  const toCheck = ({ pair, protocol, address, expected }: (typeof probes)[number]): Check =>
    checkProbe(agentOf(sandbox, pair[0]), pair, protocol, address, expected);
  // A reply proves both directions.
  const keyOf = (pair: readonly Endpoint[]): string => `${pair.map(({ id }) => id).sort()}`;
  const hops = new Map(
    withResult('blocked')
      .flatMap(({ pair }) => listWorkingHops(model, ...pair))
      .map((hop) => [keyOf(hop), hop]),
  );
  for (const { pair } of withResult('open')) hops.delete(keyOf(pair));
  return {
    open: [
      ...withResult('open').map(toCheck),
      ...[...hops.values()].map((hop) => checkHop(sandbox, hop, seen)),
    ],
    closed: withResult('blocked', 'broken').map(toCheck),
  };
}

export function listNameChecks(sandbox: Sandbox, model: Model, seen: Observation): Check[] {
  const endpoints = listOverlayEndpoints(model);
  const clients = endpoints
    .filter(({ host }) => isRunning(host) && host.role !== 'removed')
    .filter((client) => !isCutOff(model, client));
  const addresses = (owners: readonly Endpoint[]): string[] =>
    owners.flatMap((owner) => addressOf(owner, seen) ?? []);
  const workloadNames = ALL_NAMES.filter((name) => findNameLimit(model, name) === null);
  return clients.flatMap((client) => {
    const { id, kind, host } = client;
    const resolvConf = {
      host: '/etc/resolv.conf',
      namespace: `/etc/netns/${id}/resolv.conf`,
      vm: `${sandbox.directory}/${id}.resolv.conf`,
    }[kind];
    const check =
      (
        violationKind: string,
        name: string,
        required: string[],
        permitted: readonly string[],
      ): Check =>
      async () => {
        const query = { name, resolvConf, timeoutMs: underLoad(PROBE_TIMEOUT_MS) };
        const answer = await agentOf(sandbox, client).call('resolve', query);
        const isCorrect =
          Array.isArray(answer) &&
          required.every((address) => answer.includes(address)) &&
          answer.every((address) => permitted.includes(address));
        const detail = `resolves to [${answer}] instead of [${required}]`;
        return isCorrect ? [] : [violation(violationKind, `${name} on ${id}`, detail)];
      };
    const hostNames = reachableFrom(model, host).map(({ name }) => name);
    const usesRouter = kind !== 'host' || (host.hasLocalResolver && host.takenPort === null);
    return [
      ...(usesRouter ? [...workloadNames, ...hostNames] : []).map((name) => {
        const { required, permitted } = expectName(model, host, name);
        return check(
          'wrong-name',
          `${name}.weave.local`,
          addresses(required),
          addresses(permitted),
        );
      }),
      ...(expectInternet(model, host).result === 'open'
        ? [check('wrong-external-name', INTERNET_NAME, [INTERNET_ADDRESS], [INTERNET_ADDRESS])]
        : []),
    ];
  });
}

/**
 * Sends a continuous stream of datagrams on every path that is protected both before and after a
 * step, so that a gap during the step is noticed.
 */
export async function startBeacons(
  sandbox: Sandbox,
  [before, after]: readonly [Model, Model],
  seen: Observation,
): Promise<void> {
  const listProtected = (model: Model) =>
    listPairs(model).flatMap(([from, to]) => {
      const isBlocked =
        expectTraffic(model, from, to, 'udp', seen.forwarders)?.result === 'blocked';
      const usesExit = isOnOverlay(from) && to.kind === 'internet' && from.host.exit !== null;
      return isBlocked || usesExit ? [{ from, to, label: `${from.id} -> ${to.id}` }] : [];
    });
  const remaining = new Set(listProtected(after).map(({ label }) => label));
  const beacons = new Map<Agent, Beacon[]>(sandbox.agents.map((agent) => [agent, []]));
  for (const { from, to, label } of listProtected(before)) {
    const address = addressOf(to, seen);
    if (!remaining.has(label) || address === undefined) continue;
    const beacon = { label, to: to.id, address, localAddress: localAddressOf(from) };
    beacons.get(agentOf(sandbox, from))?.push(beacon);
  }
  const internet = agentOf(sandbox, { kind: 'internet', id: 'internet' });
  beacons.get(internet)?.push(...listPublicationBeacons([before, after]));
  await Promise.all([...beacons].map(([agent, list]) => agent.call('sendBeacons', list)));
}

/** Stops the beacons, and returns a violation for each one that arrived. */
export async function stopBeacons(
  sandbox: Sandbox,
  models: readonly Model[],
): Promise<Violation[]> {
  await Promise.all(sandbox.agents.map((agent) => agent.call('sendBeacons', [])));
  const exitAddresses = models
    .flatMap(({ hosts }) => hosts)
    .filter(({ offersExit }) => offersExit)
    // An exit node that has a VPN of its own sends from that VPN's provider.
    .flatMap((exit) => [publicAddress(exit), egressAddress(exit)]);
  const received = await Promise.all(sandbox.agents.map((agent) => agent.call('takeBeacons')));
  return received
    .flatMap((list) => list ?? [])
    .filter(([label, source]) => !label.endsWith('internet') || !exitAddresses.includes(source))
    .map(([label, source]) => violation('leak', label, `a datagram arrived from ${source}`));
}
