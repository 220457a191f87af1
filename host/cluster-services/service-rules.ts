/**
 * Builds the nftables table that translates cluster IPs to pod addresses on a host outside the
 * cluster. Source addresses are not translated, so network policies see the real client.
 */
import { SERVICES_NFT_TABLE } from '../../api/host-resources.js';
import { formatUniqueSubnets } from '../../core/host-cidr.js';
import { type Cidr, cidrContains } from '../../core/ip.js';
import type { NftTableName } from '../linux/host-deps.js';
import type { ServicePort } from './service-record.js';

export const SERVICES_TABLE: NftTableName = { family: 'ip', name: SERVICES_NFT_TABLE };

export interface ServiceRulesInput {
  /** The Service ranges that this host uses. Services outside them are ignored. */
  readonly ranges: readonly Cidr[];
  /**
   * The networks whose packets are translated. They never include an underlay address, so the
   * rules cannot affect the mesh's own traffic.
   */
  readonly clients: readonly Cidr[];
  readonly ports: readonly ServicePort[];
}

/** Returns a script that replaces the table, or deletes it if no range is in use. */
export function renderServiceRules(input: ServiceRulesInput): string {
  const table = `table ip ${SERVICES_NFT_TABLE}`;
  const isUsed = input.ranges.length > 0 && input.clients.length > 0;
  const body = isUsed ? [`${table} {`, ...renderChains(input), '}'] : [];
  return `${[`add ${table}`, `delete ${table}`, ...body].join('\n')}\n`;
}

function renderChains({ ranges, clients, ports }: ServiceRulesInput): string[] {
  const toSet = (networks: readonly Cidr[]): string =>
    `{ ${formatUniqueSubnets(networks).join(', ')} }`;
  const toService = `ip daddr ${toSet(ranges)} ip saddr ${toSet(clients)}`;
  const usable = ports.filter(
    ({ address, endpoints }) =>
      endpoints.length > 0 && ranges.some((range) => cidrContains(range, address)),
  );
  // The map removes duplicate keys, which would make the kernel reject the whole table.
  const services = [...new Map(usable.map((port) => [chainName(port), port]))];
  const elements = services.map(
    ([name, { address, protocol, port }]) =>
      `${address} . ${PROTOCOL_NUMBERS[protocol]} . ${port} : goto ${name}`,
  );
  return [
    ...services.flatMap(([name, port]) => [`chain ${name} {`, ...balanceRules(port), '}']),
    'map services {',
    'type ipv4_addr . inet_proto . inet_service : verdict;',
    ...(elements.length === 0 ? [] : [`elements = { ${elements.join(', ')} }`]),
    '}',
    ...['prerouting', 'output'].flatMap((hook) => [
      `chain translate-${hook} {`,
      `type nat hook ${hook} priority -110; policy accept;`,
      `${toService} ip daddr . meta l4proto . th dport vmap @services`,
      '}',
    ]),
    // A packet that still has a cluster IP as its destination matched no Service with endpoints.
    ...['forward', 'output'].flatMap((hook) => [
      `chain reject-${hook} {`,
      `type filter hook ${hook} priority -20; policy accept;`,
      // Prefer a TCP reset, because the kernel rate-limits ICMP errors.
      `${toService} meta l4proto ${PROTOCOL_NUMBERS.TCP} counter reject with tcp reset`,
      `${toService} counter reject`,
      '}',
    ]),
  ];
}

/** Protocols are given as numbers, because `nft` resolves their names through /etc/protocols. */
const PROTOCOL_NUMBERS = { TCP: 6, UDP: 17 } as const;

const chainName = ({ address, protocol, port }: ServicePort): string =>
  `service-${address}-${protocol}-${port}`;

/** Returns one DNAT rule for each endpoint. Every endpoint is equally likely to be chosen. */
function balanceRules({ protocol, endpoints, hasAffinity }: ServicePort): string[] {
  return endpoints.map(([address, port], index) => {
    const remaining = endpoints.length - index;
    const condition = hasAffinity
      ? `jhash ip saddr mod ${endpoints.length} seed 0x1 == ${index}`
      : `numgen random mod ${remaining} == 0`;
    const dnat = `meta l4proto ${PROTOCOL_NUMBERS[protocol]} dnat to ${address}:${port}`;
    return remaining === 1 ? dnat : `${condition} ${dnat}`;
  });
}
