/** Injects packets into the firewall and collects the kernel's trace events for them. */
import { setImmediate } from 'node:timers/promises';
import type { NftTraceEvent } from '../../lib/core/nftables-types.ts';
import type { BpfProgram } from '../../lib/sys/bpf/bpf.ts';
import { loadIngressInjector, sendRawIpPacket } from '../../lib/sys/ethernet/inject-packet.ts';
import { NftablesTraceReader } from '../../lib/sys/netlink/nftables-trace-reader.ts';
import { type NetnsHandle, runInsideNetns } from './netns-manager.ts';

/**
 * How long to wait for more trace events. They normally arrive immediately, but a busy kernel may
 * defer packet processing.
 */
const TRACE_WAIT_MS = 50;
const MAX_TRACE_WAITS = 6;

/**
 * An Ethernet frame to be received on `device`, or an IP packet to be sent from this host if
 * `device` is null. `egress` is the interface through which to send it.
 */
interface InjectedPacket {
  readonly bytes: Uint8Array;
  readonly device: string | null;
  readonly egress?: string | undefined;
}

/** Traces packets one after the other, with the same socket and eBPF programs until disposed. */
export class PacketTracer {
  readonly #netns: NetnsHandle;
  readonly #reader: NftablesTraceReader;
  readonly #injectorsByDevice = new Map<string, BpfProgram>();

  /** @throws {SysError} If the socket cannot be opened. */
  constructor(netns: NetnsHandle) {
    this.#netns = netns;
    this.#reader = runInsideNetns(netns, () => new NftablesTraceReader());
  }

  /**
   * Injects a packet, and returns the trace events of all packets traced in the meantime.
   * @param isComplete Returns whether enough events have been collected.
   * @throws {SysError} If the packet cannot be injected.
   */
  async trace(
    { bytes, device, egress }: InjectedPacket,
    isComplete: (steps: readonly NftTraceEvent[]) => boolean,
  ): Promise<readonly NftTraceEvent[]> {
    // Hundreds of probes in a row would otherwise block the event loop for a second.
    await setImmediate();
    const reader = this.#reader;
    // Discard the events of earlier packets.
    reader.read();
    runInsideNetns(this.#netns, () => {
      if (device === null) sendRawIpPacket(bytes, egress);
      else this.#injectorsByDevice.getOrInsertComputed(device, loadIngressInjector).testRun(bytes);
    });
    const steps = reader.read();
    for (let waits = 0; waits < MAX_TRACE_WAITS && !isComplete(steps); waits++) {
      await reader.wait(TRACE_WAIT_MS);
      steps.push(...reader.read());
    }
    return steps;
  }

  [Symbol.dispose](): void {
    for (const injector of this.#injectorsByDevice.values()) injector.close();
    this.#reader.close();
  }
}
