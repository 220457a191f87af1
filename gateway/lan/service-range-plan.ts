/**
 * Decides whether a host outside a Kubernetes cluster installs a route to each of the cluster's
 * Service ranges (the ranges from which cluster IPs are allocated).
 */

import { errorText } from '../../core/errors.js';
import { type Cidr, cidrsOverlap, formatCidr } from '../../core/ip.js';
import { createWarning, type Fix, fixByRunning, type Problem } from '../../core/problem.js';
import type { SelectedServices } from '../cluster-services/service-directory.js';
import { parseRoutedNetwork } from './parse-routed-network.js';
import { decideRoute } from './route-consent.js';
import type { LanGatewayState } from './state.js';

export interface ServiceRangeStatus {
  /** The range to route to the bridge, or null if this host does not use it. */
  readonly installedRange: Cidr | null;
  /** A description of the Service range's state, shown by `weave status`. */
  readonly text: string;
  /** A health warning, or null if the range is in use or was declined. */
  readonly warning: Problem | null;
}

export interface ServiceRangeHost {
  /** The networks to which this host already has a route. */
  readonly networks: readonly Cidr[];
  readonly choices: LanGatewayState['routeChoices'];
  readonly hasOverlayAddress: boolean;
}

/** Returns the ranges to route to the bridge, a status line for each range, and the warnings. */
export function planServiceRanges(
  services: SelectedServices | null,
  isSynced: boolean,
  host: ServiceRangeHost,
): { ranges: Cidr[]; summary: string[]; warnings: Problem[] } {
  const statuses = (services?.ranges ?? []).map((range) => planServiceRange(range, host));
  const ranges = statuses.flatMap(({ installedRange }) => installedRange ?? []);
  const warnings = statuses.flatMap(({ warning }) => warning ?? []);
  if (isSynced && services?.ports === null)
    warnings.push(...ranges.map(formatCidr).map(describeUnknownServices));
  return { ranges, summary: statuses.map(({ text }) => text), warnings };
}

const describeUnknownServices = (range: string): Problem =>
  createWarning(
    'services-unknown',
    `Services/${range}`,
    `the Kubernetes Services in ${range} may be unreachable, because no node has sent the list of Services since this router started`,
    `if the cluster no longer exists, run 'weave route decline ${range}'`,
  );

export function planServiceRange(range: string, host: ServiceRangeHost): ServiceRangeStatus {
  const refuse = (reason: string, fix?: Fix | string): ServiceRangeStatus => ({
    installedRange: null,
    text: `${range} (Kubernetes Services) is not installed`,
    warning: createWarning(
      'services-unreachable',
      `Services/${range}`,
      `the Kubernetes Services in ${range} are unreachable from this host: ${reason}`,
      fix,
    ),
  });
  let network: Cidr;
  try {
    network = parseRoutedNetwork(range);
  } catch (error) {
    return refuse(errorText(error));
  }
  const consent = decideRoute(host.choices, network);
  if (consent === 'declined') {
    const text = `${range} (Kubernetes Services) was declined on this host`;
    return { installedRange: null, text, warning: null };
  }
  // Ignore default routes, including the pair 0.0.0.0/1 and 128.0.0.0/1 that VPN clients use.
  const conflict = host.networks.find(
    (cidr) => cidr.prefixLength > 1 && cidrsOverlap(cidr, network),
  );
  if (conflict !== undefined) {
    return refuse(
      `the range overlaps ${formatCidr(conflict)}, which this host already uses`,
      `to silence this warning, run 'weave route decline ${range}'`,
    );
  }
  if (consent === 'public') {
    return refuse('the range is public', `to use it, run 'weave route accept ${range}'`);
  }
  if (!host.hasOverlayAddress)
    return refuse('this host has no overlay address', fixByRunning('weave expose --closed'));
  const text = `${range} (Kubernetes Services) is translated to pod addresses`;
  return { installedRange: network, text, warning: null };
}
