/**
 * Manages the VXLAN device and its eBPF programs and maps. They outlive the router process, so
 * frames keep flowing during a restart, and the next router adopts the existing maps. All
 * operations use the calling thread's network namespace.
 */

import { isDeepStrictEqual } from 'node:util';
import { errorText, WeaveError } from '../../../lib/core/errors.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { BpfMap, type BpfMapSpec, BpfProgram, openProgramMaps } from '../../../lib/sys/bpf/bpf.ts';
import { Errno, libc, sysError } from '../../../lib/sys/libc.ts';
import { hasErrno } from '../../../lib/sys/netlink/netlink.ts';
import {
  ignoreMissingLink,
  type NetlinkLink,
  RouteNetlink,
  withRouteNetlink,
} from '../../../lib/sys/netlink/rtnetlink.ts';
import type { TcDirection } from '../../../lib/sys/netlink/tcx.ts';
import {
  attachProgram,
  detachProgram,
  listAttachedPrograms,
} from '../../../lib/sys/netlink/traffic-control.ts';
import {
  ALLOWED_SENDERS_MAP_LAYOUT,
  HEARTBEATS_MAP_LAYOUT,
  KERNEL_DROP_REASONS,
  MAP_LAYOUT_VERSION,
  ROUTES_MAP_LAYOUT,
  SENDER_CACHE_MAP_LAYOUT,
  SHORT_PEER_ID_COUNT,
  TRAFFIC_MAP_LAYOUT,
} from '../bpf-map-layout.ts';
import { MAC_ADDRESS_MAP_SPEC } from './bpf-mac-address-map.ts';
import {
  buildEgressProgram,
  buildIngressProgram,
  buildTapToBridgeBpfProgram,
  buildTunnelSourceIpFeatureProbe,
  type FastPathMapFds,
} from './bpf-programs.ts';
import { disableFaultyChecksumOffload } from './faulty-checksum-offload.ts';

const MAX_PAIRS = 16_384;
/**
 * The maximum MTU of a VXLAN device. It deliberately exceeds any path MTU, so that the eBPF
 * programs decide what fits. The bridge would silently drop frames larger than the port's MTU.
 */
export const VXLAN_MTU = 65_450;

const array = (valueBytes: number, maxEntries: number): BpfMapSpec => ({
  type: 'array',
  keyBytes: 4,
  valueBytes,
  maxEntries,
});
const hash = ({ keyBytes, valueBytes }: { keyBytes: number; valueBytes: number }): BpfMapSpec => ({
  type: 'hash',
  keyBytes,
  valueBytes,
  maxEntries: MAX_PAIRS,
});
const SHAPES: Readonly<Record<keyof FastPathMapFds, BpfMapSpec>> = {
  addresses: MAC_ADDRESS_MAP_SPEC,
  routes: array(ROUTES_MAP_LAYOUT.valueBytes, SHORT_PEER_ID_COUNT),
  senders: array(SENDER_CACHE_MAP_LAYOUT.valueBytes, SHORT_PEER_ID_COUNT),
  pairs: hash(ALLOWED_SENDERS_MAP_LAYOUT),
  heartbeats: hash(HEARTBEATS_MAP_LAYOUT),
  traffic: array(TRAFFIC_MAP_LAYOUT.valueBytes, SHORT_PEER_ID_COUNT),
  refused: array(8, KERNEL_DROP_REASONS.length),
};
const NAMES = Object.keys(SHAPES) as (keyof FastPathMapFds)[];

/** Name of the eBPF program attached to the TAP device. */
const INJECT = 'weave_inject';

type AttachPoint = readonly [name: string, device: number, direction: TcDirection];

export type FastPathBpfMaps = Readonly<Record<keyof FastPathMapFds, BpfMap>>;

export interface VxlanDeviceOptions {
  readonly name: string;
  /** The VXLAN UDP port, which must be the same on all peers. */
  readonly udpPort: number;
  readonly tapName: string;
  /**
   * Whether to reuse the eBPF maps left by the previous router process. Reusing them lets the
   * kernel keep forwarding during a restart.
   */
  readonly mayReuseMaps: boolean;
}

