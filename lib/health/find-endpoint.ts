/**
 * Resolves a user-supplied name to a host, an overlay address, a pod (`NAMESPACE/NAME`), a
 * container or other workload, or a DNS name. All commands and routes share this lookup.
 * Source: spec/weave-net-2/cli.md 5.
 */

import { spellHostName } from '../api/host-labels.ts';
import type { WorkloadState } from '../api/network-overview.ts';
import type { RouterStatusReport } from '../api/status-report.ts';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../api/workload-endpoints.ts';
import { EXTERNAL_ADDRESS_ID, SHORT_CONTAINER_ID_LENGTH } from '../core/containers.ts';
import { RequestError } from '../core/errors.ts';
import { defineGetEndpoint } from '../core/http/json-endpoint.ts';
import { isIpv6, parseIpOrNull, stripPrefixLength } from '../core/ip.ts';
import { parseTargetHost } from '../core/peer-target-address.ts';
import { joinLabels } from '../core/untrusted-text.ts';
import { describeAbsentHosts, findOnAbsentHost, listAbsentHosts } from './host-health.ts';
import { isWorkloadId, listLiveRecords, listWorkloads, type Workload } from './list-workloads.ts';

const MAX_SUGGESTED_NAMES = 5;

/** API endpoint that resolves a host name, pod name, workload name or IP address. */
export const NAME_LOOKUP_API_ENDPOINT = defineGetEndpoint<ResolvedEndpoint, 'name' | 'project'>(
  '/endpoint',
  { query: ['name', 'project'] },
);

/** The host or workload that a name resolves to, as returned by `GET /endpoint?name=NAME`. */
export interface ResolvedEndpoint {
  /** Display name for use in messages. */
  readonly label: string;
  /** The overlay address, or null if the name refers to a host. */
  readonly address: string | null;
  /** Present if the name also stands for other IPv4 addresses of the same workload. */
  readonly otherAddresses?: readonly string[];
  /** Peer name of the host, or null if it is not known yet. */
  readonly peer: string | null;
  /** The workload's Compose project, if it has one. */
  readonly project?: string;
  /** Present if several workloads have the name. */
  readonly replicas?: {
    readonly name: string;
    readonly tested: Replica;
    readonly others: readonly Replica[];
  };
}

export interface Replica extends Pick<Workload, 'name' | 'peer' | 'state'> {
  readonly address: string;
}

/** IPv4 is preferred, because the router cannot probe IPv6 addresses. */
const preferIpv4 = (addresses: readonly string[]): string | undefined =>
  addresses.find((address) => !address.includes(':')) ?? addresses[0];

/**
 * Matches a container ID prefix. At least four hex digits are required, although Docker itself
 * accepts any unique prefix.
 */
const ID_PREFIX = /^[0-9a-f]{4,64}$/;

/**
 * Returns whether an attached workload is a Kubernetes pod. Pod names have the form
 * `NAMESPACE/NAME`, whereas Docker container names never contain a slash.
 */
export const isPod = ({ container }: WorkloadAttachmentInfo): boolean =>
  container?.name?.includes('/') === true;

/**
 * Returns the name to display for a workload:
 * - Pod: the pod name.
 * - Other container: the short container ID.
 * - Any other workload: the target that was given to `weave attach`.
 */
export function workloadDisplayName(item: WorkloadAttachmentInfo): string {
  const { target, container } = item;
  if (container === null) return target;
  return isPod(item) ? String(container.name) : container.id.slice(0, SHORT_CONTAINER_ID_LENGTH);
}

/**
 * Returns all attachments of a workload. A container on several networks has one attachment per
 * interface. A sidecar has the attachments of the container whose network namespace it shares.
 * @param nameOrId The attach target, a container or pod name, or a container ID prefix.
 * @throws {RequestError} `endpoint-unknown` if the prefix is ambiguous.
 */
