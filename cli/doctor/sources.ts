/**
 * Everything that `weave doctor` looks at. A source that can't look throws: the checks that ask it
 * then say so, instead of finding nothing.
 */

import { PacketFilterEndpoints, type PacketQuestion } from '../../api/packet-filter.js';
import { WorkloadEndpoints } from '../../api/workloads.js';
import type { CommandContext } from '../command-interface.js';

function once<T>(look: () => Promise<T>): () => Promise<T> {
  let result: Promise<T> | null = null;
  return () => {
    result ??= look();
    return result;
  };
}

export function sourcesOf({ host, router }: CommandContext) {
  return {
    ...host.examine,
    /** null: no router runs. */
    report: once(async () => ((await router.isRunning()) ? await router.report() : null)),
    /** null: ready. */
    notReady: once(() => router.notReady()),
    allocator: async () => (await router.call(WorkloadEndpoints.ipamCheck, {})).findings,
    attachments: async () => (await router.call(WorkloadEndpoints.attachments, {})).attachments,
    askPacketFilter: async (packets: readonly PacketQuestion[]) =>
      (await router.call(PacketFilterEndpoints.probe, { packets })).verdicts,
    /** @throws {CommandFailure} if the name server does not answer. */
    askName: async (name: string) => host.lookUp(name, await router.dnsAddressAndPort()),
    /** null: the name has no IPv4 address. */
    resolve: (name: string) => host.resolve(name),
    callPeer: (peer: string) => host.callPeer(peer),
    /** What routers have left on this host, `KIND: NAME` each. */
    leftovers: () => host.findLeftovers(),
  };
}

export type Sources = ReturnType<typeof sourcesOf>;
