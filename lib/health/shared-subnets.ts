/**
 * Finds workloads that cannot reach each other because they share no subnet. Hosts do not route
 * between overlay subnets, so each end must have the other's address in one of its own subnets.
 * Only IPv4 is considered, and nothing is reported about a workload whose subnets are unknown.
 */

import type { RouterStatusReport } from '../api/status-report.ts';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../api/workload-endpoints.ts';
import { formatUniqueSubnets } from '../core/cidr-validation.ts';
import {
  type Cidr,
  cidrContains,
  parseCidr,
  parseIpOrNull,
  stripPrefixLength,
} from '../core/ip.ts';
import type { Problem } from '../core/problem.ts';
import { isPod, type ResolvedEndpoint } from './find-endpoint.ts';
import { listLiveRecords, listWorkloads, type Workload } from './list-workloads.ts';
import { RULE_ACROSS_SUBNETS } from './problems.ts';

const MAX_REPORTED_RULES = 5;
/** Maximum number of replicas at each end of a rule that is checked. All pairs are compared. */
const MAX_COMPARED_REPLICAS = 32;

const explainNoSharedSubnet = (from: readonly Cidr[], to: readonly Cidr[]): string =>
  `they are in different subnets (${formatUniqueSubnets(from).join(', ')} and ${formatUniqueSubnets(to).join(', ')}), and hosts do not route between overlay subnets`;

const areInSharedSubnet = (a: Cidr, b: Cidr): boolean =>
  cidrContains(a, b.address) && cidrContains(b, a.address);

/**
 * Chooses a source and a destination address between which packets pass in both directions.
 * @param own All addresses of the destination. Replies can leave through any of their subnets.
 */
function findAddressPair(
  from: readonly Cidr[],
  to: readonly Cidr[],
  own = to,
): readonly [Cidr, Cidr] | undefined {
  const pairs = from.flatMap((a) => to.map((b) => [a, b] as const));
  return (
    pairs.find(([a, b]) => areInSharedSubnet(a, b)) ??
    pairs.find(
      ([a, b]) => cidrContains(a, b.address) && own.some((cidr) => cidrContains(cidr, a.address)),
    )
  );
}

export interface TracedEnds {
  readonly source: ResolvedEndpoint;
  readonly destination: ResolvedEndpoint;
  /** Why the ends cannot reach each other, and what to do. Null unless that is known. */
  readonly mismatch: { readonly message: string; readonly fix: string } | null;
}

/** Moves the ends of a trace to their addresses in a shared subnet, if they are workloads. */
export function chooseSharedSubnet(
  source: ResolvedEndpoint,
  destination: ResolvedEndpoint,
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
): TracedEnds {
  const workloads = listWorkloads(report, attachments).filter(
    (workload) => workload.state !== 'unreachable' && !workload.attachments.some(isPod),
  );
  /** Returns the addresses of an end's workload, starting with the one that was resolved. */
  const cidrsOf = ({ address }: ResolvedEndpoint): Cidr[] => {
    const isResolved = (cidr: string): boolean => stripPrefixLength(cidr) === address;
    const [owner, other] = workloads.filter(({ cidrs }) => cidrs.some(isResolved));
    // An anycast address has several owners.
    if (owner === undefined || other !== undefined) return [];
    return owner.cidrs
      .toSorted((a, b) => Number(isResolved(b)) - Number(isResolved(a)))
      .map(parseCidr);
  };
  const [from, own] = [cidrsOf(source), cidrsOf(destination)];
  const named = [destination.address, ...(destination.otherAddresses ?? [])];
  const to = own.filter(({ address }) => named.includes(address));
  if (from.length === 0 || own.length === 0) {
    const mismatch = explainClosed(source, destination, [...from, ...to], report, attachments);
    return { source, destination, mismatch };
  }
  const pair = findAddressPair(from, to, own);
  if (pair !== undefined) {
    const [a, b] = pair;
    return { source: moveTo(source, a), destination: moveTo(destination, b), mismatch: null };
  }
  const usable = findAddressPair(from, own)?.[1].address;
  const mismatch = {
    message: `${source.label} cannot reach ${destination.label}: ${explainNoSharedSubnet(from, to)}`,
    fix:
      usable === undefined
        ? RULE_ACROSS_SUBNETS.advice
        : `use the destination's address ${usable} instead`,
  };
  return { source, destination, mismatch };
}

