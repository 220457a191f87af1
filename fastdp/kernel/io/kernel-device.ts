/**
 * The VXLAN device with its programs and maps. All of it outlives the router, which finds it again
 * and goes on with the same maps, so that frames pass while no router runs. Everything happens in
 * the network namespace that the calling thread is in.
 */
import { errorText, WeaveError } from '../../../core/errors.js';
import type { Logger } from '../../../core/log.js';
import { BpfMap, BpfProgram, type MapShape, mapsOfProgram } from '../../../sys/bpf/bpf.js';
import { Errno, libc, sysError } from '../../../sys/libc.js';
import { failedWith } from '../../../sys/netlink/netlink.js';
import { type Link, RouteNetlink } from '../../../sys/netlink/rtnetlink.js';
import {
  attachedPrograms,
  attachFilter,
  attachProgram,
  type Direction,
  detachProgram,
  refuseFilters,
} from '../../../sys/netlink/traffic-control.js';
import {
  HEARTBEATS,
  LAYOUT,
  PAIRS,
  REFUSALS,
  ROUTES,
  SENDERS,
  SHORT_IDS,
  TRAFFIC,
} from '../map-layout.js';
import {
  injectProgram,
  inProgram,
  type MapFds,
  outProgram,
  sourceTestProgram,
} from './ebpf-programs.js';
import { ADDRESSES_SHAPE } from './mac-map.js';
import { avoidFaultyChecksums } from './nic-checksum-faults.js';

const MAX_PAIRS = 16_384;
/**
 * What the kernel allows such a device. It is larger than any path: the programs decide what fits,
 * while a bridge drops what is larger than its port without a word.
 */
export const VXLAN_MTU = 65_450;

const array = (valueBytes: number, maxEntries: number): MapShape => ({
  type: 'array',
  keyBytes: 4,
  valueBytes,
  maxEntries,
});
const SHAPES: Readonly<Record<keyof MapFds, MapShape>> = {
  addresses: ADDRESSES_SHAPE,
  routes: array(ROUTES.valueBytes, SHORT_IDS),
  senders: array(SENDERS.valueBytes, SHORT_IDS),
  pairs: { type: 'hash', ...pick(PAIRS), maxEntries: MAX_PAIRS },
  heartbeats: { type: 'hash', ...pick(HEARTBEATS), maxEntries: MAX_PAIRS },
  traffic: array(TRAFFIC.valueBytes, SHORT_IDS),
  refused: array(8, REFUSALS.length),
};
const NAMES = Object.keys(SHAPES) as (keyof MapFds)[];

function pick(shape: { readonly keyBytes: number; readonly valueBytes: number }): {
  keyBytes: number;
  valueBytes: number;
} {
  return { keyBytes: shape.keyBytes, valueBytes: shape.valueBytes };
}

/** The program on the TAP device. */
const INJECT = 'weave_inject';

type Place = readonly [name: string, device: number, direction: Direction];

export type KernelMaps = Readonly<Record<keyof MapFds, BpfMap>>;

export interface KernelDeviceOptions {
  readonly name: string;
  /** UDP port of VXLAN, here and at all peers. */
  readonly port: number;
  readonly tapName: string;
  /** Whether the maps of an earlier router may go on forwarding meanwhile. */
  readonly mayAdopt: boolean;
}

export class KernelDevice {
  readonly index: number;
  readonly maps: KernelMaps;
  /** An earlier router's maps, with what it left in them. */
  readonly adopted: boolean;
  readonly #options: KernelDeviceOptions;
  #tapIndex = 0;
  /** Where each program has to be, by its name. */
  #places: readonly Place[] = [];

  private constructor(
    options: KernelDeviceOptions,
    index: number,
    maps: KernelMaps,
    adopted: boolean,
  ) {
    this.#options = options;
    this.index = index;
    this.maps = maps;
    this.adopted = adopted;
  }

