/** Watches the bridge ports that Weave Net did not create, which lead to VMs or to a LAN. */

import type { HostContext } from '../../host/context.js';
import { BRIDGE_LOOP_PROBE } from '../../host/firewall/port-security-rules.js';
import { ByteWriter } from '../../lib/core/bytes.js';
import { parseMac } from '../../lib/core/mac.js';
import { sendFrame } from '../../lib/sys/ethernet/packet-socket.js';

/**
 * Receives the list of bridge ports on which a loop was detected, and publishes it to the other
 * hosts. It is called once a second.
 */
export interface BridgeLoopListener {
  publish(loopedPorts: readonly string[]): void;
}

const TICK_MS = 1000;
/** The state of a bridge without external ports, and so without looped ones. */
const NO_PORTS = ' ';
/**
 * The interval between loop detection probes when the bridge has VMs but no physical network
 * attached. It is long because each probe is flooded to every host, and VMs rarely cause loops.
 */
const VM_PROBE_INTERVAL_MS = 60_000;
/** The IEEE 802 "local experimental 2" EtherType. */
const ETHER_TYPE = 0x88b6;
const MIN_PAYLOAD_BYTES = 46;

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
  scheduler.every(TICK_MS, 'loops', () => {
    const { externalPorts, hasPhysicalNetworks, mac } = host.portSecurity.bridge;
    if (externalPorts.length === 0 && known === NO_PORTS) return;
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
