/**
 * Enables IPv4 forwarding on a host that offers a route, has accepted one, or uses an exit node.
 * The router enables it again after a reboot, and `weave reset` disables it (see
 * host/removable-resources.ts).
 */

import type { HostDeps } from '../../../host/linux/host-deps.js';
import { isDefaultRoute } from '../../../host/linux/link-state.js';
import type { Env } from '../../../lib/core/env.js';
import type { StoredState } from '../../../lib/core/stored-state.js';
import { findLanLink, type HostSnapshot } from './host-snapshot.js';
import { parseRoutedNetwork } from './parse-routed-network.js';
import type { LanGatewayState } from './state.js';

const IP_FORWARD = 'net/ipv4/ip_forward';
const forwardingKey = (device: string): string => `net/ipv4/conf/${device}/forwarding`;

export interface IpForwardingDeps {
  readonly hostDeps: Pick<HostDeps, 'sysctl' | 'netns'>;
  readonly store: StoredState<LanGatewayState>;
  readonly env: Pick<Env, 'log'>;
}

export function enableForwardingIfNeeded(host: HostSnapshot, deps: IpForwardingDeps): void {
  const { store, env } = deps;
  const { sysctl, netns } = deps.hostDeps;
  const { routes, routeChoices, isExitNode, exitNode } = store.state;
  const isClient = exitNode !== null || Object.values(routeChoices).includes('accept');
  if (routes.length === 0 && !isExitNode && !isClient) return;
  if (sysctl.read(netns.host, IP_FORWARD) === '0') {
    sysctl.writeAll(netns.host, [[IP_FORWARD, '1']]);
    if (sysctl.read(netns.host, IP_FORWARD) !== '1') return;
    store.update({ hasEnabledForwarding: true });
    env.log.info('enabled IPv4 forwarding for routes');
  }
  // Some network managers disable forwarding on individual interfaces.
  const lans = routes.flatMap(
    ({ network }) => findLanLink(host, parseRoutedNetwork(network)) ?? [],
  );
  const uplinks = isExitNode ? host.routes.filter(isDefaultRoute) : [];
  const devices = [
    host.bridge,
    ...lans.map(({ name }) => name),
    ...uplinks.flatMap(({ device }) => device || []),
  ];
  sysctl.writeAll(
    netns.host,
    devices.map((device) => [forwardingKey(device), '1']),
  );
}

/** Returns whether the kernel forwards packets that arrive on the interface. */
export const isForwardingFrom = (
  device: string,
  { sysctl, netns }: IpForwardingDeps['hostDeps'],
): boolean => sysctl.read(netns.host, forwardingKey(device)) === '1';
