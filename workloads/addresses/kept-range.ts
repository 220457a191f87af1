/**
 * The range of addresses is the same on all hosts, and pods and Docker networks can't change theirs.
 * So settings don't change it while workloads have addresses of it: old and new ones, or this host
 * and the others, would lose each other.
 */
import { isDeepStrictEqual } from 'node:util';
import { formatCidr, parseCidr } from '../../core/ip.js';
import { defaultIpv6Range } from '../../core/ipv6-twins.js';
import type { IpamConfig } from './options.js';

/** As it is stored. */
export interface KeptRange {
  readonly universe: string;
  readonly defaultSubnet: string;
  /** Workloads have addresses. */
  readonly isUsed: boolean;
}

export const keptRange = (config: IpamConfig, isUsed: boolean): KeptRange => ({
  universe: formatCidr(config.universe),
  defaultSubnet: formatCidr(config.defaultSubnet),
  isUsed,
});

/** @returns the settings as they can be in force, and a sentence if that isn't as they are given. */
export function withKeptRange(
  given: IpamConfig | null,
  kept: KeptRange | null,
): { readonly ipam: IpamConfig | null; readonly fault: string | null } {
  if (given === null || kept?.isUsed !== true) return { ipam: given, fault: null };
  const wanted = keptRange(given, true);
  if (isDeepStrictEqual(wanted, kept)) return { ipam: given, fault: null };
  const universe = parseCidr(kept.universe);
  const isAuto = isDeepStrictEqual(given.ipv6Range, defaultIpv6Range(given.universe));
  const ipv6Range = isAuto ? defaultIpv6Range(universe) : given.ipv6Range;
  const option = wanted.universe === kept.universe ? 'defaultSubnet' : 'universe';
  const name = { universe: 'ipalloc-range', defaultSubnet: 'ipalloc-default-subnet' }[option];
  const fault =
    `${name} ${wanted[option]} is not in force: workloads have addresses of ${kept[option]}. To ` +
    "change it, run 'weave reset' on all hosts, launch them again, and attach the workloads anew";
  const defaultSubnet = parseCidr(kept.defaultSubnet);
  return { ipam: { ...given, universe, defaultSubnet, ipv6Range }, fault };
}
