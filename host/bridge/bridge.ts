/**
 * The bridge on this host and its port to the data plane, the TAP device. HostNetwork's queue calls
 * the methods one at a time.
 */
import { WeaveError } from '../../core/errors.js';
import { type Mac, parseMac } from '../../core/mac.js';
import type { HostModules } from '../linux/host-modules.js';
import { HOST_PORT_GROUP } from '../linux/interface-names.js';
import type { IpChange } from '../linux/ip-change.js';
import { type LinkState, MAX_BRIDGE_MTU } from '../linux/link-state.js';
import {
  adoptionOf,
  type BridgeOptions,
  isOrphan,
  pinMac,
  planBridge,
  repairsOf,
} from './bridge-plan.js';
import { neighbourSettings, portSettings, roomForNeighbours } from './sysctls.js';

/** Frames to further addresses reach all ports. More than any cluster has pods in use. */
const MAX_LEARNED_ADDRESSES = 65_536;

/**
 * @returns the MAC address of the bridge, or null if there is none. An earlier run or Weave Net 2
 *   has set it to the peer name, which can thus be recovered.
 */
export function readBridgeMac(
  bridge: string,
  { ip, netns }: Pick<HostModules, 'ip' | 'netns'>,
): Mac | null {
  const found = ip.links(netns.host).find((link) => link.name === bridge && link.kind === 'bridge');
  return found === undefined ? null : parseMac(found.mac);
}

export class Bridge {
  readonly #options: BridgeOptions;
  readonly #deps: HostModules;
  #ownsTap = false;
  /** The port to the overlay, if it is not the TAP device. */
  #kernelPort: string | null = null;
  /** Which `setUp` has changed; null: it is as before. */
  formerMtu: number | null = null;

  /** The TAP device is the port again. */
  onKernelPortLost: () => void = () => {};

  constructor(options: BridgeOptions, deps: HostModules) {
    this.#options = options;
    this.#deps = deps;
  }

  links(): LinkState[] {
    const { ip, netns } = this.#deps;
    return ip.links(netns.host);
  }

  /** @throws {WeaveError} `bridge-missing` */
  require(): { bridge: LinkState; links: LinkState[] } {
    const links = this.links();
    const { bridge: name } = this.#options;
    const bridge = links.find((link) => link.name === name);
    if (bridge !== undefined) return { bridge, links };
    throw new WeaveError('bridge-missing', `the bridge "${name}" does not exist`);
  }

