/** X */
import { Frame, parseFrame } from '../../fastdp/packet/frame.js';
import { buildIcmpTooBig, MAX_ICMP_ERROR_FRAME_BYTES } from '../../fastdp/packet/icmp-too-big.js';
import type { HostContext } from '../../host/context.js';
import { isVmBridgePort } from '../../host/linux/interface-names.js';
import { OVERSIZED_NFLOG_GROUP } from '../../lib/api/host-resource-names.js';
import { sendFrame } from '../../lib/sys/ethernet/packet-socket.js';
import { PortFrameReader } from './port-frame-reader.js';

const POLL_MS = 500;
/** Maximum number of errors per poll. Sending one blocks the router for about 15 ms. */
const MAX_ERRORS = 4;

/**
 * Tells VMs the bridge's MTU through path MTU discovery. Some DHCP clients, such as
 * systemd-networkd, ignore the MTU option, and a bridge drops oversized frames without an error.
 *
 * The error is sent even if the packet lacks the DF bit, because a bridge does not fragment either.
 * TCP needs none of this, because its MSS is clamped.
 */
export function answerOversizedPackets({ env, host, hostDeps, scope }: HostContext): void {
  const reader = new PortFrameReader(OVERSIZED_NFLOG_GROUP);
  const error = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
  env.scheduler.every(POLL_MS, 'path MTU discovery for VMs', () => {
    const { externalPorts, mtu } = host.portSecurity.bridge;
    if (externalPorts.length === 0) return;
    let sent = 0;
    for (const { portIndex, frame } of reader.receive()) {
      const bytes = buildIcmpTooBig(error, parseFrame(new Frame(), frame, 0, frame.length), mtu);
      const link = bytes === 0 ? null : hostDeps.ip.link(hostDeps.netns.host, portIndex);
      if (link === null || !link.carrier || !isVmBridgePort(link)) continue;
      sendFrame(link.name, error.subarray(0, bytes));
      if (++sent === MAX_ERRORS) return;
    }
  });
  scope.add('path MTU discovery for VMs', () => reader.close());
}
