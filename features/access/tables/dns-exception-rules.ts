/**
 * Builds the one exception to a host's access rules: every client may query the router's DNS
 * server. It must not open another program that has the same port. A query that no rule admits is
 * therefore tagged for the router (host/firewall/dns-redirect-rules.ts), and is dropped if it ends
 * up anywhere else, as it would while the router is stopped, or within an older flow.
 */
import { ROUTER_DNS_DSCP } from '../../../host/firewall/layout.ts';
import type { NftChains } from '../../../host/firewall/nft-table-spec.ts';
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
  const prerouting = (verdict: string): string[] => [
    `ip daddr @${DNS_ADDRESS_SET}4 ${isQuery} ${verdict}`,
    `ip6 daddr @${DNS_ADDRESS_SET}6 ${isQuery} ${verdict}`,
  ];
  // Without a redirect, the router's own sockets have the port.
  if (dns.port === dns.clientPort)
    return { prerouting: prerouting('accept'), input: [], forward: [], chains: {} };
  return {
    prerouting: prerouting('goto dns-query'),
    input: wasQuery.map((match) => `${match} th dport != ${dns.port} jump misdirected-dns`),
    forward: wasQuery.map((match) => `ct status dnat ${match} jump misdirected-dns`),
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