  /**
   * Creates or adopts the bridge and brings it up.
   * @returns whether Weave Net 2 had it last.
   * @throws {WeaveError} see planBridge
   */
  async setUp(): Promise<boolean> {
    const { ip, netns, sysctl } = this.#deps;
    const { log } = this.#deps.env;
    const { bridge } = this.#options;
    const links = this.links();
    const plan = planBridge(this.#options, {
      links,
      ownsTap: this.#ownsTap,
      isCaptured: (link) => netns.isCaptured(netns.host, link.index),
    });
    for (const warning of plan.warnings) log.warn(warning, { bridge });
    for (const index of plan.removed) await ip.remove(index);
    ip.change(netns.host, plan.changes);
    ip.change(netns.host, [{ setBridge: bridge, maxLearned: MAX_LEARNED_ADDRESSES }]);
    const mtu = links.find(({ name }) => name === bridge)?.mtu;
    if (mtu !== undefined && mtu !== plan.mtuBytes) this.formerMtu = mtu;
    ip.pinMtu(netns.host, bridge, plan.mtuBytes);
    sysctl.writeAll(netns.host, neighbourSettings(bridge));
    sysctl.writeAll(
      netns.host,
      roomForNeighbours((key) => sysctl.read(netns.host, key)),
    );
    // Once the bridge is up, workloads are told of a new address.
    const isUp = links.some(({ name, up }) => name === bridge && up);
    const bringUp: IpChange[] = isUp ? [] : [{ setLink: bridge, up: true }];
    ip.change(netns.host, [...bringUp, ...pinMac(this.#options, links)]);
    log.info(plan.adopted ? 'adopted the existing bridge' : 'created the bridge', {
      bridge,
      mtu: plan.mtuBytes,
    });
    return plan.removed.length > 0;
  }

  /**
   * Makes the open TAP device a port of the bridge. Its MTU is the largest possible, whatever the
   * bridge's: packets that are too large must reach the data plane, which answers them with ICMP
   * errors. The bridge would drop them silently.
   * @param kernelPort another device that is to be the port instead, and gives the TAP device what
   *   the kernel can't forward. With both on the bridge frames would arrive twice.
   * @throws {WeaveError} `tap-missing`
   */
  async attachTap(kernelPort = this.#kernelPort): Promise<void> {
    const { ip, netns, sysctl } = this.#deps;
    const { bridge, tapName } = this.#options;
    const { links } = this.require();
    const tap = links.find((link) => link.name === tapName);
    if (tap === undefined) {
      throw new WeaveError('tap-missing', `the device "${tapName}" of the data plane is missing`);
    }
    this.#ownsTap = true;
    this.#kernelPort = kernelPort;
    const devices = kernelPort === null ? [tapName] : [tapName, kernelPort];
    sysctl.writeAll(netns.host, devices.flatMap(portSettings));
    const port = links.find((link) => link.name === (kernelPort ?? tapName));
    const changes: IpChange[] = [{ setLink: kernelPort ?? tapName, group: HOST_PORT_GROUP }];
    // After a restart all of it is as the last run has left it.
    if (tap.mtu !== MAX_BRIDGE_MTU) changes.push({ setLink: tapName, mtu: MAX_BRIDGE_MTU });
    if (port !== tap && tap.master !== null) changes.push({ setLink: tapName, master: null });
    if (port?.master !== bridge || !port.up) {
      changes.push({
        setLink: kernelPort ?? tapName,
        master: bridge,
        getsAllGroups: true,
        up: true,
      });
    }
    if (port !== tap && !tap.up) changes.push({ setLink: tapName, up: true });
    ip.change(netns.host, changes);
    this.reportFaults(this.links());
  }

  /**
   * @returns whether the TAP device had to be attached again: it had left the bridge, or somebody
   *   had lowered its MTU, and with it what passes without a word.
   */
  async repairTap(links: readonly LinkState[]): Promise<boolean> {
    const { bridge, tapName } = this.#options;
    const tap = links.find((link) => link.name === tapName);
    // A missing TAP device is made again by the data plane, not here.
    if (!this.#ownsTap || tap === undefined) return false;
    const port = links.find((link) => link.name === (this.#kernelPort ?? tapName));
    if (port === undefined) {
      const fields = { device: this.#kernelPort };
      this.#deps.env.log.error(
        'the VXLAN device is gone; all frames go through the router',
        fields,
      );
      this.#kernelPort = null;
      this.onKernelPortLost();
    } else {
      const isAlone = port === tap || tap.master === null;
      const isWhole = tap.mtu === MAX_BRIDGE_MTU;
      if (port.master === bridge && port.up && tap.up && isAlone && isWhole) return false;
    }
    await this.attachTap();
    return true;
  }

  /**
   * @returns whether the bridge was down or had other options and had to be repaired. Network
   *   managers set interfaces down that they do not know; it cuts all workloads off, also from each
   *   other.
   */
  async repairState(links: readonly LinkState[]): Promise<boolean> {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    const found = links.find(({ name }) => name === this.#options.bridge);
    if (found === undefined) return false;
    const { name: bridge, up } = found;
    const options = repairsOf(found);
    if (up && options.length === 0) return false;
    if (!up)
      log.warn('the bridge was set down by other software; bringing it up again', { bridge });
    if (options.length > 0) {
      const text =
        'options of the bridge that cut workloads off were set by other software; repaired';
      log.warn(text, { bridge });
    }
    if (!up) options.push({ setLink: bridge, up: true });
    ip.change(netns.host, options);
    return true;
  }

  /** @returns whether interfaces of workloads had left the bridge and had to be put back. */
  async repairPorts(links: readonly LinkState[]): Promise<boolean> {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    const { bridge } = this.#options;
    const lost = links.filter(isOrphan);
    if (lost.length === 0) return false;
    const ports = lost.map(({ name }) => name).join(' ');
    log.warn('workloads were taken off the bridge by other software; putting them back', { ports });
    ip.change(
      netns.host,
      lost.map((link) => adoptionOf(link, bridge)),
    );
    return true;
  }

  /** Complains of faults that only the administrator should repair. */
  reportFaults(links: readonly LinkState[]): void {
    const { tapName } = this.#options;
    const port = this.#kernelPort ?? tapName;
    const hairpin = links.some((link) => link.name === port && link.hairpin);
    // It begins with the text of the original.
    const text =
      `Hairpin mode enabled on "${port}": frames from other hosts are sent back to them and loop; ` +
      `run "bridge link set dev ${port} hairpin off"`;
    this.#deps.env.health.set('hairpin mode', hairpin ? text : null);
  }
}
