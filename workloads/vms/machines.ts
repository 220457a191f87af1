/**
 * The virtual machines of this host, known by their network cards. The packet filter notes which
 * card uses which address behind the ports that are not ours. Such an address belongs to the card:
 * the allocator holds it under the card's identifier, also while the machine is off.
 *
 *   on ── its port goes ──> off ──┬── 30 days
 *   ▲                        │    ├── seen at another host       its addresses are free
 *   └──── it is seen again ──┘    └── weave detach
 *
 * Nothing here knows an address by itself: the allocator does. machine-service.ts drives it.
 */
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';
import { formatMac, type Mac, parseMac } from '../../core/mac.js';
import type { SeenCard } from '../../host/firewall/port-elements.js';
import { MACHINE_PREFIX } from '../../ipam/interfaces.js';

/** As it is stored. */
export interface Machine {
  /** Under which the allocator holds its addresses. */
  readonly id: string;
  /** What it calls itself, as the first part of its DNS name; null: nothing. */
  readonly label: string | null;
  /** Wall clock; of one that is on: now. */
  readonly seenMs: number;
}

interface Line {
  label: string | null;
  seenMs: number;
  /** Number of the interface that it was last seen behind; null: not since the router started. */
  port: number | null;
  /** false: it is off, or at another host. */
  isOn: boolean;
}

/** A port of the bridge that is not ours. */
export interface ForeignPort {
  readonly index: number;
  /** Somebody is at its other end. */
  readonly isOn: boolean;
  /** No network card, VLAN or bond: those lead to a network with rules of its own. */
  readonly isMachine: boolean;
}

export type MachineAction =
  /** The card uses an address that nobody has here: it belongs to the card now. */
  | { readonly type: 'hold'; readonly id: string; readonly address: Ip }
  /** It uses the address of another workload of this host. */
  | { readonly type: 'contest'; readonly address: Ip; readonly mac: Mac }
  /** Its port or this host has too many already. */
  | { readonly type: 'refuse'; readonly port: number }
  /** All that it holds is free. */
  | { readonly type: 'release'; readonly id: string };

/** For holidays, and for machines that run once a month. */
const KEPT_MS = 30 * 24 * 3600 * 1000;
/** Each holds at least one address. */
export const MAX_MACHINES = 1000;
/** A machine can make up cards and addresses, but no port. */
export const MAX_ADDRESSES_OF_PORT = 32;

/** What the allocator holds on this host. */
export interface Holdings {
  readonly holderOf: (address: Ip) => string | null;
  readonly countOf: (id: string) => number;
}

export const machineId = (mac: Mac): string => MACHINE_PREFIX + formatMac(mac);
export const macOf = (id: string): Mac => parseMac(id.slice(MACHINE_PREFIX.length));
export const isMachineId = (id: string): boolean => id.startsWith(MACHINE_PREFIX);

export class Machines {
  /** BOUNDED by MAX_MACHINES. */
  readonly #lines = new Map<string, Line>();
  readonly #range: Cidr;
  readonly #holdings: Holdings;

  /**
   * @param range out of which addresses are allocated.
   * @param held identifiers under which the allocator holds some.
   */
  constructor(
    range: Cidr,
    stored: readonly Machine[],
    held: readonly string[],
    holdings: Holdings,
    wallMs: number,
  ) {
    this.#range = range;
    this.#holdings = holdings;
    const known = new Map(stored.map((machine) => [machine.id, machine]));
    for (const id of held.filter(isMachineId)) {
      const { label = null, seenMs = wallMs } = known.get(id) ?? {};
      this.#lines.set(id, { label, seenMs, port: null, isOn: false });
    }
  }

  list(): readonly Machine[] {
    return [...this.#lines].map(([id, { label, seenMs }]) => ({ id, label, seenMs }));
  }

  isOn(id: string): boolean {
    return this.#lines.get(id)?.isOn === true;
  }

  /** @returns index of the interface that it was last behind; null: none. */
  portOf(id: string): number | null {
    return this.#lines.get(id)?.port ?? null;
  }

  /** It is about to get an address by DHCP, instead of those that it has. @returns it may. */
  admit(id: string, port: number, wallMs: number): boolean {
    const isReplaced = this.#lines.get(id)?.port === port;
    if (!isReplaced && !this.#hasRoom(id, this.#usage().get(port))) return false;
    this.#place(id, port, wallMs);
    return true;
  }

  #hasRoom(id: string, used = 0): boolean {
    // By the card, too: a machine can pose as one behind another port.
    if (Math.max(used, this.#holdings.countOf(id)) >= MAX_ADDRESSES_OF_PORT) return false;
    return this.#lines.has(id) || this.#lines.size < MAX_MACHINES;
  }

  /** Addresses behind each port. A card that has none is waiting for one. */
  #usage(): Map<number | null, number> {
    const usage = new Map<number | null, number>();
    for (const [id, { port }] of this.#lines) {
      usage.set(port, (usage.get(port) ?? 0) + Math.max(1, this.#holdings.countOf(id)));
    }
    return usage;
  }

  #place(id: string, port: number, wallMs: number): void {
    const label = this.#lines.get(id)?.label ?? null;
    this.#lines.set(id, { label, seenMs: wallMs, port, isOn: true });
  }

  /** It has got an address, or tells its name. @param label null: as before. */
  note(id: string, label: string | null, wallMs: number): void {
    const line = this.#lines.get(id);
    this.#lines.set(id, {
      port: null,
      isOn: false,
      ...line,
      label: label ?? line?.label ?? null,
      seenMs: wallMs,
    });
  }

  /**
   * To be called every second.
   * @param ports by their names. @param cards that were seen in the last seconds.
   */
  look(
    ports: ReadonlyMap<string, ForeignPort>,
    cards: readonly SeenCard[],
    wallMs: number,
  ): MachineAction[] {
    const actions: MachineAction[] = [];
    // First, as what a card holds already counts for its port.
    for (const { port, mac } of cards) {
      const [id, place] = [machineId(mac), ports.get(port)];
      if (place?.isMachine && place.isOn && this.#lines.has(id)) {
        this.#place(id, place.index, wallMs);
      }
    }
    const usage = this.#usage();
    for (const { port, mac, address } of cards) {
      const place = ports.get(port);
      if (place === undefined || !cidrContains(this.#range, address)) continue;
      const id = machineId(mac);
      const holder = this.#holdings.holderOf(address);
      if (holder !== null && holder !== id) actions.push({ type: 'contest', address, mac });
      if (holder !== null || !place.isMachine) continue;
      const used = usage.get(place.index) ?? 0;
      if (!this.#hasRoom(id, used)) {
        actions.push({ type: 'refuse', port: place.index });
        continue;
      }
      usage.set(place.index, used + 1);
      this.#place(id, place.index, wallMs);
      actions.push({ type: 'hold', id, address });
    }
    const on = new Set([...ports.values()].flatMap((port) => (port.isOn ? port.index : [])));
    for (const [id, line] of this.#lines) {
      line.isOn &&= line.port !== null && on.has(line.port);
      if (line.isOn) line.seenMs = wallMs;
      else if (wallMs - line.seenMs > KEPT_MS) actions.push(this.release(id));
    }
    return actions;
  }

  release(id: string): MachineAction {
    this.#lines.delete(id);
    return { type: 'release', id };
  }
}
