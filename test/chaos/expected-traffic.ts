/** Derives from the model which machines can connect to each other, and what each name means. */
import { LANS, type Lan, subnetOf } from './environment.ts';
import { countsAsAdmin, isNameRefused, isTrusted } from './expected-grants.ts';
import type { Limit } from './limits.ts';
import {
  egressAddress,
  type Host,
  hostById,
  isMember,
  isRunning,
  type Model,
  type Protocol,
  type Publication,
  type Rule,
  reachableFrom,
  type Workload,
} from './model.ts';

/** A machine with an overlay address. */
export interface OverlayEndpoint {
  readonly kind: 'host' | Workload['kind'];
  readonly id: string;
  readonly host: Host;
  readonly names: readonly string[];
}

interface Printer {
  readonly kind: 'printer';
  readonly id: string;
  readonly lan: Lan;
}

export type Endpoint =
  | OverlayEndpoint
  | Printer
  /** A machine on the underlay that uses `host` as its gateway. */
  | { readonly kind: 'outsider'; readonly id: string; readonly host: Host }
  | { readonly kind: 'internet'; readonly id: string };

export type Expectation =
  /** The traffic arrives, and if `source` is set, it comes from that address. */
  | { readonly result: 'open'; readonly source?: string }
  /** Protection stops the traffic, so not one packet may arrive. */
  | { readonly result: 'blocked'; readonly why: string }
  /** A fault or a missing route stops the traffic. */
  | { readonly result: 'broken'; readonly why: string }
  | { readonly result: 'unspecified'; readonly limit: Limit };

/** What the model reads from Linux instead of predicting it: the hosts that forward IPv4. */
export type Forwarders = ReadonlySet<string>;

const OPEN: Expectation = { result: 'open' };
const blocked = (why: string): Expectation => ({ result: 'blocked', why });
const broken = (why: string): Expectation => ({ result: 'broken', why });
const unspecified = (limit: Limit): Expectation => ({ result: 'unspecified', limit });

const PRECEDENCE = ['blocked', 'broken', 'unspecified', 'open'];
/** Combines conditions that must all hold for traffic to pass. */
const all = (...parts: Expectation[]): Expectation =>
  parts.toSorted((a, b) => PRECEDENCE.indexOf(a.result) - PRECEDENCE.indexOf(b.result))[0] ?? OPEN;
/** Combines alternative paths. */
const any = (first: Expectation, ...others: Expectation[]): Expectation =>
  [first, ...others].toSorted(
    (a, b) => PRECEDENCE.indexOf(b.result) - PRECEDENCE.indexOf(a.result),
  )[0] as Expectation;

export const isOnOverlay = (endpoint: Endpoint): endpoint is OverlayEndpoint => 'names' in endpoint;

/** Returns the hosts and workloads that should have an overlay address. */
export function listOverlayEndpoints(model: Model): OverlayEndpoint[] {
  return [
    ...model.hosts
      .filter(({ role, isPowered }) => role !== null && isPowered)
      .map((host) => ({ kind: 'host' as const, id: host.id, host, names: [host.name] })),
    ...model.workloads
      .filter((workload) => workload.isRunning)
      .map(({ kind, id, host, names }) => ({ kind, id, host: hostById(model, host), names })),
  ];
}

export function listEndpoints(model: Model): Endpoint[] {
  return [
    ...listOverlayEndpoints(model),
    ...LANS.map((lan) => ({ kind: 'printer' as const, id: `printer${lan.slice(-1)}`, lan })),
    ...model.hosts
      .filter(({ siteKind, isPowered }) => siteKind === 'public' && isPowered)
      .map((host) => ({ kind: 'outsider' as const, id: `outsider-via-${host.id}`, host })),
    { kind: 'internet', id: 'internet' },
  ];
}

/** Returns whether frames get from one host's bridge to another's. */
function expectLink(model: Model, a: Host, b: Host): Expectation {
  if (a === b) return OPEN;
  if (!isMember(a) || !isMember(b)) return blocked('one of the hosts is not a member');
  if (!a.isPowered || !b.isPowered) return broken('a host is powered off');
  if (reachableFrom(model, a).includes(b)) return OPEN;
  if (reachableFrom(model, a, true).includes(b)) return unspecified('natNeedsRelay');
  const isRouterDown = model.hosts.some((host) => isMember(host) && !isRunning(host));
  if (model.environment.usesKernelPath && isRouterDown) return unspecified('kernelForwards');
  return broken('the hosts cannot reach each other');
}

