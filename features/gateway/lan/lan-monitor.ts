/**
 * Uses ARP to watch whether a LAN answers, and which gateways are on it. Another gateway is on the
 * same LAN if it answers for its advertised IP address from its advertised MAC address.
 *
 * When two gateways of a site lose contact, each also queries the machines that either one knows:
 *
 *   nothing answers                      this gateway is cut off, and hosts prefer the other one
 *   only the other's pings are answered  the same, because ARP alone may be answered by a proxy
 *   machines answer both                 the gateways are now on different LANs
 *
 * A gateway that is cut off or down therefore stays listed as being on the same LAN. Hosts fail
 * over only between gateways that are listed.
 */

import type { LanProber } from '../../../host/linux/lan-prober.ts';
import type { LinkState } from '../../../host/linux/link-state.ts';
import { cidrContains, type Ip, isIpv6 } from '../../../lib/core/ip.ts';
import { formatMac, MAC_ADDRESS, parseMac } from '../../../lib/core/mac.ts';
import { formatPeerName } from '../../../lib/core/peer-name.ts';
import type { ArpReply } from '../../../lib/sys/ethernet/arp-probe.ts';
import { type Gateway, MAX_NEIGHBOURS, MAX_SAME_LAN, type Offer } from '../route-record.ts';

/** The number of consecutive rounds without an answer after which this gateway is cut off. */
export const CUT_OFF_ROUNDS = 8;
/**
 * The number of consecutive rounds after which a gateway that does not answer is on another LAN. It
 * leaves that gateway ample time to report that it is cut off.
 */
export const OTHER_LAN_ROUNDS = 60;
/** The number of rounds between requests to a LAN that is known to answer, or to be silent. */
const IDLE_ROUNDS = 2;
/** Maximum number of other gateways to query in each round. */
const MAX_GATEWAYS = 32;

export interface LanMonitorInput {
  /** The interface through which this host reaches the network. */
  readonly link: Pick<LinkState, 'name' | 'index' | 'mac' | 'addresses'>;
  /** The other gateways that advertise a route to the same subnet. */
  readonly otherGateways: readonly Gateway[];
  /** The machines that have been seen on the interface. */
  readonly seen: readonly Ip[];
  readonly offer: Pick<Offer, 'site' | 'sameLan' | 'probeTargets'>;
}

/** An address to ask for, by broadcast unless its MAC address is given. */
type ArpTarget = Pick<ArpReply, 'address'> & Partial<ArpReply>;

/** Returns the interface's address from which ARP can ask for `target`, if there is one. */
function findSender(link: LanMonitorInput['link'], target: Ip): Ip | undefined {
  // Interfaces such as WireGuard's have no MAC address, and do not use ARP.
  if (isIpv6(target) || !MAC_ADDRESS.test(link.mac)) return undefined;
  return link.addresses.find((own) => own.address !== target && cidrContains(own, target))?.address;
}

export class LanMonitor {
  readonly #prober: Pick<LanProber, 'neighbours' | 'openArp'>;
  #arpSocket: ReturnType<LanProber['openArp']> | null = null;
  /** Identifies the interface and address for which the socket was opened. */
  #socketKey = '';
  #isAwaitingReply = false;
  #silentRounds = 0;
  /** The number of rounds since any reply, while there were machines to ask. */
  #unansweredRounds = 0;
  #lastReply: ArpReply | null = null;
  /** The number of consecutive rounds in which each gateway seemed to be on another LAN. */
  #missedRoundsByGateway: ReadonlyMap<string, number> = new Map();
  #neighbours: Ip[] = [];
  #suggestedTargets: readonly Ip[] | null = null;

  constructor(prober: Pick<LanProber, 'neighbours' | 'openArp'>) {
    this.#prober = prober;
  }

