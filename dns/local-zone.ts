/**
 * Answers DNS queries from the name table. The server is authoritative for the local domain and the
 * overlay's reverse zones, and forwards all other queries. It distinguishes names that do not exist
 * (NXDOMAIN) from names that have no records of the queried type (NODATA).
 * Source: RFC 1034 4.3, RFC 2308, RFC 8020, RFC 8482.
 */

import type { Answer } from 'dns-packet';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../lib/core/containers.ts';
import { isSingleLabel, isWithinDomain, ROOT_DOMAIN } from '../lib/core/domain-name.ts';
import { type Cidr, cidrContains, type Ip, ipFromBytes } from '../lib/core/ip.ts';
import { compareNameEntriesForDisplay, type DnsNameEntry } from './name-entry.ts';
import type { DnsNameTable } from './name-table.ts';
import { withoutDerivedRecords } from './omit-derived-aaaa-records.ts';
import { DNS_RECORD_TYPES, type DnsRecordType, parseSrv } from './record-data.ts';

/**
 * A resource record in a DNS response. It has the same fields as an `Answer` of the `dns-packet`
 * library, except that `name` is replaced by `owner`.
 */
export type DnsZoneRecord = Omit<Extract<Answer, { data: unknown }>, 'name'> & {
  /** The record's owner name, or null to echo the queried name in its original case. */
  readonly owner: string | null;
};

export interface DnsZoneAnswer {
  readonly kind: 'answer';
  readonly rcode: 'NOERROR' | 'NXDOMAIN';
  readonly authoritative: boolean;
  /** The CNAME records that were followed to reach `records`, in order. */
  readonly cnameChain: readonly DnsZoneRecord[];
  /** The answer records. They are rotated in each response for load balancing. */
  readonly records: readonly DnsZoneRecord[];
  readonly authorities: readonly DnsZoneRecord[];
  readonly additionals: readonly DnsZoneRecord[];
}

export type DnsZoneLookupResult = DnsZoneAnswer | { readonly kind: 'forward' };

export interface DnsZoneOptions {
  /**
   * The DNS domain that this server is authoritative for, in lower case and with a trailing dot.
   */
  readonly domain: string;
  /** TTL of all records and of negative answers, in seconds. */
  readonly ttlSeconds: number;
  /**
   * Whether to omit the AAAA records derived from IPv4 addresses. See omit-derived-aaaa-records.ts.
   */
  readonly hidesDerivedIpv6?: boolean;
}

export type ReplicaSelector = (entries: readonly DnsNameEntry[]) => readonly DnsNameEntry[];

export interface DnsZoneDeps {
  readonly nameTable: DnsNameTable;
  /**
   * Returns the overlay's subnets. This server is authoritative for reverse lookups of addresses in
   * them.
   */
  readonly overlayNetworks: () => readonly Cidr[];
  /**
   * Chooses the entries to answer with, given all A and AAAA entries of one name. By default, all
   * are used.
   */
  readonly selectReplicas?: ReplicaSelector;
}

/**
 * Maximum number of additional records. Each takes at least 16 bytes, so more cannot fit in a
 * 65,535-byte message.
 */
const MAX_ADDITIONALS = 4_096;
const FORWARD: DnsZoneLookupResult = { kind: 'forward' };
/** Maximum length of a CNAME chain. A longer chain is assumed to be a loop. */
const MAX_CHAIN = 8;
/**
 * Query types that ask about a zone rather than a host. If such a query is for an unknown
 * single-label name, the name is assumed to be a top-level domain and the query is forwarded.
 */
const DELEGATION_TYPES: ReadonlySet<string> = new Set(['NS', 'SOA', 'DNSKEY']);
const SOA_TIMERS = { refresh: 3600, retry: 600, expire: 86_400 };
/**
 * The reverse zones. IPv4 labels are decimal octets (RFC 1035 3.5), and IPv6 labels are hex nibbles
 * (RFC 3596 2.5).
 */
const REVERSE_TREES = [
  { root: 'in-addr.arpa.', labelBits: 8, radix: 10, labels: 4 },
  { root: 'ip6.arpa.', labelBits: 4, radix: 16, labels: 32 },
] as const;
type ReverseTree = (typeof REVERSE_TREES)[number];

const isAddressType = (type: string | undefined): boolean => type === 'A' || type === 'AAAA';

/** Returns whether a label is a valid octet or nibble without leading zeros. */
const isNumber = (label: string, { labelBits, radix }: ReverseTree): boolean => {
  const number = Number.parseInt(label, radix);
  return number < 2 ** labelBits && number.toString(radix) === label;
};

function addressOf(numbers: readonly number[], { labelBits, labels }: ReverseTree): Ip {
  const bytes = new Uint8Array((labels * labelBits) / 8);
  for (const [index, number] of numbers.entries()) {
    const bit = index * labelBits;
    const at = bit >> 3;
    bytes[at] = (bytes[at] ?? 0) | (number << (8 - labelBits - (bit & 7)));
  }
  return ipFromBytes(bytes);
}

