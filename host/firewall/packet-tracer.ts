/** Injects packets into the firewall and collects the kernel's trace events for them. */
import type { NftTraceEvent } from '../../lib/core/nftables-types.js';
import { injectIngressFrame, sendRawIpPacket } from '../../lib/sys/ethernet/inject-packet.js';
import { NftablesTraceReader } from '../../lib/sys/netlink/nftables-trace-reader.js';
import type { FirewallPacketTracer } from '../linux/host-deps.js';
import { runInsideNetns } from '../linux/run-inside-netns.js';

/**
 * How long to wait for more trace events. They normally arrive immediately, but a busy kernel may
 * defer packet processing.
 */
const WAIT_MS = 50;
const MAX_WAITS = 6;

export const kernelPacketTracer: FirewallPacketTracer = {
  async trace(netns, { bytes, device, egress }, isOver): Promise<readonly NftTraceEvent[]> {
    const trace = runInsideNetns(netns, () => new NftablesTraceReader());
    try {
      runInsideNetns(netns, () => {
        if (device === null) sendRawIpPacket(bytes, egress);
        else injectIngressFrame(device, bytes);
      });
      const steps = trace.read();
      for (let waits = 0; waits < MAX_WAITS && !isOver(steps); waits++) {
        await trace.wait(WAIT_MS);
        steps.push(...trace.read());
      }
      return steps;
    } finally {
      trace.close();
    }
  },
};
