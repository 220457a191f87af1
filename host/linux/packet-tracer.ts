/** Injects packets into the firewall and collects the kernel's trace events for them. */
import type { NftTraceEvent } from '../../lib/core/nftables-types.js';
import { injectIngressFrame, sendRawIpPacket } from '../../lib/sys/ethernet/inject-packet.js';
import { NftablesTraceReader } from '../../lib/sys/netlink/nftables-trace-reader.js';
import { type NetnsHandle, runInsideNetns } from './netns-manager.js';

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

export const kernelPacketTracer = {
  /**
   * Injects a packet, and returns the trace events of all packets traced in the meantime.
   * @param isComplete Returns whether enough events have been collected.
   * @throws {SysError} If the packet cannot be injected.
   */
  async trace(
    netns: NetnsHandle,
    { bytes, device, egress }: InjectedPacket,
    isComplete: (steps: readonly NftTraceEvent[]) => boolean,
  ): Promise<readonly NftTraceEvent[]> {
    const trace = runInsideNetns(netns, () => new NftablesTraceReader());
    try {
      runInsideNetns(netns, () => {
        if (device === null) sendRawIpPacket(bytes, egress);
        else injectIngressFrame(device, bytes);
      });
      const steps = trace.read();
      for (let waits = 0; waits < MAX_TRACE_WAITS && !isComplete(steps); waits++) {
        await trace.wait(TRACE_WAIT_MS);
        steps.push(...trace.read());
      }
      return steps;
    } finally {
      trace.close();
    }
  },
};
