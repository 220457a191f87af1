/** Finds the overlay addresses of the publications' ends. */
import { isHostAddressEntry } from '../../dns/host-name-guard.ts';
import type { DnsNameEntry } from '../../dns/name-entry.ts';
import { EXTERNAL_ADDRESS_ID } from '../../lib/core/containers.ts';
import { derive, type Fact } from '../../lib/core/facts.ts';
import { anyCidrContains, type Family, type Ip, parseIp, toHostCidr } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { isVmId } from '../../workloads/vms/vm-registry.ts';
import type { ListContext, MemberContext } from './context.ts';
import type { Publication, PublicationEnd } from './publication.ts';

/** `lookUpWithHidden` also finds a name without its grant, which only its own host accepts. */
type LookUpMethod = 'lookUp' | 'lookUpWithHidden';

/** Returns the A records of a name. */
export function lookUpName(
  { names }: ListContext,
  name: string,
  method: LookUpMethod = 'lookUp',
): DnsNameEntry[] {
  const entries = names?.table[method](`${name}.${names.domain}`) ?? [];
  return [...entries].filter(({ type }) => type === 'A');
}

/** Returns whether the router of a record's host can change the routes of its workload. */
export const isContainerEntry = (entry: DnsNameEntry): boolean =>
  !isHostAddressEntry(entry) &&
  entry.containerId !== EXTERNAL_ADDRESS_ID &&
  !isVmId(entry.containerId);

/** Returns the address of an end's container, if it runs in one of this host's subnets. */
export function findWorkloadAddress(
  context: ListContext,
  end: PublicationEnd,
  method?: LookUpMethod,
): Ip | null {
  if (end.workload === undefined) return null;
  const subnets = context.host.exposedCidrs();
  const addresses = lookUpName(context, end.workload, method)
    .filter((entry) => entry.origin === end.host && isContainerEntry(entry))
    .map(({ data }) => parseIp(data))
    .filter((address) => anyCidrContains(subnets, address));
  return addresses.sort()[0] ?? null;
}

/** Returns the IPv4 overlay address of each host whose name is known. */
export const mapHostAddresses = ({ names }: ListContext): Map<PeerName, Ip> =>
  new Map((names?.hosts ?? []).map(({ peer, address }) => [peer, address as Ip]));

export const identifyEnd = ({ host, workload = '' }: PublicationEnd): string =>
  `${host} ${workload}`;

export class EndAddresses {
  readonly #context: MemberContext;
  /** The IPv4 addresses of the current publications' ends. */
  readonly #addresses: Fact<ReadonlyMap<string, Ip>>;

  constructor(context: MemberContext, publications: { list(): readonly Publication[] }) {
    this.#context = context;
    let known: ReadonlyMap<string, Ip> = new Map();
    this.#addresses = derive(() => (known = this.#locate(publications.list(), known)));
  }

  /**
   * A host's names disappear while it is unreachable, but its connections should outlast that. A
   * stopped container's address is forgotten, because another can get it.
   */
  #locate(publications: readonly Publication[], known: ReadonlyMap<string, Ip>): Map<string, Ip> {
    if (publications.length === 0) return new Map();
    const { mesh, localPeer } = this.#context;
    const hosts = mapHostAddresses(this.#context);
    const find = (end: PublicationEnd): Ip | null | undefined => {
      const former = known.get(identifyEnd(end));
      if (end.workload === undefined) return hosts.get(end.host) ?? former;
      const isReachable = end.host === localPeer || mesh.canReach(end.host);
      return findWorkloadAddress(this.#context, end) ?? (isReachable ? null : former);
    };
    const ends = publications.flatMap(({ server, target }) => [server, target]);
    return new Map(
      [...new Map(ends.map((end) => [identifyEnd(end), end]))].flatMap(([id, end]) => {
        const address = find(end);
        return address ? [[id, address] as const] : [];
      }),
    );
  }

  /** Returns null if the address is unknown, or if this host has no overlay in that family. */
  find(end: PublicationEnd, family: Family): Ip | null {
    const ipv4 = this.#addresses.value.get(identifyEnd(end));
    if (ipv4 === undefined || family === 4) return ipv4 ?? null;
    return this.#context.hostDeps.ipv6Mapping.toIpv6(toHostCidr(ipv4))?.address ?? null;
  }
}