  /**
   * Makes what is missing. The device is up then, but on no bridge unless it was.
   * @throws {WeaveError} whatever the kernel refuses; nothing new stays then.
   */
  static open(options: KernelDeviceOptions, log: Logger): KernelDevice {
    const netlink = new RouteNetlink();
    let made: Link | null = null;
    try {
      const present = findLink(netlink, options.name);
      const isReusable = present?.kind === 'vxlan' && present.vxlanPort === options.port;
      const inherited = isReusable && options.mayAdopt ? inheritMaps(present.index, log) : null;
      let link = inherited === null ? null : present;
      // Programs with other maps must not stay before ours, and not everybody may remove them.
      if (present !== null && link === null) netlink.deleteLink(present.index);
      if (link === null) {
        removeOriginal(netlink, options.port, log);
        netlink.addVxlan({ name: options.name, port: options.port, mtu: VXLAN_MTU });
        link = netlink.link(options.name);
        made = link;
      }
      if (link.mtu !== VXLAN_MTU) netlink.setMtu(link.index, VXLAN_MTU);
      avoidFaultyChecksums(netlink, options, log);
      const maps = inherited ?? createMaps();
      const device = new KernelDevice(options, link.index, maps, inherited !== null);
      device.bindTap();
      netlink.setUp(link.index);
      return device;
    } catch (error) {
      const explained = nameHolder(error, netlink, options);
      if (made !== null) netlink.deleteLink(made.index);
      throw explained;
    } finally {
      netlink.close();
    }
  }