/**
 * Explains why a container that is only on closed Docker networks has no path to an end whose
 * subnets are unknown, such as a host or a VM. Returns null if the ends may have a path.
 * @param cidrs The addresses of the end whose subnets are known, if any.
 */
function explainClosed(
  source: ResolvedEndpoint,
  destination: ResolvedEndpoint,
  cidrs: readonly Cidr[],
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
): TracedEnds['mismatch'] {
  const records = listLiveRecords(report.dns);
  // A host can have an address in a network's own subnet. Another host's is known only by its name.
  const hostAddressesOf = (peer: string | null): string[] =>
    peer === report.localPeer
      ? attachments
          .filter(({ target }) => target === EXPOSE_PSEUDO_CONTAINER_ID)
          .flatMap((exposed) => exposed.cidrs.map(stripPrefixLength))
      : records
          .filter((each) => each.origin === peer && each.containerId === EXPOSE_PSEUDO_CONTAINER_ID)
          .map(({ address }) => address);
  const closed = (report.docker?.networks ?? []).flatMap(({ isClosed, subnet }) =>
    isClosed ? subnet : [],
  );
  if (cidrs.length === 0 || formatUniqueSubnets(cidrs).some((each) => !closed.includes(each)))
    return null;
  // A host reaches its own containers. Only the local host's routes are known.
  const owner = records.find(({ address }) => address === destination.address)?.origin;
  const own = hostAddressesOf(owner ?? null);
  const isRouted =
    owner !== report.localPeer ||
    report.docker?.routedAddresses.some((each) => each === destination.address);
  if (
    isRouted &&
    own.some((address) =>
      source.address === null ? source.peer === owner : source.address === address,
    )
  )
    return null;
  const isInside = ({ address, peer }: ResolvedEndpoint): boolean =>
    (address === null ? hostAddressesOf(peer) : [address])
      .flatMap((each) => parseIpOrNull(each) ?? [])
      .some((each) => cidrs.some((cidr) => cidrContains(cidr, each)));
  if (isInside(source) && isInside(destination)) return null;
  return {
    message: `${source.label} cannot reach ${destination.label} over the overlay: the container's Docker networks are closed`,
    fix: "use a published port, or also connect the container to the open network 'weave'",
  };
}

function moveTo(end: ResolvedEndpoint, { address }: Cidr): ResolvedEndpoint {
  const { otherAddresses: _, ...rest } = end;
  return { ...rest, address, label: end.label.replace(`(${end.address})`, `(${address})`) };
}

/** Warns about the rules between containers of which no source can reach any target. */
export function findRulesAcrossSubnets(report: RouterStatusReport): Problem[] {
  const { rules: section, containers = [] } = report;
  if (section === undefined) return [];
  // Most networks have one subnet, and need no list of workloads.
  if (formatUniqueSubnets(containers.flatMap(({ cidrs }) => cidrs ?? []).map(parseCidr)).length < 2)
    return [];
  const byName = new Map<string, Set<Workload>>();
  for (const workload of listWorkloads(report, [])) {
    for (const { name } of workload.records)
      byName.set(name, (byName.get(name) ?? new Set()).add(workload));
  }
  const domain = report.dns?.domain.toLowerCase().replace(/\.$/, '');
  const cidrsOf = (name: string): Cidr[] => {
    const replicas = [...(byName.get(`${name}.${domain}`) ?? [])];
    const isKnown = replicas.every(({ cidrs }) => cidrs.length > 0);
    if (!isKnown || replicas.length > MAX_COMPARED_REPLICAS) return [];
    return replicas.flatMap(({ cidrs }) => cidrs.map(parseCidr));
  };
  return section.rules
    .flatMap((rule) => {
      const [source = '', , target = ''] = rule.split(' ');
      const [from, to] = [cidrsOf(source), cidrsOf(target)];
      if (from.length === 0 || to.length === 0) return [];
      if (from.some((a) => to.some((b) => areInSharedSubnet(a, b)))) return [];
      const text = `the rule ${rule} allows nothing, because ${source} cannot reach ${target}: ${explainNoSharedSubnet(from, to)}`;
      return RULE_ACROSS_SUBNETS.create(`rules/${rule}`, text);
    })
    .slice(0, MAX_REPORTED_RULES);
}