export function findAttachments(
  attachments: readonly WorkloadAttachmentInfo[],
  nameOrId: string,
): readonly WorkloadAttachmentInfo[] {
  const containersOf = ({ container, sidecars = [] }: WorkloadAttachmentInfo) =>
    container === null ? [] : [container, ...sidecars];
  const named = attachments.find(
    (item) => item.target === nameOrId || containersOf(item).some(({ name }) => name === nameOrId),
  );
  const hasIdPrefix = (item: WorkloadAttachmentInfo): boolean =>
    ID_PREFIX.test(nameOrId) && containersOf(item).some(({ id }) => id.startsWith(nameOrId));
  const matches = named === undefined ? attachments.filter(hasIdPrefix) : [named];
  const displayNames = new Set(matches.map(workloadDisplayName));
  if (displayNames.size > 1) {
    const text = `several containers have an ID that starts with ${nameOrId}; use a longer prefix`;
    throw new RequestError('endpoint-unknown', text);
  }
  return attachments.filter((item) => displayNames.has(workloadDisplayName(item)));
}

/** The data that `findEndpoint` searches to resolve the name of a host or workload. */
export interface EndpointLookupState {
  readonly report: RouterStatusReport;
  readonly attachments: readonly WorkloadAttachmentInfo[];
  /** Returns the addresses of a pod on any node of the cluster. */
  readonly podAddresses: (name: string) => readonly string[];
}

interface Network extends Omit<EndpointLookupState, 'podAddresses'> {
  readonly workloads: readonly Workload[];
}

/**
 * Resolves a name, trying hosts, overlay addresses, pods and other workloads in that order.
 * @param project A Compose project whose short names, such as `db`, are tried first.
 * @throws {RequestError} `endpoint-unknown` if nothing matches, or if several hosts match.
 *   `endpoint-unchecked` if the workload has stopped, or an absent host may have the name.
 */
export function findEndpoint(
  nameOrId: string,
  { report, attachments, podAddresses }: EndpointLookupState,
  project = '',
): ResolvedEndpoint {
  const workloads = listWorkloads(report, attachments, report.survey);
  const network = { report, attachments, workloads };
  const absent = listAbsentHosts(report);
  const found =
    (project === '' ? null : findWorkload(`${nameOrId}.${project}`, network)) ??
    findHost(nameOrId, report) ??
    findByAddress(nameOrId, network) ??
    findPod(nameOrId, podAddresses(nameOrId), network) ??
    findNonWorkload(nameOrId, network) ??
    findWorkload(nameOrId, network);
  if (found !== null) return found;
  const host = absent.find(({ peer, nickname }) => [peer, nickname].includes(nameOrId));
  if (host !== undefined) return { label: host.nickname, address: null, peer: host.peer };
  const last = findOnAbsentHost(nameOrId, absent, report);
  if (last !== null) {
    return { label: `${nameOrId} (${last.address})`, address: last.address, peer: last.host.peer };
  }
  const stopped = findStoppedContainer(nameOrId, network);
  if (stopped !== undefined) {
    const text = `${nameOrId} has stopped on ${formatHostLabel(stopped.peer, report)}`;
    throw new RequestError('endpoint-unchecked', text, 409);
  }
  const suggestions = suggestProjectNames(nameOrId, network);
  if (suggestions.length > 0) {
    const text = `"${nameOrId}" exists only inside Compose projects; add the project: ${joinLabels(suggestions, MAX_SUGGESTED_NAMES)}`;
    throw new RequestError('endpoint-unknown', text);
  }
  const address = parseIpOrNull(nameOrId);
  if (address !== null && isIpv6(address)) {
    const text = `cannot tell whether ${address} is in use: it is not a known address of a host or workload, and the router probes only IPv4 addresses; test it with 'ping' instead`;
    throw new RequestError('endpoint-unknown', text);
  }
  if (absent.length > 0) {
    const text = `cannot check whether "${nameOrId.slice(0, 300)}" exists: no reachable host has that name, and ${describeAbsentHosts(absent)}; see 'weave status'`;
    throw new RequestError('endpoint-unchecked', text, 409);
  }
  throw new RequestError(
    'endpoint-unknown',
    `no host, workload, pod or DNS name matches "${nameOrId.slice(0, 300)}"; list them with 'weave status peers', 'weave ps' and 'weave status dns'. ` +
      'Specify pods as NAMESPACE/NAME',
  );
}