export class VxlanDevice {
  readonly interfaceIndex: number;
  readonly maps: FastPathBpfMaps;
  /**
   * Whether the eBPF maps were reused from the previous router process instead of being newly
   * created.
   */
  readonly hasReusedMaps: boolean;
  readonly #options: VxlanDeviceOptions;
  #tapIndex = 0;
  /**
   * The device and direction to which each eBPF program should be attached. `repair` compares this
   * list with the actual state.
   */
  #attachPoints: readonly AttachPoint[] = [];

  private constructor(
    options: VxlanDeviceOptions,
    index: number,
    maps: FastPathBpfMaps,
    adopted: boolean,
  ) {
    this.#options = options;
    this.interfaceIndex = index;
    this.maps = maps;
    this.hasReusedMaps = adopted;
  }

  /**
   * Creates or adopts the VXLAN device, attaches the programs and brings the device up. Does not
   * add it to a bridge.
   * @throws {WeaveError} If a kernel operation fails. A newly created device is then deleted.
   */
  static open(options: VxlanDeviceOptions, log: Logger): VxlanDevice {
    using netlink = new RouteNetlink();
    let createdLink: NetlinkLink | null = null;
    try {
      const present = netlink.findLink(options.name);
      const isReusable = present?.kind === 'vxlan' && present.vxlanPort === options.udpPort;
      const inherited = isReusable && options.mayReuseMaps ? inheritMaps(present.index, log) : null;
      let link = inherited === null ? null : present;
      // If a VXLAN device exists but its eBPF maps cannot be reused, delete the device and create
      // it again. Its old programs would otherwise run before the new programs, and detaching them
      // requires extra privileges.
      if (present !== null && link === null) netlink.deleteLink(present.index);
      if (link === null) {
        removeLegacyDevice(netlink, options.udpPort, log);
        netlink.addVxlan({ name: options.name, port: options.udpPort, mtu: VXLAN_MTU });
        link = netlink.link(options.name);
        createdLink = link;
      }
      if (link.mtu !== VXLAN_MTU) netlink.setMtu(link.index, VXLAN_MTU);
      disableFaultyChecksumOffload(netlink, options, log);
      const maps = inherited ?? createMaps();
      const device = new VxlanDevice(options, link.index, maps, inherited !== null);
      device.bindTap();
      netlink.setUp(link.index);
      return device;
    } catch (error) {
      const explained = explainPortConflict(error, netlink, options);
      if (createdLink !== null) netlink.deleteLink(createdLink.index);
      throw explained;
    }
  }

