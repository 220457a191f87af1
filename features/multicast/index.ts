/**
 * Entry point of the multicast feature, which sends a group's traffic only to the hosts that have
 * listeners for that group. It connects the membership table to the mesh and the data plane:
 *
 *   data plane ── IGMP and MLD reports ──> table <── record store ──> mesh
 *        <─── queries, remote memberships ───┘
 */

import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import type { Env } from '../../lib/core/env.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { cacheResult } from '../../lib/core/promises.ts';
import type { DataPlaneStatus } from '../../lib/core/protocol-status.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import { MulticastTable } from './multicast-table.ts';
import { buildMulticastReport, registerMulticastMetrics } from './status.ts';

/** How long the status report caches workload names. Listing the workloads is slow. */
const NAMES_VALID_MS = 10_000;

interface DataPlane {
  readonly sleeve: SleeveTransport;
  /** Returns null if the data plane does not respond. */
  status(): Promise<DataPlaneStatus | null>;
}

/** Starts the feature. Call it before the mesh starts, so that no subscription is missed. */
export function startMulticast(
  context: FeatureContext,
  { dataPlane }: { dataPlane: DataPlane },
): void {
  const { attachments, env, host, mesh } = context;
  const service = new MulticastService(context, dataPlane.sleeve);
  const nameWorkloads = async () =>
    (await attachments.listWorkloads()).map(({ container, target, mac, portName }) => ({
      name: container?.name ?? target,
      mac,
      portName,
    }));
  const workloadNames = cacheResult(nameWorkloads, NAMES_VALID_MS, env.clock);
  const nicknameOf = (peer: PeerName): string => mesh.topology.peers.get(peer)?.nickname ?? '';
  context.register({
    registerMetrics: registerMulticastMetrics,
    report: async () => {
      const streams = (await dataPlane.status())?.streams ?? [];
      const status = service.table.status();
      const hasSenders = streams.length > 0;
      const hasListeners = status.groups.some(({ listeners }) =>
        listeners.some((listener) => listener.workloads.length > 0),
      );
      const workloads = hasSenders || hasListeners ? await workloadNames() : [];
      const ports = hasSenders ? host.portSecurity.report() : null;
      return { multicast: buildMulticastReport({ status, workloads }, streams, ports, nicknameOf) };
    },
  });
}

class MulticastService {
  readonly table: MulticastTable;
  readonly #env: Env;
  #timer: NodeJS.Timeout | undefined;
  #isStopped = false;

  constructor({ localPeer, mesh, host, env, scope }: FeatureContext, sleeve: SleeveTransport) {
    const { peers } = mesh.topology;
    this.#env = env;
    this.table = new MulticastTable(
      localPeer,
      {
        records: mesh.records,
        hosts: () => peers.keys(),
        uidOf: (peer) => peers.get(peer)?.uid ?? null,
        dataPlane: sleeve,
      },
      env.clock.nowMs(),
    );
    mesh.onPeersChanged(() => this.table.handlePeersChanged());
    sleeve.onSnoopingEvent = (message) =>
      this.#run((nowMs) => this.table.handleMessage(message, nowMs));
    env.scheduler.follow('the multicast subscriptions', () => {
      const reason = host.hasLegacyContainers ? 'legacy-containers' : null;
      this.#run((nowMs) => this.table.setReceiveAllGroups(reason, nowMs));
    });
    scope.add('multicast groups', () => {
      this.#isStopped = true;
      clearTimeout(this.#timer);
    });
  }

  #run(input: (nowMs: number) => void): void {
    input(this.#env.clock.nowMs());
    this.#setTimer();
  }

  #setTimer(): void {
    clearTimeout(this.#timer);
    if (this.#isStopped) return;
    const sleepMs = Math.max(0, this.table.nextTimeoutMs() - this.#env.clock.nowMs());
    const handleTimeout = (): void => this.#run((nowMs) => this.table.handleTimeout(nowMs));
    // Defer with setImmediate so that, after a process stall, queued reports are handled before the
    // timeout.
    this.#timer = setTimeout(() => setImmediate(handleTimeout), Math.ceil(sleepMs));
  }
}
