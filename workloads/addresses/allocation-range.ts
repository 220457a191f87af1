/**
 * Chooses and checks the allocation range at startup. It must not change while workloads use it,
 * because all hosts need the same range, and existing pods and Docker networks cannot be moved.
 */
import { isDeepStrictEqual } from 'node:util';
import type { HostNetwork } from '../../host/host-network.ts';
import type { BaseContext } from '../../lib/api/router-context.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { formatCidr, parseCidr } from '../../lib/core/ip.ts';
import { deriveDefaultIpv6Range } from '../../lib/core/ipv6-mapping.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { RANGE_IGNORED } from '../problems.ts';
import type { StoredIpamRangeState } from '../state.ts';
import type { IpamConfig } from './options.ts';

type StoredAllocationRange = NonNullable<StoredIpamRangeState['range']>;

/**
 * Returns the IPAM configuration to use, and the allocation range that was in effect before the
 * router restarted. Call this before anything reads the allocation range.
 */
export function resolveAllocationRange({
  config,
  store,
  env,
}: BaseContext<{ readonly ipam: IpamConfig | null }, StoredIpamRangeState>) {
  // On Kubernetes, always use the configured range, because a cluster changes the range on all
  // nodes together and restarts all pods.
  const range = config.kubernetes === null ? store.state.range : null;
  const { ipam, fault } = resolveEffectiveIpamConfig(config.ipam, range);
  env.health.watch(() => fault);
  return { ipam, previousRange: range && parseCidr(range.cidr) };
}

export const toStoredAllocationRange = (
  config: IpamConfig,
  isUsed: boolean,
): StoredAllocationRange => ({
  cidr: formatCidr(config.universe),
  defaultSubnet: formatCidr(config.defaultSubnet),
  isUsed,
});

/**
 * Returns the IPAM configuration that the router must use. If workloads still have addresses from
 * the stored allocation range, that range overrides the configured one. In that case, `fault` holds
 * a warning for the user.
 */
export function resolveEffectiveIpamConfig(
  configured: IpamConfig | null,
  stored: StoredAllocationRange | null,
): { readonly ipam: IpamConfig | null; readonly fault: Problem | null } {
  if (configured === null || stored?.isUsed !== true) return { ipam: configured, fault: null };
  const wanted = toStoredAllocationRange(configured, true);
  if (isDeepStrictEqual(wanted, stored)) return { ipam: configured, fault: null };
  const universe = parseCidr(stored.cidr);
  const isAuto = isDeepStrictEqual(
    configured.ipv6Range,
    deriveDefaultIpv6Range(configured.universe),
  );
  const ipv6Range = isAuto ? deriveDefaultIpv6Range(universe) : configured.ipv6Range;
  const option = wanted.cidr === stored.cidr ? 'defaultSubnet' : 'cidr';
  const name = { cidr: 'ipalloc-range', defaultSubnet: 'ipalloc-default-subnet' }[option];
  const fault = RANGE_IGNORED.create(
    'addresses',
    `ignoring ${name} ${wanted[option]} because workloads still use addresses in ${stored[option]}`,
  );
  const defaultSubnet = parseCidr(stored.defaultSubnet);
  return { ipam: { ...configured, universe, defaultSubnet, ipv6Range }, fault };
}

/**
 * Prevents the router from starting if the allocation range overlaps a host route.
 * @param isFirstStart Whether the tables of other VPNs count too. Their routes come from other
 *   machines at any time, so on later starts they only cause a warning.
 * @throws {RequestError} `ipalloc-overlap`, naming the range and the route.
 */
export async function checkRangeOverlap(
  config: Pick<IpamConfig, 'allowOverlap' | 'universe'>,
  host: { readonly routes: Pick<HostNetwork['routes'], 'describeOverlaps'> },
  isKubernetes: boolean,
  isFirstStart = false,
): Promise<void> {
  if (config.allowOverlap) return;
  const [route] = host.routes.describeOverlaps(config.universe, isFirstStart);
  if (route === undefined) return;
  const overlap = `${formatCidr(config.universe)} overlaps this host's route to ${route}`;
  throw new RequestError(
    'ipalloc-overlap',
    isKubernetes
      ? `the pod range ${overlap}. If another network plugin left that route, reboot the node. Otherwise, move that network out of the pod range, or set another IPALLOC_RANGE and restart all pods`
      : `--ipalloc-range ${overlap}. Choose another range (the same on all peers), disable allocation with --ipalloc-range=, or allow the overlap with --ipalloc-allow-overlap`,
  );
}