  /** The fields of this host's offer that report the results. */
  get status(): Pick<Offer, 'isCutOff' | 'neighbours'> {
    return { isCutOff: this.#silentRounds >= CUT_OFF_ROUNDS, neighbours: this.#neighbours };
  }

  /** Whether the known machines have all stopped answering. */
  get isSilent(): boolean {
    return this.#unansweredRounds >= CUT_OFF_ROUNDS;
  }

  /** The machines that lost gateways know, which this host should ping. Null if none is lost. */
  get suggestedTargets(): readonly Ip[] | null {
    return this.#suggestedTargets;
  }

  /**
   * Reads the replies to the previous round of requests, and sends the next round. Call this once a
   * second. Returns the peer names of the other gateways on the LAN.
   */
  poll({ link, otherGateways, seen, offer }: LanMonitorInput): string[] {
    const replies = this.#receiveArpReplies();
    const gateways = otherGateways.slice(0, MAX_GATEWAYS).map((gateway) => {
      const name = formatPeerName(gateway.name);
      const { nic, site } = gateway.offer;
      const hasAnswered = replies.some(
        ({ address, mac }) => address === nic?.address && formatMac(mac) === nic.mac,
      );
      const isNamed = site !== null && offer.site !== null;
      const isSameSite = isNamed ? site === offer.site : offer.sameLan.includes(name);
      return { ...gateway, name, hasAnswered, isSameSite };
    });
    const lost = gateways.filter(({ isSameSite, hasAnswered }) => isSameSite && !hasAnswered);
    const suggested = lost.flatMap((gateway) => [
      ...gateway.offer.probeTargets,
      ...gateway.offer.neighbours,
    ]);
    this.#suggestedTargets = lost.length === 0 ? null : suggested;
    const isOnlyOtherAnswered =
      offer.probeTargets.length === 0 &&
      lost
        .filter(({ name, isAvailable }) => isAvailable && offer.sameLan.includes(name))
        .some((gateway) => gateway.offer.probeTargets.length > 0);
    const isAnswered = replies.length > 0 && !isOnlyOtherAnswered;
    const isSilent = this.#isAwaitingReply && !isAnswered && lost.length > 0;
    this.#silentRounds = isSilent ? this.#silentRounds + 1 : 0;
    this.#missedRoundsByGateway = new Map(
      gateways
        .filter((gateway) => isAnswered && !gateway.hasAnswered)
        .filter((gateway) => gateway.isAvailable && !gateway.offer.isCutOff)
        .map(({ name }) => [name, (this.#missedRoundsByGateway.get(name) ?? 0) + 1]),
    );
    const isOnLan = ({ name, hasAnswered }: (typeof gateways)[number]): boolean =>
      hasAnswered ||
      (offer.sameLan.includes(name) &&
        (this.#missedRoundsByGateway.get(name) ?? 0) < OTHER_LAN_ROUNDS);

    const nics = gateways.flatMap((gateway) => gateway.offer.nic ?? []);
    const isMachine = (address: Ip): boolean => nics.every((nic) => nic.address !== address);
    const cached = lost.length === 0 ? [] : this.#prober.neighbours(link.name);
    this.#neighbours = cached
      .map(({ address }) => address)
      .filter(isMachine)
      .slice(0, MAX_NEIGHBOURS)
      .sort();
    const known = [...this.#neighbours, ...suggested];
    // One machine that answers is enough, and can be queried without a broadcast.
    const [witness] = lost.length === 0 ? [] : replies;
    const machines =
      witness === undefined
        ? [...new Set(known)].slice(0, 2 * MAX_NEIGHBOURS).map((address) => ({ address }))
        : [witness];
    const ethernetNics = nics.filter(({ mac }) => MAC_ADDRESS.test(mac));
    this.#sendArpRequests(link, [
      ...ethernetNics.map(({ address, mac }) => ({ address, mac: parseMac(mac) })),
      ...machines,
      ...this.#planLivenessRequests(
        replies,
        [...new Set([...offer.probeTargets, ...seen])].filter(
          (address) => isMachine(address) && findSender(link, address),
        ),
      ),
    ]);
    return gateways
      .filter(isOnLan)
      .map(({ name }) => name)
      .slice(0, MAX_SAME_LAN);
  }

  close(): void {
    this.#arpSocket?.close();
    this.#arpSocket = null;
  }

  /**
   * Counts a round, and returns the machines to ask. The kernel would trust its ARP entries for
   * almost a minute. While one machine answers, it is the only one that is asked.
   */
  #planLivenessRequests(replies: readonly ArpReply[], machines: readonly Ip[]): ArpTarget[] {
    const rounds = replies.length > 0 || machines.length === 0 ? 0 : this.#unansweredRounds + 1;
    this.#unansweredRounds = rounds;
    this.#lastReply = replies[0] ?? this.#lastReply;
    if (rounds < IDLE_ROUNDS || (this.isSilent && rounds % IDLE_ROUNDS !== 0)) return [];
    if (rounds === IDLE_ROUNDS && this.#lastReply !== null) return [this.#lastReply];
    // Rotate through a long list, because its first machines may have left the LAN.
    const first = ((rounds - IDLE_ROUNDS) * MAX_NEIGHBOURS) % machines.length;
    const rotated = [...machines.slice(first), ...machines.slice(0, first)];
    return rotated.slice(0, 2 * MAX_NEIGHBOURS).map((address) => ({ address }));
  }

  #receiveArpReplies(): ArpReply[] {
    try {
      return this.#arpSocket?.receive() ?? [];
    } catch {
      // The first read fails after the interface has been down.
      return [];
    }
  }

  #sendArpRequests(link: LanMonitorInput['link'], targets: readonly ArpTarget[]): void {
    const onLink = targets.filter(({ address }) => findSender(link, address));
    const sender = onLink[0] && findSender(link, onLink[0].address);
    this.#isAwaitingReply = false;
    if (sender === undefined) return;
    const key = `${link.index} ${link.mac} ${sender}`;
    if (key !== this.#socketKey) this.close();
    this.#socketKey = key;
    this.#isAwaitingReply = true;
    try {
      this.#arpSocket ??= this.#prober.openArp(link.name, sender);
      for (const { address, mac } of onLink) this.#arpSocket.probe(address, mac);
    } catch {
      // A failure to send is treated as packet loss.
    }
  }
}