  /**
   * Attaches the programs for the current TAP device. Call this again if the TAP device is
   * recreated.
   */
  bindTap(): void {
    const { tapName } = this.#options;
    const tap = libc.ifNameToIndex(tapName);
    if (tap === 0) throw sysError('if_nametoindex', tapName, Errno.ENODEV);
    if (tap === this.#tapIndex) return;
    const fds = Object.fromEntries(
      NAMES.map((name) => [name, this.maps[name].fd]),
    ) as FastPathMapFds;
    const attachPoints: AttachPoint[] = [];
    const attach = (device: number, direction: TcDirection, name: string, code: Uint8Array) => {
      using program = BpfProgram.load(name, code);
      attachProgram(device, direction, program);
      attachPoints.push([name, device, direction]);
    };
    attach(this.interfaceIndex, 'out', 'weave_out', buildEgressProgram(fds, tap));
    attach(this.interfaceIndex, 'in', 'weave_in', buildIngressProgram(fds, tap));
    attach(tap, 'in', INJECT, buildTapToBridgeBpfProgram(this.interfaceIndex));
    this.#tapIndex = tap;
    this.#attachPoints = attachPoints;
  }

  /**
   * Reattaches the eBPF programs and restores the VXLAN device's MTU if other software has changed
   * either. Without the programs, workload traffic stops even though peer connections stay up.
   *
   * Returns a description of the problem, or null if nothing was wrong. Also returns null if a
   * device is missing, which is handled elsewhere.
   * @throws {SysError}
   */
  repair(): string | null {
    return ignoreMissingLink(() => this.#repair());
  }

  #repair(): string | null {
    const isAttached = ([name, device, direction]: AttachPoint): boolean =>
      listAttachedPrograms(device, direction).some((program) => program.name === name);
    if (!this.#attachPoints.every(isAttached)) {
      this.#tapIndex = 0;
      this.bindTap();
      return 'the eBPF programs of the kernel fast path were detached';
    }
    return withRouteNetlink((netlink) => {
      const { mtu } = netlink.link(this.#options.name);
      if (mtu === VXLAN_MTU) return null;
      netlink.setMtu(this.interfaceIndex, VXLAN_MTU);
      return `the MTU of the VXLAN device was changed to ${mtu}`;
    });
  }

  /** Closes the map descriptors. The kernel keeps forwarding frames. */
  close(): void {
    for (const name of NAMES) this.maps[name].close();
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/**
 * Deletes the VXLAN device, which disables the kernel fast path. Also detaches the eBPF program
 * from the persistent TAP device. That program would otherwise keep redirecting every frame to the
 * deleted VXLAN device.
 */
export function removeVxlanDevice(name: string, tapName: string): void {
  withRouteNetlink((netlink) => {
    const link = netlink.findLink(name);
    if (link !== null) netlink.deleteLink(link.index);
    const tap = libc.ifNameToIndex(tapName);
    if (tap !== 0) detachProgram(tap, 'in', INJECT);
  });
}

/**
 * Returns true if the kernel supports setting the tunnel source address per route.
 * @throws {SysError}
 */
export function supportsTunnelSourceAddress(): boolean {
  using program = BpfProgram.load('weave_test', buildTunnelSourceIpFeatureProbe());
  return program.testRun(new Uint8Array(64)).result === 0;
}

/**
 * Deletes the VXLAN device that Weave Net 2 leaves behind, because two VXLAN devices cannot share
 * the UDP port.
 */
function removeLegacyDevice(netlink: RouteNetlink, udpPort: number, log: Logger): void {
  const link = netlink.findLink(`vxlan-${udpPort}`);
  if (link?.kind !== 'vxlan' || link.vxlanPort !== udpPort) return;
  netlink.deleteLink(link.index);
  log.info('removed the VXLAN device left by Weave Net 2', { device: link.name });
}

/** Converts EEXIST or EADDRINUSE into an error that says what is using the VXLAN port. */
function explainPortConflict(
  error: unknown,
  netlink: RouteNetlink,
  { name, udpPort }: VxlanDeviceOptions,
): unknown {
  if (!hasErrno(error, Errno.EEXIST, Errno.EADDRINUSE)) return error;
  const other = netlink.links().find((link) => link.vxlanPort === udpPort && link.name !== name);
  const portOwner = other === undefined ? 'another process' : `the VXLAN device "${other.name}"`;
  const text = `UDP port ${udpPort} is needed for VXLAN but is already in use by ${portOwner}`;
  return new WeaveError('vxlan-port-in-use', text, { cause: error });
}

/** Name prefix of Weave Net's eBPF programs. */
const PROGRAM_PREFIX = 'weave_';

const kernelName = (name: keyof FastPathMapFds): string => `wn${MAP_LAYOUT_VERSION}_${name}`;

function createMaps(): FastPathBpfMaps {
  const maps: Partial<Record<keyof FastPathMapFds, BpfMap>> = {};
  try {
    for (const name of NAMES) maps[name] = BpfMap.create(kernelName(name), SHAPES[name]);
    return maps as FastPathBpfMaps;
  } catch (error) {
    for (const map of Object.values(maps)) map.close();
    throw error;
  }
}

/**
 * Returns the maps of the programs attached to the device, or null if they are missing or
 * incompatible.
 */
function inheritMaps(device: number, log: Logger): FastPathBpfMaps | null {
  const found: BpfMap[] = [];
  try {
    for (const direction of ['in', 'out'] as const) {
      const program = listAttachedPrograms(device, direction).find(({ name }) =>
        name.startsWith(PROGRAM_PREFIX),
      );
      if (program !== undefined) found.push(...openProgramMaps(program.id));
    }
  } catch (error) {
    log.warn('failed to read the existing eBPF maps; recreating them', {
      error: errorText(error),
    });
  }
  const chosen = NAMES.map((name) =>
    found.find((map) => map.name === kernelName(name) && isDeepStrictEqual(map.spec, SHAPES[name])),
  );
  const complete = chosen.every((map) => map !== undefined);
  for (const map of found) if (!complete || !chosen.includes(map)) map.close();
  if (!complete) return null;
  return Object.fromEntries(
    NAMES.map((name, i) => [name, chosen[i]]),
  ) as unknown as FastPathBpfMaps;
}
