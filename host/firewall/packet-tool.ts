/** Injects packets into the firewall and collects the kernel's trace events for them. */
import type { TraceStep } from '../../core/nftables.js';
import { injectIngressFrame, sendPacket } from '../../sys/ethernet/inject-packet.js';
import { PacketTrace } from '../../sys/netlink/packet-trace.js';
import type { PacketTool } from '../linux/host-modules.js';
import { insideNetns } from '../linux/inside-netns.js';

/**
 * How long to wait for more trace events. They normally arrive immediately, but a busy kernel may
 * defer packet processing.
 */
const WAIT_MS = 50;
const MAX_WAITS = 6;

export const packetTool: PacketTool = {
  async trace(netns, { bytes, device }, isOver): Promise<readonly TraceStep[]> {
    const trace = insideNetns(netns, () => new PacketTrace());
    try {
      insideNetns(netns, () => {
        if (device === null) sendPacket(bytes);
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
