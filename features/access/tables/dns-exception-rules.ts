/**
 * Builds the one exception to a host's access rules: every client may query the router's DNS
 * server. It must not open another program that has the same port. A query that no rule admits is
 * therefore tagged for the router (host/firewall/dns-redirect-rules.ts), and is dropped if it ends
 * up anywhere else, as it would while the router is stopped, or within an older flow.
 */
import { isDeepStrictEqual } from 'node:util';
import { ROUTER_DNS_DSCP } from '../../../host/firewall/layout.ts';
import type { NftChains, NftTableSpec } from '../../../host/firewall/nft-table-spec.ts';
import { drop, fromLocalBridge } from '../../../host/firewall/rule-syntax.ts';

/** The prefix of the sets with the overlay addresses of the router's DNS server. */
export const DNS_ADDRESS_SET = 'dns';

export interface DnsPorts {
  /** The port that clients query. */
  readonly clientPort: number;
  /** The port on which the server listens. */
  readonly port: number;
}

interface DnsException {
  readonly prerouting: readonly string[];
  readonly input: readonly string[];
  readonly forward: readonly string[];
  readonly chains: NftChains;
}

const KEYWORDS = ['ip', 'ip6'];

/**
 * @param admitting The rules that accept what may reach this host, or null if it has no rules.
 */
export function buildDnsException(
  host: { readonly bridge: string; readonly lanBridgeIndexes: readonly number[] },
  dns: DnsPorts | null,
  admitting: readonly string[] | null,
): DnsException {
  if (dns === null || admitting === null)
    return { prerouting: [], input: [], forward: [], chains: {} };
  const isQuery = `meta l4proto { 6, 17 } th dport ${dns.clientPort}`;
  // With a set of protocols, `nft` would list the port in a form that it cannot read again.
  const wasQuery = ['udp', 'tcp'].map(
    (protocol) =>
      `meta l4proto ${protocol} ct original proto-dst ${dns.clientPort} ct direction original`,
  );
  // An answer that outlives its conntrack entry starts a flow in which the queries are replies.
  const isReversed = `meta l4proto udp ct reply proto-dst ${dns.clientPort} ct direction reply`;
  const prerouting = (verdict: string): string[] => [
    `ip daddr @${DNS_ADDRESS_SET}4 ${isQuery} ${verdict}`,
    `ip6 daddr @${DNS_ADDRESS_SET}6 ${isQuery} ${verdict}`,
  ];
  const check = (match: string): string => `${match} jump misdirected-dns`;
  // Without a redirect, the router's own sockets have the port.
  if (dns.port === dns.clientPort)
    return { prerouting: prerouting('accept'), input: [], forward: [], chains: {} };
  return {
    prerouting: prerouting('goto dns-query'),
    input: [...wasQuery.map((match) => `${match} th dport != ${dns.port}`), isReversed].map(check),
    forward: [
      ...wasQuery.map((match) => `ct status dnat ${match}`),
      `ct status snat ${isReversed}`,
    ].map(check),
    chains: {
      'dns-query': {
        rules: [
          'iif lo accept',
          `iifname != "${host.bridge}" ${fromLocalBridge(host)} accept`,
          // Only the bridge verifies the source addresses that the rules match.
          `iifname "${host.bridge}" jump admitted-dns`,
          ...KEYWORDS.map((ip) => `${ip} dscp set ${ROUTER_DNS_DSCP}`),
        ],
      },
      'admitted-dns': { rules: admitting },
      'misdirected-dns': {
        rules: KEYWORDS.map((ip) => `${ip} dscp ${ROUTER_DNS_DSCP} ${drop('no-rule')}`),
      },
    },
  };
}

/**
 * Counts the changes to the clients that the kernel admits to another DNS server. Comparing the
 * rules at intervals would miss a rule that came and went, and a name that got another address.
 */
export class DnsAdmissionTracker {
  version = 0;
  #admission: unknown[] = [];

  handleApplied(tables: readonly NftTableSpec[]): void {
    const admission = tables.flatMap(listAdmittingParts);
    if (!isDeepStrictEqual(admission, this.#admission)) this.version += 1;
    this.#admission = admission;
  }
}

/** Returns the chains that decide about a query, and the sets that they read. */
function listAdmittingParts({ chains, sets }: NftTableSpec): unknown[] {
  const names = new Set(['dns-query']);
  const parts: unknown[] = [];
  for (const name of names) {
    for (const rule of chains[name]?.rules ?? []) {
      for (const chain of rule.match(/(?<=\b(?:jump|goto) )[\w-]+/g) ?? []) names.add(chain);
      parts.push(rule, ...(rule.match(/(?<=@)[\w-]+/g) ?? []).map((set) => sets[set]));
    }
  }
  return parts;
}
