/**
 * Derives what publications open on the targets of rules. A published port admits public clients,
 * unless a rule of its target decides about them. Nothing is stored for this, so it does not matter
 * which came first.
 */
import { NON_PUBLIC_NETWORKS } from '../../../host/firewall/ruleset-input.ts';
import {
  type Cidr,
  cidrContains,
  type Ip,
  isPrivateAddress,
  parseCidr,
} from '../../../lib/core/ip.ts';
import type { PublicationEnd } from '../../facts.ts';
import { type AllowRule, ANY_SOURCE_KEYWORD, parseEndpointCidr } from './rule.ts';

export type RulePorts = NonNullable<AllowRule['ports']>;

/** Ports of one overlay address that are open to public clients. */
export interface PublishedTarget {
  readonly address: Ip;
  readonly ports: RulePorts;
}

export interface PublishedPorts {
  readonly targets: readonly PublishedTarget[];
  /** The networks whose addresses never belong to a public client. */
  readonly nonClients: readonly Cidr[];
}

export const NO_PUBLISHED_PORTS: PublishedPorts = { targets: [], nonClients: [] };

export const toRulePorts = (ports: PublicationEnd['ports']): RulePorts => ({
  ...ports,
  protocol: ports.protocol === 'tcp' ? 'TCP' : 'UDP',
});

/** Returns the rule that opens a target's ports to every source. */
export const toOpeningRule = (to: string, ports: PublicationEnd['ports']) => ({
  from: ANY_SOURCE_KEYWORD,
  to,
  ports: toRulePorts(ports),
});

/** Returns whether two ranges have a port in common. Null stands for all ports. */
export const sharePorts = (a: RulePorts, b: RulePorts | null): boolean =>
  b === null || (a.protocol === b.protocol && a.first <= b.last && b.first <= a.last);

/** Returns the parts of a range that are in none of the holes. Null stands for all ports. */
export function excludePorts(range: RulePorts, holes: readonly (RulePorts | null)[]): RulePorts[] {
  const hole = holes.find((each) => sharePorts(range, each));
  if (hole === undefined) return [range];
  if (hole === null) return [];
  return [
    { ...range, last: hole.first - 1 },
    { ...range, first: hole.last + 1 },
  ].flatMap((part) => (part.first <= part.last ? excludePorts(part, holes) : []));
}

export function hasPublicSource({ from }: AllowRule): boolean {
  const network = parseEndpointCidr(from);
  if (network === null) return from === ANY_SOURCE_KEYWORD;
  const isSpecial = (text: string): boolean => cidrContains(parseCidr(text), network.address);
  return !isPrivateAddress(network.address) && !NON_PUBLIC_NETWORKS.some(isSpecial);
}

/**
 * Returns the published ports that a target's rules leave to the publications. A rule decides about
 * the ports that it names. One without ports does so only if its source is public.
 */
export function excludeRuledPorts(
  published: readonly PublishedTarget[],
  rules: readonly AllowRule[],
): PublishedTarget[] {
  const holes = rules
    .filter((rule) => rule.ports !== null || hasPublicSource(rule))
    .map(({ ports }) => ports);
  return published.flatMap(({ address, ports }) =>
    excludePorts(ports, holes).map((part) => ({ address, ports: part })),
  );
}
