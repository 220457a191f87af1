/**
 * Lists each workload in the network once, for `weave ps`, the dashboard and name lookups.
 *
 * A workload is identified by its host and its ID there. Four sources describe it, and any of them
 * may be missing: its attachments (local workloads only), its container summary (not published by
 * Weave Net 2), its host's answer to the survey, and its DNS records.
 */

import type { ClaimedWorkload, SurveyedHost } from '../api/host-survey.ts';
import type {
  DockerNetworkSummary,
  WorkloadState,
  WorkloadSummary,
} from '../api/network-overview.ts';
import type {
  ContainerReport,
  DockerNetworkReport,
  RouterStatusReport,
} from '../api/status-report.ts';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../api/workload-endpoints.ts';
import {
  EXTERNAL_ADDRESS_ID,
  HOST_DNS_PSEUDO_CONTAINER_ID,
  isContainerId,
  SHORT_CONTAINER_ID_LENGTH,
} from '../core/containers.ts';
import { cidrContains, parseCidr, parseIp, parseIpOrNull, stripPrefixLength } from '../core/ip.ts';
import { ABSENT_STATES, compareNames, type HostHealth, listAbsentHosts } from './host-health.ts';

/** An A or AAAA record. The name is in lower case and has no final dot. */
interface AddressRecord {
  readonly name: string;
  readonly address: string;
}

export interface Workload extends Omit<WorkloadSummary, 'host'> {
  /** The peer name of the workload's host. */
  readonly peer: string;
  readonly records: readonly AddressRecord[];
  /** The IPv4 addresses with their prefix lengths. Empty if the prefix lengths are unknown. */
  readonly cidrs: readonly string[];
  /** The workload's interfaces. Empty if it is on another host. */
  readonly attachments: readonly WorkloadAttachmentInfo[];
}

interface WorkloadSources {
  readonly peer: string;
  readonly id: string;
  readonly attachments: WorkloadAttachmentInfo[];
  readonly records: AddressRecord[];
  readonly networks: DockerNetworkReport[];
  container: ContainerReport | null;
  claim?: ClaimedWorkload;
}

/** Returns false for the IDs under which hosts and external addresses are listed. */
export const isWorkloadId = (id: string): boolean =>
  ![EXPOSE_PSEUDO_CONTAINER_ID, HOST_DNS_PSEUDO_CONTAINER_ID, EXTERNAL_ADDRESS_ID].includes(id);

/**
 * Returns the workloads, sorted by project and name. Those of absent hosts are `unreachable`.
 * @param survey It exists only while a user looks, so problems and events must not depend on it.
 */
export function listWorkloads(
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
  survey: readonly SurveyedHost[] = [],
): Workload[] {
  const absent = new Set(listAbsentHosts(report).map(({ peer }) => peer));
  const domain = report.dns?.domain.toLowerCase().replace(/\.$/, '') ?? '';
  return collectSources(report, attachments, survey, absent)
    .map((sources) => describeWorkload(sources, domain, absent.has(sources.peer)))
    .sort(
      (a, b) =>
        compareNames(a.project ?? '', b.project ?? '') ||
        compareNames(a.name, b.name) ||
        compareNames(a.addresses[0] ?? '', b.addresses[0] ?? '') ||
        compareNames(a.peer, b.peer),
    );
}

/** Lists the Docker networks of all hosts. An absent host counts with its last known containers. */
export function listDockerNetworks(
  report: RouterStatusReport,
  hosts: readonly HostHealth[],
): DockerNetworkSummary[] {
  const labels = new Map(
    hosts.map(({ name, nickname, state }) => [
      name,
      ABSENT_STATES.includes(state) ? `${nickname} (${state})` : nickname,
    ]),
  );
  return (report.docker?.networks ?? []).map(({ name, subnet, containers }) => ({
    name,
    subnet,
    hosts: [...new Set(containers.map(({ peer }) => peer))]
      .map((peer) => labels.get(peer) ?? peer)
      .sort(compareNames),
    containers: containers.map(({ name }) => name).sort(compareNames),
  }));
}

/** Returns the DNS entries that have not been deleted. */
export const listLiveRecords = (dns: RouterStatusReport['dns']) =>
  dns?.entries.filter(({ tombstone }) => tombstone === 0) ?? [];

