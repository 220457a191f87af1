/**
 * Builds the rules that decide which server gets a query for port 53 of the host's bridges. The
 * router's server avoids that port, because another DNS server or a container may need to bind it
 * on all addresses. The redirect runs before the container engine's DNAT rules.
 *
 *   a client of a published port 53                      never redirected
 *   the router's own query to an upstream resolver       never redirected
 *   another host, while another server has the port      redirected only with `ROUTER_DNS_DSCP`
 *   every other client                                   redirected
 */

import { DOCKER_GATEWAY_BRIDGE } from '../../lib/core/docker-gateway.ts';
import { isLoopbackIp } from '../../lib/core/ip.ts';
import { MARKS, ROUTER_DNS_DSCP, stage } from './layout.ts';
import type { NftChains } from './nft-table-spec.ts';
import { ipKeyword, matchNetworks } from './rule-syntax.ts';
import type { DnsEndpoint, DnsRedirect, HostRulesetInput } from './ruleset-input.ts';

/** Returns the addresses on which DNS queries are redirected. */
export const listRedirectedAddresses = (server: DnsRedirect | null): string[] =>
  server === null || server.port === server.clientPort
    ? []
    : server.addresses.filter((address) => !isLoopbackIp(address));

const matchEndpoint = ({ address, protocol }: DnsEndpoint, port: number): string =>
  `${ipKeyword(address)} daddr ${address} ${protocol} dport ${port}`;

/**
 * Returns an expression for the queries to each endpoint that another server has. The bridge table
 * records their senders as members, because the IP hooks cannot see a packet's bridge port.
 */
export const matchYieldedQueries = ({ dnsRedirect: server }: HostRulesetInput): string[] =>
  server?.yielded?.map((endpoint) => matchEndpoint(endpoint, server.clientPort)) ?? [];

export function buildDnsRedirectChains(host: HostRulesetInput): NftChains {
  const { bridge, dnsRedirect: server } = host;
  const addresses = listRedirectedAddresses(server);
  if (server === null || addresses.length === 0) return {};
  const skip = `meta mark ${MARKS.unredirectedDns} return`;
  const fromMembers = (server.yielded ?? []).map(
    (endpoint) =>
      `${matchEndpoint(endpoint, server.clientPort)} iifname "${bridge}" ether saddr @members ${ipKeyword(endpoint.address)} dscp != ${ROUTER_DNS_DSCP} return`,
  );
  // Before 0.9.9, `nft` cannot translate only the port in an `inet` table.
  const redirects = addresses.map((address) => {
    const ip = ipKeyword(address);
    const to = `${ip === 'ip' ? address : `[${address}]`}:${server.port}`;
    return `${ip} daddr ${address} meta l4proto { 6, 17 } th dport ${server.clientPort} dnat ${ip} to ${to}`;
  });
  return {
    'redirect-dns': {
      hook: stage('ip.prerouting.redirect-dns'),
      rules: [skip, ...fromMembers, ...redirects],
    },
    'redirect-own-dns': { hook: stage('ip.output.redirect-dns'), rules: [skip, ...redirects] },
    ...buildGatewaySourceChain(host),
  };
}

/** Matches the flows that other machines have opened to another DNS server, even after DNAT. */
const matchYieldedFlow = ({ address, protocol }: DnsEndpoint, port: number): string =>
  `ct original ${ipKeyword(address)} daddr ${address} meta l4proto ${protocol} ct original proto-dst ${port} meta iif != 0`;

/**
 * Returns the rules that exempt other hosts' queries from masquerading, so that a DNS server in a
 * container sees its clients' addresses. A filter keeps its settings and rate limits per client.
 */
export const renderKeepDnsClientRules = ({ bridge, dnsRedirect }: HostRulesetInput): string[] =>
  dnsRedirect?.yielded?.map(
    (endpoint) =>
      `oifname != "${bridge}" ${matchYieldedFlow(endpoint, dnsRedirect.clientPort)} return`,
  ) ?? [];

/**
 * Returns the chain for a DNS server in a container that is also on the overlay. It would answer an
 * overlay address through its other interface, where nothing reverses Docker's DNAT.
 */
function buildGatewaySourceChain({ exposures, dnsRedirect }: HostRulesetInput): NftChains {
  const rules = (dnsRedirect?.yielded ?? []).flatMap((endpoint) =>
    matchNetworks(
      'saddr',
      exposures.flatMap(({ cidr }) => (cidr.address === endpoint.address ? cidr : [])),
    ).map(
      (from) =>
        `oifname "${DOCKER_GATEWAY_BRIDGE}" ${from} ${matchYieldedFlow(endpoint, dnsRedirect?.clientPort as number)} masquerade`,
    ),
  );
  if (rules.length === 0) return {};
  return { 'dns-gateway-source': { hook: stage('ip.postrouting.masquerade'), rules } };
}
