/**
 * Manages this host's bridge and the TAP device that connects it to the data plane. The methods are
 * not reentrant, so `HostNetwork` calls them through its queue.
 */

import { WeaveError } from '../../lib/core/errors.ts';
import { type Mac, parseMac } from '../../lib/core/mac.ts';
import { formatPeerName } from '../../lib/core/peer-name.ts';
import { fixByRunning, type Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import type { HostDeps, HostNetworkContext } from '../linux/host-deps.ts';
import {
  DEFAULT_TAP_NAME,
  OVERLAY_INTERFACE_GROUP,
  VXLAN_DEVICE_NAME,
} from '../linux/interface-names.ts';
import { type LinkState, MAX_BRIDGE_MTU, type NetworkConfigChange } from '../linux/link-state.ts';
import { BRIDGE_MISCONFIGURED } from '../problems.ts';
import {
  isDetachedWorkloadPort,
  isDisabledWorkloadPort,
  planBridgeMacChange,
  planBridgeSetup,
  planPortReattachment,
} from './bridge-plan.ts';
import {
  buildBridgePortSysctls,
  buildNeighbourSysctls,
  planNeighbourTableLimitIncrease,
} from './sysctls.ts';

/**
 * Maximum size of the bridge's forwarding database. Frames to addresses that do not fit are
 * flooded.
 */
const MAX_LEARNED_ADDRESSES = 65_536;

/**
 * Returns the bridge's MAC address, or null if there is no bridge. Both this router and Weave Net 2
 * set the MAC address to the peer name, so the previous peer name can be recovered from it.
 */
export function readBridgeMac(bridge: string, { ip, netns }: HostDeps): Mac | null {
  const found = ip.links(netns.host).find((link) => link.name === bridge && link.kind === 'bridge');
  return found === undefined ? null : parseMac(found.mac);
}

/** The VXLAN device that replaces the TAP device as the overlay port with kernel forwarding. */
export interface KernelPort {
  /** Repairs the device, and returns whether a repair was needed. */
  repair(): boolean;
  /** Called when the device has been deleted, before the TAP device takes its place. */
  abandon(): void;
}

export class Bridge {
  readonly #context: HostNetworkContext;
  #ownsTap = false;
  /** The result of the last `checkPorts` call. */
  #portProblems: readonly Problem[] = [];
  /** The bridge's port to the overlay, or null if the TAP device is used instead. */
  #kernelPort: KernelPort | null = null;
  /** The bridge's MTU before `setUp` changed it, or null if it was not changed. */
  previousMtu: number | null = null;

  constructor(context: HostNetworkContext) {
    this.#context = context;
    context.env.health.watch(() => this.#portProblems);
  }

  get #overlayPortName(): string {
    return this.#kernelPort === null ? DEFAULT_TAP_NAME : VXLAN_DEVICE_NAME;
  }

  links(): LinkState[] {
    const { ip, netns } = this.#context;
    return ip.links(netns.host);
  }

  /**
   * Returns the bridge and all of the host's links.
   * @throws {WeaveError} `bridge-missing` if the bridge does not exist.
   */
  requireLink(): { bridge: LinkState; links: LinkState[] } {
    const links = this.links();
    const { bridge: name } = this.#context.config;
    const bridge = links.find((link) => link.name === name);
    if (bridge !== undefined) return { bridge, links };
    throw new WeaveError('bridge-missing', `the bridge "${name}" does not exist`);
  }

  /**
   * Creates or adopts the bridge and brings it up.
   * @param isTapHandedOver Whether an old router still has the TAP device open during a take-over.
   * @returns Whether the bridge was last used by Weave Net 2.
   * @throws {WeaveError} See `planBridgeSetup`.
   */
  async setUp(isTapHandedOver = false): Promise<boolean> {
    const { ip, netns, sysctl, env, config } = this.#context;
    const { bridge } = config;
    const links = this.links();
    const options = { ...config, peerMac: formatPeerName(this.#context.localPeer) };
    const plan = planBridgeSetup(options, {
      links,
      ownsTap: this.#ownsTap || isTapHandedOver,
      hasPacketCapture: (link) => netns.hasPacketCapture(netns.host, link.index),
    });
    for (const warning of plan.warnings) env.log.warn(warning, { bridge });
    for (const index of plan.linkIndexesToRemove) await ip.remove(index);
    ip.change(netns.host, plan.changes);
    ip.change(netns.host, [
      { setBridge: bridge, isRestricted: true, maxLearned: MAX_LEARNED_ADDRESSES },
    ]);
    const mtu = links.find(({ name }) => name === bridge)?.mtu;
    if (mtu !== undefined && mtu !== plan.mtuBytes) this.previousMtu = mtu;
    ip.pinMtu(netns.host, bridge, plan.mtuBytes);
    sysctl.writeAll(netns.host, buildNeighbourSysctls(bridge));
    sysctl.writeAll(
      netns.host,
      planNeighbourTableLimitIncrease((key) => sysctl.read(netns.host, key)),
    );
    // Bring the bridge up before changing its MAC address. The kernel only announces a new MAC
    // address with a gratuitous ARP if the interface is up.
    const isUp = links.some(({ name, up }) => name === bridge && up);
    const bringUp: NetworkConfigChange[] = isUp ? [] : [{ setLink: bridge, up: true }];
    ip.change(netns.host, [...bringUp, ...planBridgeMacChange(options, links)]);
    env.log.info(plan.adoptsExistingBridge ? 'adopted the existing bridge' : 'created the bridge', {
      bridge,
      mtu: plan.mtuBytes,
    });
    return plan.linkIndexesToRemove.length > 0;
  }

  /**
   * Attaches the open TAP device to the bridge. The TAP device always gets the maximum MTU. With a
   * lower MTU, the bridge would silently drop oversized packets, and the data plane could not
   * answer them with an ICMP error.
   * @param kernelPort The VXLAN device to attach instead of the TAP device, or null to
   *   attach the TAP device. Attaching both devices would duplicate frames.
   * @throws {WeaveError} `tap-missing` if the TAP device does not exist.
   */
  attachTap(kernelPort = this.#kernelPort): void {
    const { ip, netns, sysctl, config } = this.#context;
    const { bridge } = config;
    const { links } = this.requireLink();
    const tap = links.find((link) => link.name === DEFAULT_TAP_NAME);
    if (tap === undefined) {
      throw new WeaveError(
        'tap-missing',
        `the data plane's TAP device "${DEFAULT_TAP_NAME}" does not exist`,
      );
    }
    this.#ownsTap = true;
    this.#kernelPort = kernelPort;
    const devices =
      kernelPort === null ? [DEFAULT_TAP_NAME] : [DEFAULT_TAP_NAME, VXLAN_DEVICE_NAME];
    sysctl.writeAll(netns.host, devices.flatMap(buildBridgePortSysctls));
    const port = links.find((link) => link.name === this.#overlayPortName);
    const changes: NetworkConfigChange[] = [
      { setLink: this.#overlayPortName, group: OVERLAY_INTERFACE_GROUP },
    ];
    // After a router restart, the device is usually still configured correctly. Change only the
    // settings that differ.
    if (tap.mtu !== MAX_BRIDGE_MTU)
      changes.push({ setLink: DEFAULT_TAP_NAME, mtu: MAX_BRIDGE_MTU });
    if (port !== tap && tap.master !== null)
      changes.push({ setLink: DEFAULT_TAP_NAME, master: null });
    if (port?.master !== bridge || !port.up) {
      changes.push({
        setLink: this.#overlayPortName,
        master: bridge,
        isMulticastRouter: true,
        up: true,
      });
    }
    if (port !== tap && !tap.up) changes.push({ setLink: DEFAULT_TAP_NAME, up: true });
    ip.change(netns.host, changes);
    this.checkPorts(this.links());
  }

  /**
   * Repairs the TAP or VXLAN device that connects the bridge to other hosts. A repair is needed if
   * the device was detached or brought down, or if the TAP device's MTU was lowered. Returns
   * whether a repair was made.
   */
  repairTap(links: readonly LinkState[]): boolean {
    const { bridge } = this.#context.config;
    const tap = links.find((link) => link.name === DEFAULT_TAP_NAME);
    // The data plane recreates the TAP device if it is missing.
    if (!this.#ownsTap || tap === undefined) return false;
    const port = links.find((link) => link.name === this.#overlayPortName);
    if (port === undefined) {
      const fields = { device: VXLAN_DEVICE_NAME };
      this.#context.env.log.error(
        'VXLAN device was deleted; falling back to userspace forwarding',
        fields,
      );
      const lost = this.#kernelPort;
      this.#kernelPort = null;
      lost?.abandon();
    } else {
      const isOnlyOverlayPort = port === tap || tap.master === null;
      const hasMaxMtu = tap.mtu === MAX_BRIDGE_MTU;
      if (port.master === bridge && port.up && tap.up && isOnlyOverlayPort && hasMaxMtu)
        return false;
    }
    this.attachTap();
    return true;
  }

  /** Repairs the VXLAN device, if there is one. Returns whether a repair was needed. */
  repairKernelPort(): boolean {
    return this.#kernelPort?.repair() ?? false;
  }

  /**
   * Brings the bridge back up and restores its options. Returns whether a repair was needed. Some
   * network managers bring down interfaces that they do not recognise, which disconnects every
   * workload.
   */
  repairState(links: readonly LinkState[]): boolean {
    const { ip, netns, env } = this.#context;
    const found = links.find(({ name }) => name === this.#context.config.bridge);
    if (found === undefined) return false;
    const { name: bridge, up, isRestricted } = found;
    if (up && isRestricted) return false;
    if (!isRestricted) {
      env.log.warn("another program changed the bridge's options; restoring them", { bridge });
      ip.change(netns.host, [{ setBridge: bridge, isRestricted: true }]);
    }
    if (!up) {
      env.log.warn('bridge was brought down by another program; bringing it back up', { bridge });
      ip.change(netns.host, [{ setLink: bridge, up: true }]);
    }
    return true;
  }

  /**
   * Reattaches workload interfaces that were detached from the bridge. Returns true if any
   * interface was reattached.
   */
  repairPorts(links: readonly LinkState[]): boolean {
    const { ip, netns, env, config } = this.#context;
    const { bridge } = config;
    const lost = links.filter(isDetachedWorkloadPort);
    if (lost.length === 0) return false;
    const ports = lost.map(({ name }) => name).join(' ');
    env.log.warn(
      'workload interfaces were detached from the bridge by another program; reattaching them',
      { ports },
    );
    ip.change(
      netns.host,
      lost.map((link) => planPortReattachment(link, bridge)),
    );
    return true;
  }

  /**
   * Finds the port settings that the router reports but does not repair. An operator may set a
   * workload's port down to cut it off. Hairpin mode on the TAP or VXLAN device causes a loop.
   */
  checkPorts(links: readonly LinkState[]): void {
    this.#portProblems = links.flatMap((link) => {
      const { name } = link;
      if (name === this.#overlayPortName && link.hairpin) {
        // This message must start with the same words as the equivalent Weave Net 2 message.
        const text = `Hairpin mode enabled on "${name}": frames from other hosts are reflected back and will loop`;
        const fix = fixByRunning(sh`bridge link set dev ${name} hairpin off`);
        return BRIDGE_MISCONFIGURED.create(`bridge/${name}`, text, fix);
      }
      // The delivery check misses this, because its probes are unicast.
      if (name === this.#overlayPortName && link.isFloodingOff) {
        const text = `flooding is off on ${name}, so workloads cannot find those on other hosts`;
        const fix = fixByRunning(sh`bridge link set dev ${name} flood on bcast_flood on`);
        return BRIDGE_MISCONFIGURED.create(`bridge/${name}`, text, fix);
      }
      if (!isDisabledWorkloadPort(link)) return [];
      const text = `the port ${name} is down, so its workload is cut off`;
      const advice = sh`if that is not intended, run 'ip link set ${name} up'`;
      return BRIDGE_MISCONFIGURED.create(`bridge/${name}`, text, advice);
    });
  }
}