function collectSources(
  { localPeer, dns, containers = [], docker }: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
  survey: readonly SurveyedHost[],
  absent: ReadonlySet<string>,
): WorkloadSources[] {
  const byId = new Map<string, WorkloadSources>();
  const find = (peer: string, id: string) => byId.get(`${peer} ${id}`);
  const findOrAdd = (peer: string, id: string): WorkloadSources => {
    const sources = find(peer, id) ?? {
      peer,
      id,
      attachments: [],
      records: [],
      networks: [],
      container: null,
    };
    byId.set(`${peer} ${id}`, sources);
    return sources;
  };
  const byAddress = new Map<string, WorkloadSources>();
  for (const attachment of attachments) {
    const { target, container, cidrs, isOff, mac } = attachment;
    if (!isWorkloadId(target)) continue;
    // A VM that is off can have the same name as its replacement.
    const sources = findOrAdd(localPeer, isOff ? mac : (container?.id ?? target));
    sources.attachments.push(attachment);
    for (const cidr of cidrs) byAddress.set(`${localPeer} ${stripPrefixLength(cidr)}`, sources);
  }
  for (const { peer, claims } of survey) {
    for (const claim of peer === localPeer ? [] : (claims?.workloads ?? [])) {
      const sources = Object.assign(findOrAdd(peer, claim.id), { claim });
      for (const address of claim.addresses) byAddress.set(`${peer} ${address}`, sources);
    }
  }
  // What is remembered about a host counts only until it returns or leaves the network.
  for (const container of containers) {
    if (!container.isDown || absent.has(container.peer))
      findOrAdd(container.peer, container.id).container = container;
  }
  const entries = [
    ...listLiveRecords(dns),
    ...(dns?.lastSeen ?? []).filter(({ origin }) => absent.has(origin)),
  ];
  // The records of VMs and pods have IDs that their attachments lack.
  const owners = new Map<string, WorkloadSources>();
  for (const { origin: peer, containerId: id, address } of entries) {
    const owner = byAddress.get(`${peer} ${address}`);
    if (owner !== undefined) owners.set(`${peer} ${id}`, owner);
  }
  for (const { origin: peer, containerId: id, hostname, address } of entries) {
    if (!isWorkloadId(id) || parseIpOrNull(address) === null) continue;
    const owner = byAddress.get(`${peer} ${address}`) ?? owners.get(`${peer} ${id}`);
    const { records } = find(peer, id) ?? owner ?? findOrAdd(peer, id);
    records.push({ name: hostname.toLowerCase().replace(/\.$/, ''), address });
  }
  for (const network of docker?.networks ?? []) {
    for (const { peer, id } of network.containers) find(peer, id)?.networks.push(network);
  }
  return [...byId.values()];
}

function describeWorkload(sources: WorkloadSources, domain: string, isDown: boolean): Workload {
  const { peer, id, container, claim, records, attachments, networks } = sources;
  const [attachment] = attachments;
  const ownName = container?.name ?? attachment?.container?.name ?? null;
  const { project = null, service = null } = container?.replica ?? {};
  const mainName = service ? `${service}.${project}` : ownName;
  const isMain = (name: string): boolean => name === `${mainName}.${domain}`.toLowerCase();
  const shortId = isContainerId(id) ? id.slice(0, SHORT_CONTAINER_ID_LENGTH) : id;
  const dnsNames = [...new Set(records.map(({ name }) => name))]
    // A container's default hostname is its short ID.
    .filter((name) => !isContainerId(id) || !name.startsWith(`${shortId}.`))
    .sort((a, b) => Number(isMain(b)) - Number(isMain(a)) || compareNames(a, b));
  const target = attachment?.container === null ? attachment.target : null;
  const dnsLabel = dnsNames[0]?.endsWith(`.${domain}`)
    ? dnsNames[0].slice(0, -domain.length - 1)
    : dnsNames[0];
  const all =
    attachment === undefined
      ? (claim?.addresses ?? records.map(({ address }) => address))
      : attachments.flatMap(({ cidrs }) => cidrs.map(stripPrefixLength));
  // An IPv6 address is normally derived from an IPv4 address, and then adds no information.
  const ipv4 = all.filter((address) => !address.includes(':'));
  const addresses = [...new Set(ipv4.length > 0 ? ipv4 : all)].sort(compareNames);
  // List the networks in the order of the addresses. Of nested subnets, the narrowest sorts last.
  networks.sort((a, b) => compareNames(a.subnet, b.subnet));
  const ordered = addresses.flatMap(
    (address) =>
      networks.findLast(({ subnet }) => cidrContains(parseCidr(subnet), parseIp(address))) ?? [],
  );
  return {
    id,
    name: ownName ?? target ?? claim?.name ?? dnsLabel ?? shortId,
    project,
    service,
    state: isDown ? 'unreachable' : stateOf(sources),
    addresses,
    dnsNames,
    networks: [...new Set([...ordered, ...networks])].map(({ name }) => name),
    peer,
    records,
    cidrs:
      attachment === undefined
        ? (container?.cidrs ?? [])
        : attachments
            .flatMap(({ cidrs, isVm }) => (isVm ? [] : cidrs))
            .filter((cidr) => !cidr.includes(':')),
    attachments,
  };
}

function stateOf({ container, attachments, claim }: WorkloadSources): WorkloadState {
  if (attachments[0]?.isOff || claim?.isOff) return 'off';
  return container === null || container.health === 'none' ? 'running' : container.health;
}
