/**
 * Resolves a user-supplied name to a host, an overlay address, a pod (`NAMESPACE/NAME`), a
 * container or other workload, or a DNS name. All commands and routes share this lookup.
 * Source: docs/reference/cli.md 5.
 */

import type { RouterStatusReport } from '../api/status-report.js';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../api/workload-endpoints.js';
import { EXTERNAL_ADDRESS_ID } from '../core/container-types.js';
import { RequestError } from '../core/errors.js';
import { defineGetEndpoint } from '../core/http/json-endpoint.js';
import { isIpv6, parseIpOrNull, stripPrefixLength } from '../core/ip.js';
import { parseTargetHost } from '../core/peer-target-address.js';
import { describeAbsentHosts, findOnAbsentHost, listAbsentHosts } from './absent-hosts.js';

/** API endpoint that resolves a host name, pod name, workload name or IP address. */
export const NAME_LOOKUP_API_ENDPOINT = defineGetEndpoint<ResolvedEndpoint, 'name'>('/endpoint', {
  query: ['name'],
});

/** The host or workload that a name resolves to, as returned by `GET /endpoint?name=NAME`. */
export interface ResolvedEndpoint {
  /** Display name for use in messages. */
  readonly label: string;
  /** The overlay address, or null if the name refers to a host. */
  readonly address: string | null;
  /** Peer name of the host, or null if it is not known yet. */
  readonly peer: string | null;
}

/** IPv4 is preferred, because the router cannot probe IPv6 addresses. */
const preferIpv4 = (addresses: readonly string[]): string | undefined =>
  addresses.find((address) => !address.includes(':')) ?? addresses[0];

export const SHORT_CONTAINER_ID_LENGTH = 12;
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

/**
 * Resolves a name, trying hosts, overlay addresses, pods and other workloads in that order.
 * @throws {RequestError} `endpoint-unknown` if nothing matches, or if several hosts match.
 *   `endpoint-unchecked` if nothing matches, but an absent host may have the name.
 */
export function findEndpoint(nameOrId: string, state: EndpointLookupState): ResolvedEndpoint {
  const { report, attachments } = state;
  const found =
    findHost(nameOrId, report) ??
    findByAddress(nameOrId, report, attachments) ??
    findPod(nameOrId, state) ??
    findWorkload(nameOrId, report, attachments);
  if (found !== null) return found;
  const absent = listAbsentHosts(report);
  const host = absent.find(({ peer, nickname }) => [peer, nickname].includes(nameOrId));
  if (host !== undefined) return { label: host.nickname, address: null, peer: host.peer };
  const last = findOnAbsentHost(nameOrId, absent, report);
  if (last !== null) {
    return { label: `${nameOrId} (${last.address})`, address: last.address, peer: last.host.peer };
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
  const { Router: router, WeaveNet: extras } = report;
  const peers = router.Peers ?? [];
  const identified = peers.filter(({ Name }) => Name === nameOrId.toLowerCase());
  const named =
    identified.length > 0 ? identified : peers.filter(({ NickName }) => NickName === nameOrId);
  if (named.length > 1) {
    const names = named.map(({ Name }) => Name).join(', ');
    throw new RequestError(
      'endpoint-unknown',
      `several hosts are named "${nameOrId}"; use one of their peer names instead: ${names}`,
    );
  }
  const connectionAtAddress = extras?.Connections.find(
    ({ Address, Peer }) => Peer !== null && parseTargetHost(Address) === parseTargetHost(nameOrId),
  );
  const peer = named[0]?.Name ?? connectionAtAddress?.Peer ?? null;
  return peer === null ? null : { label: formatHostLabel(peer, report), address: null, peer };
}

/** Resolves an overlay address, and labels it with its DNS name if it has one. */
function findByAddress(
  text: string,
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
): ResolvedEndpoint | null {
  const { Router: router, DNS: dns } = report;
  const address = parseIpOrNull(text);
  if (address === null) return null;
  const here = attachments.find(({ cidrs }) =>
    cidrs.some((cidr) => cidr.startsWith(`${address}/`)),
  );
  if (here?.target === EXPOSE_PSEUDO_CONTAINER_ID) {
    return { label: `this host (${address})`, address: null, peer: router.Name };
  }
  const entry = dns?.Entries?.find((item) => item.Address === address && item.Tombstone === 0);
  // No probe could tell whether an unknown IPv6 address is in use.
  if (isIpv6(address) && here === undefined && entry === undefined) return null;
  const name = entry?.Hostname.replace(/\.$/, '');
  const label = name === undefined ? address : `${name} (${address})`;
  if (here !== undefined) return { label, address, peer: router.Name };
  // The caller finds a reachable owner with a probe, which an absent owner cannot answer.
  const absent = listAbsentHosts(report);
  const owner =
    entry === undefined
      ? findOnAbsentHost(address, absent, report)?.host
      : absent.find(
          ({ peer }) => peer === entry.Origin && entry.ContainerID !== EXTERNAL_ADDRESS_ID,
        );
  return { label, address, peer: owner?.peer ?? null };
}

/**
 * Resolves a pod name to the pod's address. A pod that uses the host network resolves to the node
 * that it runs on.
 */
function findPod(
  nameOrId: string,
  { podAddresses, report, attachments }: EndpointLookupState,
): ResolvedEndpoint | null {
  const address = preferIpv4(podAddresses(nameOrId));
  if (address === undefined) return null;
  const at = findHost(address, report) ?? findByAddress(address, report, attachments);
  return { address, peer: null, ...at, label: `${nameOrId} (${address})` };
}

function findWorkload(
  nameOrId: string,
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
): ResolvedEndpoint | null {
  const domain = report.DNS?.Domain ?? '';
  const names = [nameOrId, `${nameOrId}.`, `${nameOrId}.${domain}`].map((name) =>
    name.toLowerCase(),
  );
  const registered = (report.DNS?.Entries ?? [])
    .filter(({ Hostname, Tombstone }) => Tombstone === 0 && names.includes(Hostname.toLowerCase()))
    .flatMap(({ Address }) => parseIpOrNull(Address) ?? []);
  const cidrs = findAttachments(attachments, nameOrId)[0]?.cidrs ?? [];
  const address = preferIpv4([...registered, ...cidrs.map(stripPrefixLength)]);
  if (address === undefined) return null;
  const at = findByAddress(address, report, attachments);
  return at && { ...at, label: `${nameOrId} (${address})` };
}

/** Returns a host's nickname, followed by its peer name if the nickname is ambiguous. */
export function formatHostLabel(peer: string, report: RouterStatusReport): string {
  const present = report.Router.Peers ?? [];
  const peers = present.some(({ Name }) => Name === peer)
    ? present
    : [
        ...present,
        ...listAbsentHosts(report).flatMap((host) =>
          host.peer === peer ? { Name: peer, NickName: host.nickname } : [],
        ),
      ];
  const nickname = peers.find(({ Name }) => Name === peer)?.NickName ?? '';
  const isUnique = peers.filter(({ NickName }) => NickName === nickname).length === 1;
  if (nickname === '') return peer;
  return isUnique ? nickname : `${nickname} (${peer})`;
}
