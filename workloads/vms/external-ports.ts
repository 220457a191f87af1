/** Watches the bridge ports that Weave Net did not create, which lead to VMs or to a LAN. */

import { Frame, parseFrame } from '../../fastdp/packet/frame.ts';
import { buildIcmpTooBig, MAX_ICMP_ERROR_FRAME_BYTES } from '../../fastdp/packet/icmp-errors.ts';
import type { HostContext } from '../../host/context.ts';
import { BRIDGE_LOOP_PROBE } from '../../host/firewall/port-security-rules.ts';
import { isVmBridgePort } from '../../host/linux/interface-names.ts';
import { OVERSIZED_NFLOG_GROUP } from '../../lib/api/host-resource-names.ts';
import { ByteWriter } from '../../lib/core/bytes.ts';
import { parseMac } from '../../lib/core/mac.ts';
import { sendFrame } from '../../lib/sys/ethernet/packet-socket.ts';
import { PortFrameReader } from './port-frame-reader.ts';

const LOOP_TICK_MS = 1000;
/**
 * The interval between loop detection probes when the bridge has VMs but no physical network
 * attached. It is long because each probe is flooded to every host, and VMs rarely cause loops.
 */
const VM_PROBE_INTERVAL_MS = 60_000;
/** The IEEE 802 "local experimental 2" EtherType. */
const ETHER_TYPE = 0x88b6;
const MIN_PAYLOAD_BYTES = 46;
const OVERSIZED_POLL_MS = 500;
/** Maximum number of ICMP errors per poll. Sending one blocks the router for about 15 ms. */
const MAX_ICMP_ERRORS = 4;

export const hasExternalPorts = (host: HostContext['host']): boolean =>
  host.portSecurity.bridge.externalPorts.length > 0;

/**
 * Receives the list of bridge ports on which a loop was detected, and publishes it to the other
 * hosts. It is called once a second while the bridge has external ports.
 */
export interface BridgeLoopListener {
  publish(loopedPorts: readonly string[]): void;
}

/**
 * Detects bridge loops, which occur when two hosts attach the same LAN to their bridges. Ethernet
 * frames have no TTL, so they would circulate forever.
 *
 * This host periodically sends a multicast probe frame into the overlay. If the probe returns
 * through one of the host's own bridge ports, nftables drops the probe and rate-limits that port.
 */
export function watchForBridgeLoops(
  { config, host, env }: HostContext,
  listener: BridgeLoopListener,
): void {
  const { clock, scheduler } = env;
  let known = '';
  let nextMs = 0;
  const isNeeded = () => hasExternalPorts(host);
  scheduler.follow('the looped ports', () => {
    if (isNeeded()) return;
    known = '';
    listener.publish([]);
  });
  scheduler.everyWhile(isNeeded, LOOP_TICK_MS, 'loops', () => {
    const { externalPorts, hasPhysicalNetworks, mac } = host.portSecurity.bridge;
    const looped = externalPorts.length === 0 ? [] : host.portSecurity.loopedPorts();
    listener.publish(looped);
    const state = `${externalPorts} ${looped}`;
    // If the bridge ports have changed, send a loop detection probe on the next tick. It is not
    // sent immediately, because the nftables rules for a new port may not be installed yet.
    if (state !== known) nextMs = 0;
    const isDue = state === known && externalPorts.length > 0 && clock.nowMs() >= nextMs;
    known = state;
    if (!isDue) return;
    nextMs =
      clock.nowMs() +
      (hasPhysicalNetworks || looped.length > 0 ? BRIDGE_LOOP_PROBE.everyMs : VM_PROBE_INTERVAL_MS);
    const head = new ByteWriter().u48be(parseMac(BRIDGE_LOOP_PROBE.to)).u48be(parseMac(mac));
    sendFrame(
      config.bridge,
      head.u16be(ETHER_TYPE).bytes(new Uint8Array(MIN_PAYLOAD_BYTES)).finish(),
    );
  });
}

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
  const isNeeded = () => hasExternalPorts(host);
  env.scheduler.everyWhile(isNeeded, OVERSIZED_POLL_MS, 'path MTU discovery for VMs', () => {
    const { mtu } = host.portSecurity.bridge;
    let sent = 0;
    for (const { portIndex, frame } of reader.receive()) {
      const bytes = buildIcmpTooBig(error, parseFrame(new Frame(), frame, 0, frame.length), mtu);
      const link = bytes === 0 ? null : hostDeps.ip.link(hostDeps.netns.host, portIndex);
      if (link === null || !link.carrier || !isVmBridgePort(link)) continue;
      sendFrame(link.name, error.subarray(0, bytes));
      if (++sent === MAX_ICMP_ERRORS) return;
    }
  });
  scope.add('path MTU discovery for VMs', () => reader.close());
}