/** Returns the host at which traffic to the host `to` enters the overlay. */
function findSender(model: Model, from: OverlayEndpoint | Printer, to: Host): Host {
  const route =
    from.kind === 'printer' && approvedRoutes(model, from.lan).find((each) => !each.masquerades);
  return isOnOverlay(from) ? from.host : route ? hostById(model, route.gateway) : to;
}

/** Returns whether a connection to a target without rules is stopped for coming from a worker. */
function expectGate(model: Model, from: OverlayEndpoint | Printer, to: Host): Expectation {
  const sender = findSender(model, from, to);
  if (isTrusted(sender) || !countsAsAdmin(to) || to.role === 'removed') return OPEN;
  // The kernel path has trusted subnets, whose frames bypass the data plane and so its checks.
  return model.environment.usesKernelPath
    ? unspecified('trustedSubnets')
    : blocked('the admin is closed to workers');
}

/** Returns the rules that protect a target, among those that the host `enforcer` knows. */
function listRulesFor(enforcer: Host, to: OverlayEndpoint | Printer): Rule[] {
  const targets =
    to.kind === 'printer'
      ? [subnetOf(to.lan)]
      : [...to.names, ...(to.kind === 'host' ? to.host.formerNames : [])];
  return enforcer.ruleSet.rules.filter((rule) => targets.includes(rule.to));
}

const covers = (rule: Rule, protocol: Protocol): boolean =>
  (rule.protocol ?? protocol) === protocol;

/** Returns the names of a machine whose records another host accepts. */
const listAcceptedNames = (model: Model, { kind, host, names }: OverlayEndpoint, judge: Host) =>
  names.filter((name) => kind === 'host' || !isNameRefused(model, host, name, judge));

/** Returns whether the host `judge` exchanges frames with a machine, which may have lost a grant. */
function expectGrants(model: Model, { id, host }: OverlayEndpoint, judge: Host): Expectation {
  const { withdrawn = [] } = model.workloads.find((workload) => workload.id === id) ?? {};
  const lost = withdrawn.filter(({ name }) => isNameRefused(model, host, name, judge));
  if (lost.length === 0) return OPEN;
  if (lost.every((each) => each.judge !== judge.id)) return unspecified('joinedAfterWithdrawal');
  return model.environment.usesKernelPath
    ? unspecified('trustedSubnets')
    : broken(`${host.id} has lost the grant for ${id}`);
}

/** Returns whether frames get from one machine on the overlay to another. */
const expectFrames = (model: Model, from: OverlayEndpoint, to: OverlayEndpoint): Expectation =>
  all(
    expectLink(model, from.host, to.host),
    expectGrants(model, from, to.host),
    expectGrants(model, to, from.host),
  );

/** Returns whether a port is closed to `sender`, which may send to it only for public clients. */
function expectUnpublished(
  model: Model,
  sender: Host,
  to: OverlayEndpoint,
  protocol: Protocol,
): Expectation {
  const candidates = to.host.ruleSet.publications
    .filter((each) => each.server === sender.id && each.protocol === protocol)
    .map((each) => listPublishedTargets(model, each))
    .filter((targets) => targets.some(({ id }) => id === to.id));
  if (candidates.length === 0) return OPEN;
  if (model.environment.usesKernelPath) return unspecified('trustedSubnets');
  return candidates.every((targets) => targets.length > 1)
    ? unspecified('publishedReplica')
    : blocked('the server cannot reach its published port from a private address');
}

