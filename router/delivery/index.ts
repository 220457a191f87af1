/** Runs the delivery check: connects `DeliveryChecker` to the mesh, the bridge and a timer. */

import type { HostContext } from '../../host/context.ts';
import { DEFAULT_TAP_NAME, readLink, VXLAN_DEVICE_NAME } from '../../host/index.ts';
import { DEFAULT_BRIDGE_NAME } from '../../lib/api/host-resource-names.ts';
import { singleFlight, waitAtMost } from '../../lib/core/io/waiting.ts';
import { parseMac } from '../../lib/core/mac.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { Mesh } from '../../mesh/mesh.ts';
import type { RouterContext } from '../context.ts';
import type { DataPlaneFeature } from '../data-plane/index.ts';
import { DeliveryChecker, MAX_CHECK_MS } from './delivery-checker.ts';
import type { Bridge } from './probe-exchange.ts';
import { ProbeSockets } from './probe-sockets.ts';

/**
 * The sets of probes: ARP with one TCP flow, or with seven. VXLAN and lanes spread the flows over
 * several UDP ports, of which only some may fail.
 */
const PROBES = { oneFlow: 0b11, allFlows: 0xff };

export interface DeliveryCheck {
  /** Checks other hosts now, and resolves to those that remain unchecked. */
  check(): Promise<PeerName[]>;
  /** Returns whether delivery to a host is failing, or was confirmed on its path since then. */
  isChecked(peer: PeerName, sinceMs: number): boolean;
}

/** Registers the gossip channel, so the mesh must not have started yet. */
export function startDeliveryCheck(
  context: RouterContext & HostContext,
  mesh: Mesh,
  dataPlane: DataPlaneFeature,
): DeliveryCheck {
  const { env, hostDeps, localPeer, scope } = context;
  const { clock, log } = env;
  let open: { readonly index: number; readonly sockets: ProbeSockets } | null = null;
  let timer: NodeJS.Timeout | undefined;
  let isStopped = false;
  let onIdle = (): void => {};

  const opening = env.health.watchOperation((reason) =>
    OPERATION_FAILED.create('router/delivery check', `cannot check delivery: ${reason}`),
  );
  const openBridge = (): Bridge | null => {
    // A missing bridge has its own problem, and is recreated with a new index.
    const link = readLink(hostDeps.netns.host, DEFAULT_BRIDGE_NAME);
    if (link === null) return null;
    if (open?.index !== link.index) {
      open?.sockets.close();
      // If the next line throws, the closed sockets must not be used.
      open = null;
      const sockets = new ProbeSockets(link.name, [DEFAULT_TAP_NAME, VXLAN_DEVICE_NAME]);
      open = { index: link.index, sockets };
    }
    return { mac: parseMac(link.mac), mtu: link.mtu };
  };

  const checker = new DeliveryChecker({
    random: env.random,
    wanted: () =>
      dataPlane.kernelForwarding.transport === null && dataPlane.lanes.length === 0
        ? PROBES.oneFlow
        : PROBES.allFlows,
    // Weave Net 2 publishes no records.
    canCheck: (peer) => mesh.nextHops.has(peer) && mesh.records.publishesRecords(peer),
    openBridge: () => opening.attempt(openBridge) ?? null,
    listen: (ids, watchesPort) =>
      open && opening.attempt(() => open?.sockets.listen(ids, watchesPort)),
    receive: () => open?.sockets.receive() ?? [],
    sendFrame: (frame) => open?.sockets.send(frame),
    sendMessage: (peer, payload) => sender.unicast(peer, payload),
    pathTo: (peer) => mesh.pathTo(peer),
    testPath: (peer) => mesh.probeLink(peer, clock.nowMs()),
    suspendPath: (peer, durationMs) => mesh.suspendPath(peer, durationMs, clock.nowMs()),
    onChange: (peer, failure) => {
      const fields = { peer: formatPeerName(peer), ...failure };
      if (failure === null) log.info('delivery check passes again', fields);
      else log.warn('delivery check failed', fields);
    },
  });
  const run = (handle: (nowMs: number) => void): void => {
    if (isStopped) return;
    handle(clock.nowMs());
    if (!checker.isBusy) onIdle();
    clearTimeout(timer);
    const delayMs = Math.ceil(checker.nextTimeoutMs() - clock.nowMs());
    if (delayMs === Infinity) return;
    timer = setTimeout(() => run((nowMs) => checker.handleTimeout(nowMs)), Math.max(delayMs, 0));
  };
  const sender = mesh.registerChannel({
    name: 'delivery',
    onGossipUnicast: (payload, peer) => run((nowMs) => checker.handleMessage(peer, payload, nowMs)),
  });
  mesh.onTraffic = (peer, frames) => run((nowMs) => checker.handleTraffic(peer, frames, nowMs));
  scope.add('delivery check', () => {
    isStopped = true;
    clearTimeout(timer);
    open?.sockets.close();
  });

  const listPeers = (): PeerName[] =>
    [...mesh.nextHops.keys()].filter((peer) => peer !== localPeer);
  context.register({
    report: () => ({
      deliveryFailures: listPeers().flatMap((peer) => {
        const failure = checker.failureOf(peer);
        return failure === null ? [] : { peer: formatPeerName(peer), ...failure };
      }),
    }),
  });
  // No frame says which host should have answered, so all of them take turns.
  mesh.onUnanswered = () => run((nowMs) => checker.checkNow(listPeers(), nowMs));
  const check = singleFlight(async () => {
    const startedMs = clock.nowMs();
    const idle = new Promise<void>((resolve) => {
      onIdle = resolve;
    });
    run((nowMs) => checker.checkNow(listPeers(), nowMs));
    await waitAtMost(idle, MAX_CHECK_MS);
    return listPeers().filter((peer) => !checker.isChecked(peer, startedMs));
  });
  return { check, isChecked: (peer, sinceMs) => checker.isChecked(peer, sinceMs) };
}