  /** Leads the programs to the TAP device; to be called again when that has been made anew. */
  bindTap(): void {
    const { tapName } = this.#options;
    const tap = libc.ifNameToIndex(tapName);
    if (tap === 0) throw sysError('if_nametoindex', tapName, Errno.ENODEV);
    if (tap === this.#tapIndex) return;
    const fds = Object.fromEntries(NAMES.map((name) => [name, this.maps[name].fd])) as MapFds;
    const places: Place[] = [];
    const attach = (device: number, direction: Direction, name: string, code: Uint8Array) => {
      const program = BpfProgram.load(name, code);
      try {
        if (device === tap) {
          // It must go with the VXLAN device, whatever version removes that.
          attachFilter(device, direction, program);
        } else if (attachProgram(device, direction, program)) {
          // Versions before this place was used would take over the device, and not see that other
          // programs than theirs run. This way they remove it.
          refuseFilters(device, direction, program.fd);
        }
      } finally {
        program.close();
      }
      places.push([name, device, direction]);
    };
    attach(this.index, 'out', 'weave_out', outProgram(fds, tap));
    attach(this.index, 'in', 'weave_in', inProgram(fds, tap));
    attach(tap, 'in', INJECT, injectProgram(this.index));
    this.#tapIndex = tap;
    this.#places = places;
  }

  /**
   * Puts back what other software has changed. Without its programs no frame of a workload leaves
   * the host, while connections between routers go on.
   * @returns what it was, for people; null: nothing, or a device is gone, which others notice.
   * @throws {SysError}
   */
  repair(): string | null {
    try {
      return this.#repair();
    } catch (error) {
      if (failedWith(error, Errno.ENODEV)) return null;
      throw error;
    }
  }

  #repair(): string | null {
    const isThere = ([name, device, direction]: Place): boolean =>
      attachedPrograms(device, direction).some((program) => program.name === name);
    if (!this.#places.every(isThere)) {
      this.#tapIndex = 0;
      this.bindTap();
      return 'its programs were gone';
    }
    const netlink = new RouteNetlink();
    try {
      const { mtu } = netlink.link(this.#options.name);
      if (mtu === VXLAN_MTU) return null;
      netlink.setMtu(this.index, VXLAN_MTU);
      return `its MTU was ${mtu}`;
    } finally {
      netlink.close();
    }
  }

  /** Lets go of it; frames pass as before. */
  close(): void {
    for (const name of NAMES) this.maps[name].close();
  }
}

/**
 * Removes the device, with it all forwarding in the kernel. The TAP device, which outlives routers,
 * is an ordinary port then: its program would lead all frames to a device that is gone.
 */
export function removeKernelDevice(name: string, tapName: string): void {
  const netlink = new RouteNetlink();
  try {
    const link = findLink(netlink, name);
    if (link !== null) netlink.deleteLink(link.index);
    const tap = libc.ifNameToIndex(tapName);
    if (tap !== 0) detachProgram(tap, 'in', INJECT);
  } finally {
    netlink.close();
  }
}

/** @returns whether frames leave from the address that their route names. @throws {SysError} */
export function takesSource(): boolean {
  const program = BpfProgram.load('weave_test', sourceTestProgram());
  try {
    return program.test(new Uint8Array(64)).result === 0;
  } finally {
    program.close();
  }
}

function findLink(netlink: RouteNetlink, name: string): Link | null {
  try {
    return netlink.link(name);
  } catch (error) {
    if (failedWith(error, Errno.ENODEV)) return null;
    throw error;
  }
}

/**
 * The datapath of Weave Net 2 keeps its VXLAN device, and with it the port, when its router has
 * ended. Only one device of this kind can have a port.
 */
function removeOriginal(netlink: RouteNetlink, port: number, log: Logger): void {
  const link = findLink(netlink, `vxlan-${port}`);
  if (link?.kind !== 'vxlan' || link.vxlanPort !== port) return;
  netlink.deleteLink(link.index);
  log.info('removed the VXLAN device that Weave Net 2 has left', { device: link.name });
}

/** The kernel only says that the port or the device is taken. */
function nameHolder(
  error: unknown,
  netlink: RouteNetlink,
  { name, port }: KernelDeviceOptions,
): unknown {
  if (!failedWith(error, Errno.EEXIST) && !failedWith(error, Errno.EADDRINUSE)) return error;
  const other = netlink.links().find((link) => link.vxlanPort === port && link.name !== name);
  const holder = other === undefined ? 'another program' : `the VXLAN device "${other.name}"`;
  const text = `UDP port ${port}, which VXLAN needs, is in use by ${holder}`;
  return new WeaveError('vxlan-port-in-use', text, { cause: error });
}

/** How the names of our programs begin. */
const OURS = 'weave_';

const kernelName = (name: keyof MapFds): string => `wn${LAYOUT}_${name}`;

function createMaps(): KernelMaps {
  const maps: Partial<Record<keyof MapFds, BpfMap>> = {};
  try {
    for (const name of NAMES) maps[name] = BpfMap.create(kernelName(name), SHAPES[name]);
    return maps as KernelMaps;
  } catch (error) {
    for (const map of Object.values(maps)) map.close();
    throw error;
  }
}

/** Those of the programs on the device; null if there are none, or none that we understand. */
function inheritMaps(device: number, log: Logger): KernelMaps | null {
  const found: BpfMap[] = [];
  try {
    for (const direction of ['in', 'out'] as const) {
      const program = attachedPrograms(device, direction).find(({ name }) => name.startsWith(OURS));
      if (program !== undefined) found.push(...mapsOfProgram(program.id));
    }
  } catch (error) {
    log.warn("recreating the paths in the kernel: the old ones can't be read", {
      error: errorText(error),
    });
  }
  const chosen = NAMES.map((name) =>
    found.find((map) => map.name === kernelName(name) && isShaped(map, SHAPES[name])),
  );
  const complete = chosen.every((map) => map !== undefined);
  for (const map of found) if (!complete || !chosen.includes(map)) map.close();
  if (!complete) return null;
  return Object.fromEntries(NAMES.map((name, i) => [name, chosen[i]])) as unknown as KernelMaps;
}

const isShaped = (map: BpfMap, shape: MapShape): boolean =>
  map.shape.type === shape.type &&
  map.shape.keyBytes === shape.keyBytes &&
  map.shape.valueBytes === shape.valueBytes &&
  map.shape.maxEntries === shape.maxEntries;