/** Applies the access rules and publications that the host `enforcer` knows. */
function expectRules(
  model: Model,
  enforcer: Host,
  from: OverlayEndpoint | Printer,
  to: OverlayEndpoint | Printer,
  protocol: Protocol,
): Expectation {
  const byPublications =
    to.kind === 'printer'
      ? OPEN
      : expectUnpublished(model, findSender(model, from, to.host), to, protocol);
  if (byPublications.result !== 'open') return byPublications;
  // The name that a VM chooses for itself cannot be used as a source.
  const sources =
    from.kind === 'printer'
      ? [subnetOf(from.lan)]
      : from.kind === 'vm'
        ? []
        : listAcceptedNames(model, from, enforcer);
  const rules = listRulesFor(enforcer, to);
  if (rules.length === 0) return to.kind === 'printer' ? OPEN : expectGate(model, from, to.host);
  const applicable = rules.filter((rule) => covers(rule, protocol));
  if (applicable.some((rule) => rule.from === 'any')) return OPEN;
  if (!applicable.some((rule) => sources.includes(rule.from))) {
    return blocked('no rule allows it');
  }
  const isRegistered =
    from.kind === 'printer' ||
    (isRunning(enforcer) && reachableFrom(model, enforcer).includes(from.host));
  return isRegistered ? OPEN : unspecified('sourceNameLapses');
}

function expectForwarding(from: OverlayEndpoint, forwarders: Forwarders): Expectation {
  return from.kind === 'host' || forwarders.has(from.host.id)
    ? OPEN
    : broken(`${from.host.id} does not forward`);
}

const approvedRoutes = (model: Model, lan: Lan) =>
  model.routes.filter((route) => route.lan === lan && route.isApproved);

const expectLanPort = (host: Host, lan: Lan): Expectation =>
  host.brokenLans.includes(lan) ? broken(`the port of ${host.id} on ${lan} is broken`) : OPEN;

/** Returns whether packets get from a host's routing table to a LAN, through the given gateway. */
function expectGateway(model: Model, host: Host, gateway: Host, lan: Lan): Expectation {
  return all(
    expectLanPort(gateway, lan),
    expectLink(model, host, gateway),
    isRunning(host) && isRunning(gateway) ? OPEN : unspecified('routerStopped'),
  );
}

function expectToLan(
  model: Model,
  from: OverlayEndpoint | Printer,
  origin: Host,
  to: Printer,
  protocol: Protocol,
): Expectation {
  const gateways = approvedRoutes(model, to.lan).map(({ gateway }) => hostById(model, gateway));
  if (origin.lans.includes(to.lan)) {
    const rules = expectRules(model, origin, from, to, protocol);
    const isGateway = gateways.includes(origin) && from.kind !== 'host';
    const isCertain = rules.result === 'open' || isGateway;
    return all(expectLanPort(origin, to.lan), isCertain ? rules : unspecified('ownRouteWins'));
  }
  if (origin.declinedLans.includes(to.lan)) return broken('the route is declined');
  const [first = blocked('no approved gateway'), ...others] = gateways.map((gateway) =>
    all(
      expectGateway(model, origin, gateway, to.lan),
      expectRules(model, gateway, from, to, protocol),
      from.kind === 'printer' ? OPEN : expectGrants(model, from, gateway),
    ),
  );
  return any(first, ...others);
}

function expectFromLan(
  model: Model,
  from: Printer,
  to: OverlayEndpoint | Printer,
  protocol: Protocol,
  forwarders: Forwarders,
): Expectation | null {
  const route = approvedRoutes(model, from.lan).find(({ masquerades }) => !masquerades);
  if (route === undefined) {
    // A host with two NICs routes between them whether or not it runs a router.
    if (to.kind === 'printer') return null;
    if (to.host.role === 'removed' && to.host.formerLans.includes(from.lan))
      return all(expectRules(model, to.host, from, to, protocol), unspecified('removalUnproven'));
    const isOpened = model.hosts.some((host) => host.isOpen && host.lans.includes(from.lan));
    return isOpened ? null : blocked('the LAN is not admitted');
  }
  const gateway = hostById(model, route.gateway);
  if (to.kind === 'printer') {
    if (gateway.lans.includes(to.lan)) return null;
    return all(
      expectLanPort(gateway, from.lan),
      approvedRoutes(model, to.lan).some(({ gateway: id }) => {
        const { lans, declinedLans } = hostById(model, id);
        return lans.includes(from.lan) || declinedLans.includes(from.lan);
      })
        ? unspecified('ownRouteWins')
        : OPEN,
      expectToLan(model, from, gateway, to, protocol),
    );
  }
  const rules = expectRules(model, to.host, from, to, protocol);
  const isOnLan = to.host.lans.includes(from.lan);
  return all(
    rules,
    expectGateway(model, to.host, gateway, from.lan),
    expectGrants(model, to, gateway),
    isOnLan && to.host !== gateway ? unspecified('ownRouteWins') : OPEN,
    to.host.declinedLans.includes(from.lan) ? unspecified('returnRoute') : OPEN,
    expectForwarding(to, forwarders).result === 'open' ? OPEN : unspecified('needsForwarding'),
  );
}

