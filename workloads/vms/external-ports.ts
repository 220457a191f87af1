/** Watches the bridge ports that Weave Net did not create, which lead to VMs or to a LAN. */

import { Frame, parseFrame } from '../../fastdp/packet/frame.js';
import { buildIcmpTooBig, MAX_ICMP_ERROR_FRAME_BYTES } from '../../fastdp/packet/icmp-too-big.js';
import type { HostContext } from '../../host/context.js';
import { BRIDGE_LOOP_PROBE } from '../../host/firewall/port-security-rules.js';
import { isVmBridgePort } from '../../host/linux/interface-names.js';
import { OVERSIZED_NFLOG_GROUP } from '../../lib/api/host-resource-names.js';
import { ByteWriter } from '../../lib/core/bytes.js';
import { errorText } from '../../lib/core/errors.js';
import { parseMac } from '../../lib/core/mac.js';
import { sendFrame } from '../../lib/sys/ethernet/packet-socket.js';
import { NflogReader } from '../../lib/sys/netlink/nflog-reader.js';

const LOOP_TICK_MS = 1000;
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
const OVERSIZED_POLL_MS = 500;
/** Maximum number of ICMP errors per poll. Sending one blocks the router for about 15 ms. */
const MAX_ICMP_ERRORS = 4;
const MAX_PACKET_BYTES = 1500;
/** Maximum number of reads per `receive` call, so that a flood cannot block the caller. */
const MAX_READS = 256;

/**
 * Receives the list of bridge ports on which a loop was detected, and publishes it to the other
 * hosts. It is called once a second.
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
  scheduler.every(LOOP_TICK_MS, 'loops', () => {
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
  env.scheduler.every(OVERSIZED_POLL_MS, 'path MTU discovery for VMs', () => {
    const { externalPorts, mtu } = host.portSecurity.bridge;
    if (externalPorts.length === 0) return;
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

interface PortFrame {
  /** The interface index of the ingress port, which may belong to any bridge on this host. */
  readonly portIndex: number;
  readonly frame: Uint8Array;
}

/**
 * Receives frames, such as DHCP requests, together with the bridge port on which they arrived. A
 * sender can forge every byte of a frame, but not its port. A packet socket on the bridge does not
 * report the port, so nftables rules in port-security-rules.ts pass the frames on through NFLOG.
 */
export class PortFrameReader {
  readonly #nflogGroup: number;
  #reader: NflogReader | null = null;
  /** The error from the last attempt to receive frames, or null if the attempt succeeded. */
  error: string | null = null;

  /** @param group The NFLOG group to read. */
  constructor(group: number) {
    this.#nflogGroup = group;
  }

  /**
   * Returns the frames received since the last call. After an error, the next call reopens the
   * socket. During an upgrade, for example, the previous router may still hold the NFLOG group.
   */
  receive(): PortFrame[] {
    const frames: PortFrame[] = [];
    try {
      this.#reader ??= new NflogReader(this.#nflogGroup, MAX_PACKET_BYTES);
      for (let reads = 0; reads < MAX_READS; reads++) {
        const packets = this.#reader.readPackets();
        if (packets === null) break;
        if (packets === 'lost') continue;
        for (const { ingress, payload } of packets) {
          if (ingress === undefined) continue;
          const frame = Buffer.concat([ingress.linkHeader, payload]);
          frames.push({ portIndex: ingress.interfaceIndex, frame });
        }
      }
      this.error = null;
    } catch (error) {
      this.close();
      this.error = errorText(error);
    }
    return frames;
  }

  close(): void {
    this.#reader?.close();
    this.#reader = null;
  }
}