function findHost(nameOrId: string, report: RouterStatusReport): ResolvedEndpoint | null {
  const { peers } = report;
  const identified = peers.filter(({ name }) => name === nameOrId.toLowerCase());
  const spelled = spellHostName(nameOrId, peers);
  const named =
    identified.length > 0 ? identified : peers.filter(({ nickname }) => nickname === spelled);
  if (named.length > 1) {
    const names = named.map(({ name }) => name).join(', ');
    throw new RequestError(
      'endpoint-unknown',
      `several hosts are named "${nameOrId}"; use one of their peer names instead: ${names}`,
    );
  }
  const connectionAtAddress = report.connections.find(
    ({ address, peer }) => peer !== null && parseTargetHost(address) === parseTargetHost(nameOrId),
  );
  const peer = named[0]?.name ?? connectionAtAddress?.peer ?? null;
  return peer === null ? null : { label: formatHostLabel(peer, report), address: null, peer };
}

/** Resolves an overlay address, and labels it with its workload's name or its DNS name. */
function findByAddress(
  text: string,
  { report, attachments, workloads }: Network,
): ResolvedEndpoint | null {
  const address = parseIpOrNull(text);
  if (address === null) return null;
  const here = attachments.find(({ cidrs }) =>
    cidrs.some((cidr) => cidr.startsWith(`${address}/`)),
  );
  if (here?.target === EXPOSE_PSEUDO_CONTAINER_ID) {
    return { label: `this host (${address})`, address: null, peer: report.localPeer };
  }
  const entry = listLiveRecords(report.dns).find((item) => item.address === address);
  // No probe could tell whether an unknown IPv6 address is in use.
  if (isIpv6(address) && here === undefined && entry === undefined) return null;
  const workload = workloads
    .filter(({ addresses, records }) =>
      [...addresses, ...records.map((record) => record.address)].includes(address),
    )
    .sort(compareStates)[0];
  const name = workload?.name ?? entry?.hostname.replace(/\.$/, '');
  const label = name === undefined ? address : `${name} (${address})`;
  const found = { label, address, ...(workload?.project && { project: workload.project }) };
  if (here !== undefined) return { ...found, peer: report.localPeer };
  // The caller finds a reachable owner with a probe, which an absent owner cannot answer.
  const absent = listAbsentHosts(report);
  const owner =
    entry === undefined
      ? findOnAbsentHost(address, absent, report)?.host
      : absent.find(
          ({ peer }) => peer === entry.origin && entry.containerId !== EXTERNAL_ADDRESS_ID,
        );
  return { ...found, peer: owner?.peer ?? null };
}

/**
 * Resolves a pod name to the pod's address. A pod that uses the host network resolves to the node
 * that it runs on.
 */
function findPod(
  name: string,
  addresses: readonly string[],
  network: Network,
): ResolvedEndpoint | null {
  const address = preferIpv4(addresses);
  if (address === undefined) return null;
  const at = findHost(address, network.report) ?? findByAddress(address, network);
  return { address, peer: null, ...at, label: `${name} (${address})` };
}

/** Returns the fully qualified names, without a final dot, that a typed name can stand for. */
const expandName = (name: string, { dns }: RouterStatusReport): string[] =>
  [name, `${name}.${dns?.domain}`].map((full) => full.toLowerCase().replace(/\.$/, ''));

/** Sorts the workloads that are most likely to answer first. */
function compareStates(a: { state: WorkloadState }, b: { state: WorkloadState }): number {
  const rank = (state: WorkloadState): number =>
    state === 'healthy' || state === 'running' ? 0 : state === 'unreachable' ? 2 : 1;
  return rank(a.state) - rank(b.state);
}