/** Returns whether a host's Internet traffic gets out, and from which address. */
export function expectInternet(model: Model, host: Host): Expectation {
  if (host.exit === null) return { result: 'open', source: egressAddress(host) };
  if (host.exit === 'gone') return blocked('the exit node has left the network');
  const exit = hostById(model, host.exit);
  if (!exit.offersExit) return blocked('the exit node has withdrawn its offer');
  const link = expectLink(model, host, exit);
  return link.result === 'open' ? { result: 'open', source: egressAddress(exit) } : link;
}

/** Applies the operator's own firewall rules to Internet traffic that leaves through `host`. */
function expectFirewalls(model: Model, host: Host, isFromWorkload: boolean): Expectation {
  const exit = model.hosts.find(({ id }) => id === host.exit);
  return (isFromWorkload && host.blocksInternet) || exit?.blocksInternet
    ? blocked("the operator's firewall drops it")
    : OPEN;
}

export const isCutOff = (model: Model, { id }: Endpoint): boolean =>
  model.workloads.some((workload) => workload.id === id && workload.isPortDown);

/**
 * Returns what should happen when `from` connects to `to`, or null if Weave Net has no part in
 * that connection.
 */
export function expectTraffic(
  model: Model,
  from: Endpoint,
  to: Endpoint,
  protocol: Protocol,
  forwarders: Forwarders,
): Expectation | null {
  if (from.id === to.id || from.kind === 'internet' || to.kind === 'outsider') return null;
  if (isCutOff(model, from) || isCutOff(model, to)) return broken('a bridge port is down');
  const removed = model.hosts.filter(({ role, isPowered }) => role === 'removed' && isPowered);
  const involvesMember = [from, to].some((end) => 'host' in end && isMember(end.host));
  if (removed.length > 1 && !involvesMember) return unspecified('removalUnknown');
  if (from.kind === 'outsider') {
    if (to.kind === 'internet') return null;
    if (to.kind === 'printer') {
      return from.host.lans.includes(to.lan) ? null : blocked('the overlay is closed');
    }
    if (!from.host.isOpen) return blocked('the overlay is closed');
    const asHost: OverlayEndpoint = { ...from, kind: 'host', names: [from.host.name] };
    if (to.host === from.host && to.kind === 'host') {
      // This traffic is not masqueraded, so it does not get the host's name.
      return all(
        expectRules(model, to.host, { ...asHost, names: [] }, to, protocol),
        from.host.exit === null ? OPEN : unspecified('publicOutsiderBehindExit'),
      );
    }
    return all(
      forwarders.has(from.host.id) ? OPEN : broken(`${from.host.id} does not forward`),
      from.host.exit === null ? OPEN : unspecified('publicOutsiderBehindExit'),
      expectFrames(model, asHost, to),
      expectRules(model, to.host, asHost, to, protocol),
    );
  }
  if (from.kind === 'printer') {
    if (to.kind !== 'internet') return expectFromLan(model, from, to, protocol, forwarders);
    const route = approvedRoutes(model, from.lan).find(({ masquerades }) => !masquerades);
    const gateway = route && hostById(model, route.gateway);
    if (gateway === undefined || gateway.exit === null) return null;
    const firewalls = expectFirewalls(model, gateway, false);
    return all(expectInternet(model, gateway), expectLanPort(gateway, from.lan), firewalls);
  }
  if (to.kind === 'internet') {
    const firewalls = expectFirewalls(model, from.host, from.kind !== 'host');
    return all(expectInternet(model, from.host), expectForwarding(from, forwarders), firewalls);
  }
  if (to.kind === 'printer') {
    const path = expectToLan(model, from, from.host, to, protocol);
    return all(path, expectForwarding(from, forwarders));
  }
  return all(expectRules(model, to.host, from, to, protocol), expectFrames(model, from, to));
}