export class LocalDnsZone {
  readonly #options: DnsZoneOptions;
  readonly #deps: DnsZoneDeps;

  constructor(options: DnsZoneOptions, deps: DnsZoneDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * Resolves a name, which must be in lower case and end with a dot. `type` is the query type as
   * `dns-packet` names it, such as `A` or `UNKNOWN_65`.
   */
  resolve(name: string, type: string): DnsZoneLookupResult {
    const { domain } = this.#options;
    const isLocal = isWithinDomain(name, domain);
    // A zone's DS records are stored in its parent zone, which is ours only below the domain.
    if ((type === 'DS' && (!isLocal || name === domain)) || name === ROOT_DOMAIN) return FORWARD;
    if (isLocal) return this.#resolveLocal(name, type);
    if (isSingleLabel(name)) return this.#resolveSingleLabel(name, type);
    if (REVERSE_TREES.some(({ root }) => isWithinDomain(name, root))) {
      return this.#resolveReverse(name, type);
    }
    return FORWARD;
  }

  #resolveLocal(name: string, type: string): DnsZoneAnswer {
    const { domain } = this.#options;
    const isApex = name === domain;
    const entries = [...this.#deps.nameTable.lookUp(name)];
    if (entries.length === 0 && !isApex && !this.#deps.nameTable.hasNamesBelow(name)) {
      return this.#buildNegativeAnswer('NXDOMAIN', domain);
    }
    if (isApex && type === 'SOA') return this.#buildPositiveAnswer([this.#soa(null)]);
    const cnameChain: DnsZoneRecord[] = [];
    const end = type === 'CNAME' ? entries : this.#followCnames(entries, cnameChain);
    const owner = cnameChain.length === 0 ? null : (cnameChain.at(-1)?.data as string);
    const records = this.#recordsOf(end, type, owner);
    if (records.length === 0)
      return { ...this.#buildNegativeAnswer('NOERROR', domain), cnameChain };
    return {
      ...this.#buildPositiveAnswer(records),
      cnameChain,
      additionals: this.#srvTargetAddresses(records),
    };
  }

  /**
   * Resolves a single-label name such as `web` by appending the local domain. The response uses the
   * name as it was queried, without the domain.
   */
  #resolveSingleLabel(name: string, type: string): DnsZoneLookupResult {
    const answer = this.#resolveLocal(`${name}${this.#options.domain}`, type);
    if (answer.rcode === 'NOERROR') return { ...answer, authorities: [] };
    if (DELEGATION_TYPES.has(type)) return FORWARD;
    // This server is not authoritative for the root zone, so the response has no SOA record.
    return { ...answer, authoritative: false, authorities: [] };
  }

  #resolveReverse(name: string, type: string): DnsZoneLookupResult {
    const entries = [...this.#deps.nameTable.lookUpReverse(name)].sort(
      compareNameEntriesForDisplay,
    );
    // Prefer a name that the user chose to the automatic name of a container or host.
    const first =
      entries.find(
        ({ containerId, isAutomatic }) =>
          !isAutomatic && containerId !== HOST_DNS_PSEUDO_CONTAINER_ID,
      ) ?? entries[0];
    const zone = this.#findReverseZone(name);
    if (first !== undefined) {
      const record = this.#record(null, 'PTR', first.hostname);
      if (type === 'PTR' || type === 'ANY') return this.#buildPositiveAnswer([record]);
      return this.#buildNegativeAnswer('NOERROR', zone?.owner ?? name);
    }
    if (zone === null) return FORWARD;
    return this.#buildNegativeAnswer(zone.isNode ? 'NOERROR' : 'NXDOMAIN', zone.owner);
  }