/** Resolves a workload's DNS name, or else its container name, ID or attach target. */
function findWorkload(name: string, network: Network): ResolvedEndpoint | null {
  const { report, attachments, workloads } = network;
  const dnsNames = expandName(name, report);
  const [attachment] = findAttachments(attachments, name);
  const isLocalMatch = (workload: Workload): boolean =>
    attachment !== undefined && workload.attachments.includes(attachment);
  const select = (addressesOf: (workload: Workload) => readonly string[]) =>
    workloads.flatMap((workload) => {
      const named = addressesOf(workload);
      const address = preferIpv4(named);
      if (address === undefined) return [];
      return { ...workload, address, named, isOwn: isLocalMatch(workload) };
    });
  const byDnsName = select(({ records }) =>
    records.flatMap((record) => (dnsNames.includes(record.name) ? record.address : [])),
  );
  const byName = select((workload) => {
    if (isLocalMatch(workload))
      return workload.attachments.flatMap(({ cidrs }) => cidrs.map(stripPrefixLength));
    return workload.name === name ? workload.addresses : [];
  });
  const hasLiveRecord = byDnsName.some(({ state }) => state !== 'unreachable');
  // As in Docker's commands, a container name means the local container if there is one.
  const [tested, ...others] = (hasLiveRecord || byName.length === 0 ? byDnsName : byName).sort(
    (a, b) => Number(b.isOwn) - Number(a.isOwn) || compareStates(a, b),
  );
  if (tested === undefined) return null;
  const { address, project, named } = tested;
  const otherAddresses = named.filter((other) => other !== address && !other.includes(':'));
  const toReplica = ({ name, address, peer, state }: Replica) => ({ name, address, peer, state });
  return {
    address,
    // An IPv4 address is located with a probe, because its record may be out of date.
    peer: tested.state === 'unreachable' ? tested.peer : null,
    ...findByAddress(address, network),
    label: `${name} (${address})`,
    ...(otherAddresses.length > 0 && { otherAddresses }),
    ...(project !== null && { project }),
    ...(others.length > 0 && {
      replicas: { name, tested: toReplica(tested), others: others.map(toReplica) },
    }),
  };
}

/** Finds a stopped container, which has no DNS records, by its own name or that of its service. */
function findStoppedContainer(typed: string, { report, workloads }: Network): Workload | undefined {
  const names = expandName(typed, report);
  return workloads.find(({ state, name, service, project }) => {
    const known = [name, `${service}.${project}`].flatMap((own) => expandName(own, report));
    return state === 'stopped' && known.some((own) => names.includes(own));
  });
}

/** Resolves `weave:expose`, a host's DNS name, or a DNS name that was added without a workload. */
function findNonWorkload(name: string, network: Network): ResolvedEndpoint | null {
  const { report, attachments } = network;
  const names = expandName(name, report).map((full) => `${full}.`);
  const registered = listLiveRecords(report.dns)
    .filter(({ containerId }) => !isWorkloadId(containerId))
    .filter(({ hostname }) => names.includes(hostname.toLowerCase()))
    .flatMap(({ address }) => parseIpOrNull(address) ?? []);
  const own = attachments.find(({ target }) => target === name && !isWorkloadId(target));
  const address = preferIpv4([...registered, ...(own?.cidrs ?? []).map(stripPrefixLength)]);
  const at = address === undefined ? null : findByAddress(address, network);
  return at && { ...at, label: `${name} (${address})` };
}

/** Returns the names in Compose projects that a short name could mean, such as `db.shop`. */
function suggestProjectNames(name: string, { report, workloads }: Network): string[] {
  const domain = `.${report.dns?.domain.replace(/\.$/, '')}`;
  const full = name.toLowerCase().replace(/\.$/, '');
  const short = full.endsWith(domain) ? full.slice(0, -domain.length) : full;
  return workloads.flatMap(({ project, dnsNames }) =>
    project !== null && dnsNames.includes(`${short}.${project}${domain}`)
      ? `${short}.${project}`
      : [],
  );
}

/** Returns a host's nickname, followed by its peer name if the nickname is ambiguous. */
export function formatHostLabel(peer: string, report: RouterStatusReport): string {
  const present = report.peers;
  const peers = present.some(({ name }) => name === peer)
    ? present
    : [
        ...present,
        ...listAbsentHosts(report).flatMap((host) =>
          host.peer === peer ? { name: peer, nickname: host.nickname } : [],
        ),
      ];
  const nickname = peers.find(({ name }) => name === peer)?.nickname ?? '';
  const isUnique = peers.filter((each) => each.nickname === nickname).length === 1;
  if (nickname === '') return peer;
  return isUnique ? nickname : `${nickname} (${peer})`;
}