/** Returns the machines that a publication's clients may reach. */
export const listPublishedTargets = (model: Model, { host, name }: Publication) =>
  listOverlayEndpoints(model).filter(
    (target) =>
      target.host.id === host &&
      (name === null ? target.kind === 'host' : target.names.includes(name)),
  );

export const hasPublication = ({ ruleSet }: Host, { port }: Publication): boolean =>
  ruleSet.publications.some((publication) => publication.port === port);

/** Returns whether a client on the Internet reaches one of a publication's targets. */
export function expectPublishedTarget(
  model: Model,
  publication: Publication,
  target: OverlayEndpoint,
): Expectation {
  const server = hostById(model, publication.server);
  const rules = listRulesFor(target.host, target);
  // Only a rule for the port itself keeps the clients out.
  const isAdmitted =
    rules.every(({ protocol }) => protocol !== publication.protocol) ||
    rules.some((rule) => rule.from === 'any' && covers(rule, publication.protocol));
  const { name } = publication;
  return all(
    hasPublication(server, publication) ? OPEN : blocked('the port is not published'),
    hasPublication(target.host, publication) ? OPEN : unspecified('removalUnconfirmed'),
    name !== null && isNameRefused(model, target.host, name, server)
      ? broken(`the server ignores the name ${name}`)
      : OPEN,
    isAdmitted ? OPEN : blocked('no rule admits its clients'),
    isCutOff(model, target) ? broken('a bridge port is down') : OPEN,
    expectLink(model, server, target.host),
    expectGrants(model, target, server),
  );
}

/** Returns whether a client on the Internet gets through a published port. */
export function expectPublication(model: Model, publication: Publication): Expectation {
  const [first = broken('it has no target'), ...others] = listPublishedTargets(
    model,
    publication,
  ).map((target) => expectPublishedTarget(model, publication, target));
  return others.every((other) => 'why' in other === 'why' in first)
    ? all(first, ...others)
    : unspecified('publishedReplica');
}

/** Returns the machines at which traffic from or to an endpoint enters or leaves the overlay. */
function listOverlayEdges(model: Model, endpoint: Endpoint, other: Endpoint): OverlayEndpoint[] {
  const withIds = (ids: readonly (string | null)[]): OverlayEndpoint[] =>
    listOverlayEndpoints(model).filter(({ id }) => ids.includes(id));
  switch (endpoint.kind) {
    case 'outsider':
      return withIds([endpoint.host.id]);
    case 'printer':
      return withIds(approvedRoutes(model, endpoint.lan).map(({ gateway }) => gateway));
    case 'internet':
      return withIds(
        listOverlayEdges(model, other, endpoint).map(({ host }) => host.exit ?? host.id),
      );
    default:
      return [endpoint];
  }
}

/**
 * Returns the parts of the overlay that a connection would cross, and that should be up. The rest
 * of its path consists of the lab's own links, which the router cannot break.
 */
export function listWorkingHops(model: Model, from: Endpoint, to: Endpoint) {
  return listOverlayEdges(model, from, to)
    .flatMap((entry) => listOverlayEdges(model, to, from).map((exit) => [entry, exit] as const))
    .filter(([entry, exit]) => entry.id !== exit.id)
    .filter((hop) => hop.every((end) => isMember(end.host) && !isCutOff(model, end)))
    .filter(([entry, exit]) => expectFrames(model, entry, exit).result === 'open');
}

/** Returns the limit that leaves the answer for a name unspecified, if there is one. */
export function findNameLimit(model: Model, name: string): Limit | null {
  const isReserved = model.workloads.some(
    ({ isRunning, names, host }) =>
      !isRunning &&
      names.includes(name) &&
      hostById(model, host).ruleSet.rules.some(({ to }) => to === name),
  );
  return isReserved ? 'protectedVmName' : null;
}

/** Returns the endpoints that a name must and may resolve to for clients of a host's DNS server. */
export function expectName(model: Model, host: Host, name: string) {
  const owners = listOverlayEndpoints(model).filter((owner) =>
    listAcceptedNames(model, owner, host).includes(name),
  );
  const ownersOn = (hosts: readonly Host[]) => owners.filter((owner) => hosts.includes(owner.host));
  return {
    required: ownersOn(reachableFrom(model, host)),
    permitted: ownersOn(reachableFrom(model, host, true)),
  };
}