  /**
   * Finds the overlay's reverse DNS zone that contains `name`. Returns null if the name is not in
   * any overlay subnet.
   *
   * In the result, `owner` is the name of the zone. The zone's prefix length is the subnet's prefix
   * length, rounded up to a whole octet for IPv4 or a whole nibble for IPv6. `isNode` is true if
   * `name` is a valid partial address, such as `32.10.in-addr.arpa.`.
   */
  #findReverseZone(name: string): { readonly owner: string; readonly isNode: boolean } | null {
    const tree = REVERSE_TREES.find(({ root }) => isWithinDomain(name, root) && name !== root);
    if (tree === undefined) return null;
    const { root, labelBits, radix, labels: most } = tree;
    const labels = name
      .slice(0, -root.length - 1)
      .split('.')
      .reverse();
    const bad = labels.findIndex((label) => !isNumber(label, tree));
    const numbers = labels
      .slice(0, bad < 0 ? most : Math.min(bad, most))
      .map((label) => Number.parseInt(label, radix));
    const address = addressOf(numbers, tree);
    const network = this.#deps
      .overlayNetworks()
      .find(
        (cidr) => cidr.prefixLength <= labelBits * numbers.length && cidrContains(cidr, address),
      );
    if (network === undefined) return null;
    const count = Math.max(1, Math.ceil(network.prefixLength / labelBits));
    const texts = numbers.slice(0, count).map((number) => number.toString(radix));
    return {
      owner: `${texts.reverse().join('.')}.${root}`,
      isNode: bad < 0 && labels.length < most,
    };
  }

  /**
   * Follows CNAME records and appends them to `chain`. A CNAME is ignored if its name also has
   * other records.
   */
  #followCnames(entries: readonly DnsNameEntry[], chain: DnsZoneRecord[]): readonly DnsNameEntry[] {
    let at = entries;
    let owner: string | null = null;
    for (let step = 0; step < MAX_CHAIN; step++) {
      const alias = at.find(({ type }) => type === 'CNAME');
      if (alias === undefined || at.some(({ type }) => type !== 'CNAME')) return at;
      chain.push(this.#record(owner, 'CNAME', alias.data));
      owner = alias.data;
      at = this.#lookUpTarget(alias.data);
    }
    return [];
  }

  /**
   * Returns the entries for the target of a CNAME or SRV record. An external name has none, even if
   * a peer has published it.
   */
  #lookUpTarget(target: string): DnsNameEntry[] {
    const { domain } = this.#options;
    const name = target.toLowerCase() + (isSingleLabel(target) ? domain : '');
    return isWithinDomain(name, domain) ? [...this.#deps.nameTable.lookUp(name)] : [];
  }

  /**
   * Returns the distinct records of the queried type. An ANY query returns records of only one type
   * (RFC 8482).
   */
  #recordsOf(
    entries: readonly DnsNameEntry[],
    asked: string,
    owner: string | null,
  ): DnsZoneRecord[] {
    const wanted =
      asked === 'ANY'
        ? DNS_RECORD_TYPES.find((type) => entries.some((entry) => entry.type === type))
        : asked;
    const selected = isAddressType(wanted)
      ? (this.#deps.selectReplicas?.(entries.filter(({ type }) => isAddressType(type))) ?? entries)
      : entries;
    const visible =
      wanted === 'AAAA' && this.#options.hidesDerivedIpv6
        ? withoutDerivedRecords(selected)
        : selected;
    const data = new Set(visible.filter(({ type }) => type === wanted).map((entry) => entry.data));
    return [...data].map((text) =>
      this.#record(owner, wanted, wanted === 'SRV' ? parseSrv(text) : text),
    );
  }

  /**
   * Returns the A and AAAA records of SRV targets. Including them in the response means that the
   * client does not have to query for them.
   */
  #srvTargetAddresses(records: readonly DnsZoneRecord[]): DnsZoneRecord[] {
    const targets = records.flatMap((record) =>
      record.type === 'SRV' ? [(record.data as { target: string }).target] : [],
    );
    const addressTypes: readonly DnsRecordType[] = ['A', 'AAAA'];
    const found: DnsZoneRecord[] = [];
    for (const target of new Set(targets)) {
      const entries = this.#lookUpTarget(target);
      for (const type of addressTypes) {
        for (const record of this.#recordsOf(entries, type, target)) found.push(record);
      }
      // Return no additional records if they cannot all fit in a response.
      if (found.length > MAX_ADDITIONALS) return [];
    }
    return found;
  }

  #buildPositiveAnswer(records: readonly DnsZoneRecord[]): DnsZoneAnswer {
    return {
      kind: 'answer',
      rcode: 'NOERROR',
      authoritative: true,
      cnameChain: [],
      records,
      authorities: [],
      additionals: [],
    };
  }

  #buildNegativeAnswer(rcode: DnsZoneAnswer['rcode'], owner: string): DnsZoneAnswer {
    return { ...this.#buildPositiveAnswer([]), rcode, authorities: [this.#soa(owner)] };
  }

  #record(owner: string | null, type: string | undefined, data: unknown): DnsZoneRecord {
    return { owner, type, data, class: 'IN', ttl: this.#options.ttlSeconds } as DnsZoneRecord;
  }

  #soa(owner: string | null): DnsZoneRecord {
    const { domain, ttlSeconds } = this.#options;
    const below = (label: string): string =>
      domain === ROOT_DOMAIN ? `${label}.` : `${label}.${domain}`;
    const data = {
      mname: owner === null || isWithinDomain(owner, domain) ? below('ns') : owner,
      rname: below('hostmaster'),
      serial: this.#deps.nameTable.revision >>> 0,
      ...SOA_TIMERS,
      minimum: ttlSeconds,
    };
    return this.#record(owner, 'SOA', data);
  }
}
